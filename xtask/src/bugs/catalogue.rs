//! The catalogue of injected bugs, `xtask/bugs/*.toml`, with a file for each area.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;

use serde::Deserialize;

/// An injected bug. An entry without edits is a faulty backend of the simulator
/// (`--faulty-backend`) with the same name.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Bug {
    /// Stable name.
    pub(super) name: String,
    /// Name of the file that lists it.
    #[serde(skip)]
    pub(super) area: String,
    /// The bug, in one sentence.
    pub(super) wrong: String,
    /// The bug report of another system that it is modelled on.
    pub(super) source: Option<String>,
    /// Properties that show the bug. A run with it violates one of them.
    #[serde(default)]
    pub(super) breaks: Vec<String>,
    /// Whether it usually takes longer than ten seconds to find.
    #[serde(default)]
    pub(super) slow: bool,
    /// Whether the guided search finds it sooner than random scenarios do.
    #[serde(default)]
    pub(super) guided: bool,
    /// Whether searches find it seldom or never. It counts in the score, but does not fail the command.
    #[serde(default)]
    pub(super) missed: bool,
    /// The replay of an incident of real daemons finds it too.
    #[serde(default)]
    pub(super) recorded: bool,
    /// For a bug of the daemon, outside the simulated node: the arguments of `cargo test` for the
    /// test that must fail.
    pub(super) test: Option<String>,
    /// Changes of the source, each behind the bug's switch.
    #[serde(default)]
    pub(super) edit: Vec<Edit>,
    /// Expected explanation of a run with the bug.
    pub(super) explanation: Option<Explanation>,
}

/// A change of a source. Only the part in which the two texts differ counts, so edits may share
/// their context.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Edit {
    /// Path from the root of the repository.
    pub(super) file: String,
    /// Text that the file contains exactly once.
    pub(super) find: String,
    /// Text that replaces it.
    pub(super) replace: String,
}

/// Words that the simulator must use when it explains a violation.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Explanation {
    /// Shipped scenario that shows the violation.
    pub(super) scenario: String,
    /// First seed to try, if earlier ones violate the property in another way.
    #[serde(default)]
    pub(super) from: u64,
    /// Properties whose violation is explained.
    pub(super) breaks: Vec<String>,
    /// Expected words, in this order.
    pub(super) words: Vec<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Listed {
    bug: Vec<Bug>,
}

/// Folder of the catalogue, from the root of the repository.
const FOLDER: &str = "xtask/bugs";

/// Reads the whole catalogue, ordered by area.
pub(super) fn read(root: &Path) -> Result<Vec<Bug>, String> {
    let folder = root.join(FOLDER);
    let failed = |why: std::io::Error| format!("{}: {why}", folder.display());
    let entries: Result<Vec<_>, _> = std::fs::read_dir(&folder).map_err(failed)?.collect();
    let mut paths: Vec<_> = entries.map_err(failed)?.iter().map(std::fs::DirEntry::path).collect();
    paths.retain(|path| path.extension().is_some_and(|extension| extension == "toml"));
    paths.sort();
    let mut bugs = Vec::new();
    for path in paths {
        let text = std::fs::read_to_string(&path).map_err(|why| format!("{}: {why}", path.display()))?;
        let listed: Listed = toml::from_str(&text).map_err(|why| format!("{}: {why}", path.display()))?;
        let area = path.file_stem().unwrap_or_default().to_string_lossy();
        bugs.extend(listed.bug.into_iter().map(|bug| Bug { area: area.to_string(), ..bug }));
    }
    Ok(bugs)
}

