//! Trace files: a written run can be read back, and `docs/extend/traces.md` documents every kind of
//! line.

use std::collections::BTreeSet;
use std::path::Path;

use blixard_sim::cluster::Blixard;
use blixard_sim::engine::SystemUnderTest as _;
use blixard_sim::scenario::{self, Scenario};
use blixard_sim::trace::file::{End, Header, Writer, parse};
use blixard_sim::trace::{self, Entry, Kind, Sink};

/// The text before the generated tables.
const MARK: &str = "do not edit below. -->\n\n";

#[test]
fn every_kind_is_documented() {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/extend/traces.md");
    let page = std::fs::read_to_string(&file).expect("docs/extend/traces.md");
    let (prose, tables) = page.split_once(MARK).expect("the mark before the tables");
    let reference = trace::reference();
    if std::env::var_os("UPDATE_DOCS").is_some() {
        #[expect(clippy::disallowed_methods, reason = "the test rewrites the page when asked to")]
        std::fs::write(&file, format!("{prose}{MARK}{reference}")).expect("docs/extend/traces.md is written");
        return;
    }
    assert!(tables == reference, "docs/extend/traces.md is outdated. Set UPDATE_DOCS=1 to update it.");
}

/// Collects the entries, and writes them to a file.
struct Both(Vec<Entry>, Writer<Vec<u8>>);

impl Sink for Both {
    fn entry(&mut self, entry: &Entry) {
        self.0.push(*entry);
        self.1.entry(entry);
    }
}

#[test]
fn recorded_run_is_read_back() {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("../scenarios/everything.toml");
    let text = std::fs::read_to_string(&file).expect("a scenario that ships");
    let mut scenario = Scenario::parse("everything", &text).expect("a scenario");
    scenario.run.duration = scenario::duration("20s").expect("a span");
    let header = Header::new(&scenario, 7, String::new());
    let mut both = Both(Vec::new(), Writer::new(Vec::new(), &header).expect("memory"));
    let report = Blixard::default().run(&scenario, 7, Some(&mut both));
    let end = End::from(&report);
    let Both(entries, writer) = both;
    let content = String::from_utf8(writer.finish(&end).expect("memory")).expect("text");
    let read = parse("everything", &content).unwrap_or_else(|error| panic!("{error}"));
    assert!(read.entries == entries, "the file has other entries than the run");
    assert_eq!((read.header, read.end), (header, end));
}

#[test]
fn entries_are_shown_although_the_log_is_compacted_at_once() {
    let text = "name = 'compaction'\n[run]\nduration = '20s'\n[cluster]\nvoters = 1\nsnapshot_every = 1\nkeep_entries = 0";
    let scenario = Scenario::parse("compaction", text).expect("a scenario");
    let mut entries = Vec::new();
    Blixard::default().run(&scenario, 7, Some(&mut entries));
    let indexes = |kind| -> BTreeSet<u64> {
        entries.iter().filter(|entry: &&Entry| entry.kind == kind).map(|entry| entry.numbers()[0]).collect()
    };
    assert!(indexes(Kind::Compacted).len() > 10);
    assert_eq!(indexes(Kind::Decided), indexes(Kind::Applied));
}