/// The sources with all edits applied, by path. `source` reads a source of the checkout.
///
/// Every edit is located in the original text, so the order of bugs does not matter. An error lists
/// all edits that do not apply.
pub(super) fn edited(
    bugs: &[Bug],
    source: impl Fn(&str) -> Result<String, String>,
) -> Result<BTreeMap<String, String>, String> {
    let mut by_file: BTreeMap<&str, Vec<(&Bug, &Edit)>> = BTreeMap::new();
    for (bug, edit) in bugs.iter().flat_map(|bug| bug.edit.iter().map(move |edit| (bug, edit))) {
        by_file.entry(&edit.file).or_default().push((bug, edit));
    }
    let (mut sources, mut problems) = (BTreeMap::new(), Vec::new());
    for (file, edits) in by_file {
        match source(file).map_err(|why| vec![why]).and_then(|text| apply(&text, &edits)) {
            Ok(text) => drop(sources.insert(file.to_owned(), text)),
            Err(why) => problems.extend(why),
        }
    }
    if problems.is_empty() { Ok(sources) } else { Err(problems.join("\n")) }
}

fn apply(source: &str, edits: &[(&Bug, &Edit)]) -> Result<String, Vec<String>> {
    let (mut changes, mut problems) = (Vec::new(), Vec::new());
    for (bug, edit) in edits {
        let found: Vec<usize> = source.match_indices(&edit.find).map(|(at, _)| at).collect();
        match found[..] {
            [at] => changes.push((edit.change(at), *bug, *edit)),
            _ => problems.push(does_not_apply(bug, edit, found.len())),
        }
    }
    changes.sort_by_key(|((bytes, _), ..)| (bytes.start, bytes.end));
    let mut text = String::with_capacity(source.len());
    let mut end = 0;
    for ((bytes, new), bug, edit) in changes {
        if bytes.start < end {
            problems.push(format!("bug {:?}: an edit of {} overlaps the one before it", bug.name, edit.file));
            continue;
        }
        text.push_str(&source[end..bytes.start]);
        text.push_str(new);
        end = bytes.end;
    }
    text.push_str(&source[end..]);
    if problems.is_empty() { Ok(text) } else { Err(problems) }
}

impl Edit {
    /// The byte range that changes if the text to find is at `at`, and its replacement.
    fn change(&self, at: usize) -> (Range<usize>, &str) {
        let same = |(a, b): &(char, char)| a == b;
        let len = |(a, _): (char, char)| a.len_utf8();
        let (old, new) = (self.find.as_str(), self.replace.as_str());
        let begin: usize = old.chars().zip(new.chars()).take_while(same).map(len).sum();
        let (old, new) = (&old[begin..], &new[begin..]);
        let rest: usize = old.chars().rev().zip(new.chars().rev()).take_while(same).map(len).sum();
        (at + begin..at + begin + old.len() - rest, &new[..new.len() - rest])
    }
}

fn does_not_apply(bug: &Bug, edit: &Edit, times: usize) -> String {
    format!(
        "bug {:?}: {} must contain this text once, and contains it {times} times:\n\n{}\n\nUpdate the edit in {FOLDER}/{}.toml.",
        bug.name, edit.file, edit.find, bug.area
    )
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::path::PathBuf;

    use super::*;

    /// Page with the results.
    const PAGE: &str = "docs/results/bug-injection.md";

    fn root() -> PathBuf {
        Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
    }

    fn catalogue() -> Vec<Bug> {
        read(&root()).expect("the catalogue can be read")
    }

    fn bug(name: &str, find: &str, replace: &str) -> Bug {
        let edit = Edit { file: "a.rs".into(), find: find.into(), replace: replace.into() };
        let (name, area, wrong) = (name.into(), "leases".into(), "It is wrong.".into());
        Bug {
            name,
            area,
            wrong,
            breaks: vec!["leases".into()],
            slow: false,
            missed: false,
            guided: false,
            source: None,
            recorded: false,
            test: None,
            edit: vec![edit],
            explanation: None,
        }
    }

    #[test]
    fn every_edit_applies_and_leaves_rust() {
        let source =
            |file: &str| std::fs::read_to_string(root().join(file)).map_err(|why| format!("{file}: {why}"));
        let sources = edited(&catalogue(), source).unwrap_or_else(|why| panic!("{why}"));
        for (file, text) in sources {
            syn::parse_file(&text).unwrap_or_else(|why| panic!("{file} with its edits: {why}"));
        }
    }

    #[test]
    fn every_bug_has_its_own_name_sentence_and_switch() {
        let bugs = catalogue();
        assert!(bugs.len() >= 40, "the catalogue lists only {} bugs", bugs.len());
        for (place, bug) in bugs.iter().enumerate() {
            let kebab =
                |letter: char| letter.is_ascii_lowercase() || letter.is_ascii_digit() || letter == '-';
            assert!(bug.name.chars().all(kebab), "{} is not in kebab case", bug.name);
            assert!(bug.wrong.ends_with('.'), "{}: {:?} is not a sentence", bug.name, bug.wrong);
            // The bugs from reports, and those that look for gaps, were written without knowledge of the checkers.
            let needs_property = bug.test.is_none()
                && bug.source.is_none()
                && !["gaps", "third", "fourth", "fifth", "sixth", "seventh", "eighth", "ninth"]
                    .contains(&&*bug.area);
            assert!(bug.breaks.is_empty() != needs_property, "{} is shown by nothing", bug.name);
            let twin = bugs[..place].iter().find(|other| other.name == bug.name || other.wrong == bug.wrong);
            assert_eq!(twin, None, "{} is listed twice", bug.name);
            let switch = format!("crate::injected::is(\"{}\")", bug.name);
            let switched = bug.edit.iter().any(|edit| edit.replace.contains(&switch));
            let needs_switch = bug.test.is_none() && !bug.edit.is_empty();
            assert!(switched == needs_switch, "no edit of {} asks {switch}", bug.name);
        }
    }

    #[test]
    fn every_faulty_backend_of_the_simulator_is_listed() {
        let listed: BTreeSet<String> =
            catalogue().into_iter().filter(|bug| bug.edit.is_empty()).map(|bug| bug.name).collect();
        let known: BTreeSet<String> = blixard_sim::faulty_backend::FaultyBackend::ALL
            .iter()
            .map(|each| each.word().to_owned())
            .collect();
        assert_eq!(listed, known);
    }

    #[test]
    fn results_page_lists_every_bug() {
        let page = std::fs::read_to_string(root().join(PAGE)).expect(PAGE);
        for bug in catalogue() {
            let begin = format!("| `{}` | {} |", bug.name, bug.area);
            assert!(page.lines().any(|line| line.starts_with(&begin)), "{PAGE} has no row of {}", bug.name);
        }
    }

    #[test]
    fn edits_are_located_in_the_original_text() {
        let bugs = [bug("b", "two", "one two"), bug("a", "one", "2")];
        let sources = edited(&bugs, |_| Ok("one two".into())).expect("both apply");
        assert_eq!(sources["a.rs"], "2 one two");
    }

    #[test]
    fn edit_that_does_not_apply_names_bug_file_and_text() {
        let bugs = [bug("gone", "if lost {", ""), bug("twice", "x", ""), bug("applies", "y", "")];
        let why = edited(&bugs, |_| Ok("x y x".into())).expect_err("two do not apply");
        for part in
            ["\"gone\"", "\"twice\"", "a.rs", "if lost {", "0 times", "2 times", "xtask/bugs/leases.toml"]
        {
            assert!(why.contains(part), "{part:?} is missing in {why}");
        }
        assert!(!why.contains("applies"), "{why}");
    }

    #[test]
    fn edits_may_share_their_context() {
        let bugs =
            [bug("a", "f(x);", "g(); f(x);"), bug("b", "f(x);", "f(x); h();"), bug("c", "f(x)", "f(y)")];
        let sources = edited(&bugs, |_| Ok("{ f(x); }".into())).expect("they change different bytes");
        assert_eq!(sources["a.rs"], "{ g(); f(y); h(); }");
    }

    #[test]
    fn edits_of_the_same_bytes_are_refused() {
        let bugs = [bug("a", "one t", "1"), bug("b", "two", "2")];
        let why = edited(&bugs, |_| Ok("one two".into())).expect_err("they overlap");
        assert!(why.contains("bug \"b\": an edit of a.rs overlaps"), "{why}");
    }
}
