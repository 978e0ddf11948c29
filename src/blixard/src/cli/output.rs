//! Prints results to standard output, progress and errors to standard error.

mod documents;
mod escapes;
mod vms;

use std::io::{self, IsTerminal, Write};
use std::time::SystemTime;

use blixard_node::request::MemberView;
use clap::ValueEnum;
use comfy_table::{Attribute, Cell, Color, ContentArrangement, Table};
use serde::Serialize;
use similar::{ChangeTag, TextDiff};

use super::error::{CliError, ErrorView};
use super::stdout;
use super::view::{Change, Cluster, Delta, Event, Events, Leaderless, Member, PortList, SavedState, Update};
use documents::{json, yaml};
use escapes::harmless;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(super) enum Format {
    /// Text for people
    #[default]
    Table,
    /// A JSON document
    Json,
    /// A YAML document
    Yaml,
    /// A TOML document; for `vm show` and `vm list`, a VM file
    Toml,
    /// Text for people, with all columns
    Wide,
    /// Only names, one per line
    Name,
}

/// The output of a command.
#[derive(Clone, Copy, Debug)]
pub(super) struct Output {
    format: Format,
    color: bool,
    /// The wall clock, to compute ages.
    now_ms: u64,
    is_quiet: bool,
    /// Whether a single result is printed as a list, too.
    lists: bool,
}

/// A result that can be printed in every format.
pub(super) trait Show: Serialize {
    /// The text for people, with a newline at the end.
    fn table(&self, output: Output) -> String;
}

impl Output {
    pub(super) fn new(format: Format, now_ms: u64) -> Self {
        let no_color = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
        Self { format, color: !no_color && io::stdout().is_terminal(), now_ms, is_quiet: false, lists: false }
    }

    /// The same with ages as of now.
    pub(super) fn now(self) -> Self {
        let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        Self { now_ms: u64::try_from(now.as_millis()).unwrap_or(u64::MAX), ..self }
    }

    /// The same without progress.
    pub(super) fn quiet(self) -> Self {
        Self { is_quiet: true, ..self }
    }

    /// The same for a command whose caller cannot know the number of results.
    pub(super) fn listing(self) -> Self {
        Self { lists: true, ..self }
    }

    pub(super) fn format(self) -> Format {
        self.format
    }

    pub(super) fn is_wide(self) -> bool {
        self.format == Format::Wide
    }

    /// Prints a text as it is. Returns false if nobody reads it.
    pub(super) fn print(self, text: &str) -> bool {
        stdout::print(text.as_bytes())
    }

    /// Whether results are printed as tables, which omit some fields.
    pub(super) fn is_table(self) -> bool {
        matches!(self.format, Format::Table | Format::Wide)
    }

    /// Prints a result. A closed pipe is no error.
    pub(super) fn show(self, result: &impl Show) {
        self.print(&self.render(result));
    }

    /// Prints the results of a command for several VMs: a single one as itself, several as a list.
    pub(super) fn show_each<T: Show>(self, results: &[T]) {
        let text = match (self.format, results) {
            (_, []) if !self.lists => return,
            (_, [result]) if !self.lists => self.render(result),
            (Format::Table | Format::Wide, _) => results.iter().map(|result| self.render(result)).collect(),
            (Format::Json, _) => json(&results),
            (Format::Yaml, _) => yaml(&results),
            (Format::Toml, _) => documents::toml(&results),
            (Format::Name, _) => documents::names(&results),
        };
        self.print(&text);
    }

    /// Prints a part of an endless list: an object per line in JSON, a document per result in YAML.
    pub(super) fn show_more<T: Show>(self, results: &[T]) {
        for result in results {
            let text = match self.format {
                Format::Table | Format::Wide | Format::Name => self.render(result),
                Format::Toml => documents::toml(&[result]),
                Format::Json => serde_json::to_string(result).unwrap_or_default() + "\n",
                Format::Yaml => format!("---\n{}", yaml(result)),
            };
            self.print(&text);
        }
    }

    fn render(self, result: &impl Show) -> String {
        match self.format {
            Format::Table | Format::Wide => harmless(&result.table(self)),
            Format::Toml => documents::toml(result),
            Format::Name => documents::names(result),
            Format::Json => json(result),
            Format::Yaml => yaml(result),
        }
    }

    /// How long ago a time was.
    pub(super) fn ago(self, ms: u64) -> String {
        format!("{} ago", age(self.now_ms.saturating_sub(ms)))
    }

    /// Reports what the command does or waits for.
    pub(super) fn progress(self, text: &str) {
        if !self.is_quiet {
            let _ = writeln!(io::stderr().lock(), "{}", harmless(text));
        }
    }

    /// Prints an error. `name` is the VM that it is about.
    pub(super) fn fail(self, error: &CliError, name: Option<&str>) {
        let _ = io::stderr().lock().write_all(self.render_failure(error, name).as_bytes());
    }

    fn render_failure(self, error: &CliError, name: Option<&str>) -> String {
        match self.format {
            Format::Table | Format::Wide | Format::Name | Format::Toml => {
                harmless(&format!("error[{}]: {error}\n", error.code()))
            }
            Format::Json => json(&ErrorView::new(error, name)),
            Format::Yaml => yaml(&ErrorView::new(error, name)),
        }
    }

    pub(super) fn new_table(self, header: &[&str]) -> Table {
        let mut table = Table::new();
        table.load_style(comfy_table::presets::NOTHING).set_content_arrangement(ContentArrangement::Disabled);
        table.set_header(header.iter().map(|title| self.cell(*title, None, true)));
        if self.color {
            table.enforce_styling();
        } else {
            table.force_no_tty();
        }
        table
    }

    pub(super) fn cell(self, text: impl Into<String>, color: Option<Color>, bold: bool) -> Cell {
        let mut cell = Cell::new(text.into());
        if self.color {
            if let Some(color) = color {
                cell = cell.fg(color);
            }
            if bold {
                cell = cell.add_attribute(Attribute::Bold);
            }
        }
        cell
    }
}

impl Show for Events {
    fn table(&self, output: Output) -> String {
        if self.events.is_empty() {
            return "There are no events.\n".into();
        }
        self.events.iter().map(|event| event.table(output)).collect()
    }
}

impl Show for Event {
    /// A line without columns, because the widths of later events are unknown.
    fn table(&self, _: Output) -> String {
        let host = self.node.map(|node| format!(" on node {node}")).unwrap_or_default();
        let why = if self.reason.is_empty() { String::new() } else { format!(": {}", self.reason) };
        format!("{}  {}: {}{host}{why}\n", self.at, self.vm, self.phase)
    }
}

impl Show for PortList {
    fn table(&self, output: Output) -> String {
        if self.ports.is_empty() {
            return "There are no ports.\n".into();
        }
        let mut table = output.new_table(&["VM", "ADDRESS", "GUEST", "NODE", "PHASE", "REACHABLE FROM"]);
        for port in &self.ports {
            let address = match port.address.as_deref() {
                Some(ipv6) if ipv6.contains(':') => format!("[{ipv6}]:"),
                Some(address) => format!("{address}:"),
                None => String::new(),
            };
            let reachable_from = match (port.node, port.host_only) {
                (None, _) => "nowhere: the VM has no host".to_owned(),
                (Some(node), true) => format!("node {node} only"),
                (Some(node), false) => format!("the network of node {node}"),
            };
            table.add_row(vec![
                Cell::new(&port.vm),
                Cell::new(format!("{address}{}/{}", port.host_port, port.protocol)),
                Cell::new(port.guest_port),
                Cell::new(or_dash(port.node)),
                output.cell(&port.phase, phase_color(&port.phase), false),
                Cell::new(reachable_from),
            ]);
        }
        trimmed(&table)
    }
}

impl Show for Change {
    fn table(&self, _: Output) -> String {
        if self.deleted {
            format!("{}: deleted\n", self.name)
        } else {
            format!("{}: accepted, generation {}\n", self.name, self.generation)
        }
    }
}

impl Show for Update {
    fn table(&self, output: Output) -> String {
        let mut text = match (self.updated, self.changes.is_empty()) {
            (true, _) => format!("{}: updated, generation {}\n", self.name, self.generation),
            (false, true) => format!("{}: no changes\n", self.name),
            (false, false) => format!("{}: would change\n", self.name),
        };
        text.extend(self.changes.iter().map(|change| change.table(output)));
        if !self.restart.is_empty() {
            text += &format!("  needs a restart: {}\n", self.restart.join(", "));
        }
        if let Some(packages) = &self.packages {
            text += "  packages:\n";
            text.extend(packages.lines().map(|line| format!("    {line}\n")));
        }
        text
    }
}

impl Show for Delta {
    fn table(&self, output: Output) -> String {
        let has_lines = |text: &Option<String>| text.as_ref().is_some_and(|text| text.contains('\n'));
        if !has_lines(&self.before) && !has_lines(&self.after) {
            let or_none = |text: &Option<String>| text.clone().unwrap_or_else(|| "(none)".into());
            return format!("  {}: {} -> {}\n", self.field, or_none(&self.before), or_none(&self.after));
        }
        let (before, after) =
            (self.before.as_deref().unwrap_or_default(), self.after.as_deref().unwrap_or_default());
        let diff = TextDiff::from_lines(before, after);
        let mut text = format!("  {}:\n", self.field);
        for (index, group) in diff.grouped_ops(2).iter().enumerate() {
            if index > 0 {
                text += "    …\n";
            }
            for change in group.iter().flat_map(|op| diff.iter_changes(op)) {
                let (sign, color) = match change.tag() {
                    ChangeTag::Delete => ("-", "\u{1b}[31m"),
                    ChangeTag::Insert => ("+", "\u{1b}[32m"),
                    ChangeTag::Equal => (" ", ""),
                };
                let line = format!("{sign} {}", change.value().trim_end_matches('\n'));
                let line = line.trim_end();
                text += &if output.color && !color.is_empty() {
                    format!("    {color}{line}\u{1b}[0m\n")
                } else {
                    format!("    {line}\n")
                };
            }
        }
        text
    }
}

impl Show for Cluster {
    fn table(&self, output: Output) -> String {
        let leader = self.leader.map_or("none".into(), |node| format!("node {node}"));
        let summary = format!(
            "cluster {}  term {}  leader {leader}  revision {}  level {}  answered by node {}\n",
            self.cluster, self.term, self.revision, self.level, self.answered_by
        );
        let limit = self.lost_after_ms.map(|ms| format!("VMs of a silent host move after {}\n", span(ms)));
        let record = self.record.as_ref().map(super::record::Reach::line);
        let summary = summary + &limit.unwrap_or_default() + &record.unwrap_or_default() + "\n";
        let header = ["NODE", "ROLE", "HEALTH", "CONTACT", "LAG", "VMS", "VCPUS", "MEMORY", "ADDRESS"];
        let mut table = output.new_table(&header);
        for member in &self.members {
            let health = health(member, self);
            let color = if health == "healthy" { Color::Green } else { Color::Yellow };
            let color = if member.healthy { color } else { Color::Red };
            table.add_row(vec![
                Cell::new(member.node),
                Cell::new(&member.role),
                output.cell(health, Some(color), false),
                Cell::new(member.last_contact_ms.map_or("-".into(), |ms| format!("{} ago", span(ms)))),
                Cell::new(or_dash(member.lag)),
                Cell::new(member.vms),
                Cell::new(format!("{}/{}", member.vcpus_used, member.vcpus)),
                Cell::new(format!("{}/{}", memory(member.memory_mib_used), memory(member.memory_mib))),
                Cell::new(&member.address),
            ]);
        }
        let is_alone = self.members.len() < 2;
        let stranded = self.members.iter().filter(|member| !member.stranded.is_empty() && !is_alone);
        let mut warnings: Vec<_> = stranded.map(stranded_warning).collect();
        warnings.truncate(WARNINGS_MAX);
        let warnings = if warnings.is_empty() { String::new() } else { format!("\n{}", warnings.concat()) };
        summary + &trimmed(&table) + &warnings
    }
}

/// The most hosts about which `cluster status` warns. `capacity` shows all.
const WARNINGS_MAX: usize = 3;

fn stranded_warning(member: &Member) -> String {
    format!("warning: if node {} died, no other host could take {}\n", member.node, names(&member.stranded))
}

/// The names of VMs in a list that may be incomplete.
pub(super) fn names(vms: &[String]) -> String {
    let more = if vms.len() < MemberView::STRANDED_MAX { "" } else { " …" };
    vms.join(", ") + more
}

impl Show for SavedState {
    fn table(&self, _: Output) -> String {
        let Self { file, cluster, term, revision, hosts, vms } = self;
        let file = file.as_ref().map(|file| format!("{}: ", file.display())).unwrap_or_default();
        format!("{file}cluster {cluster}  term {term}  revision {revision}  hosts {hosts}  VMs {vms}\n")
    }
}

impl Show for Leaderless {
    fn table(&self, output: Output) -> String {
        let mut text = format!("cluster {}  leader none", self.cluster);
        if let (Some(voters), Some(quorum)) = (self.voters, self.quorum) {
            text += &format!("  voters {voters}  silent {}  quorum {quorum}", voters - self.voters_answering);
        }
        text += "\n\n";
        let mut table = output.new_table(&["NODE", "ROLE", "ANSWERS", "LEASE", "VMS", "ADDRESS", "PROBLEM"]);
        for member in &self.members {
            let (answers, color) = if member.answers { ("yes", Color::Green) } else { ("no", Color::Red) };
            let lease = match member.lease_left_ms {
                Some(0) => "ended".into(),
                Some(left) => format!("{} left", span(left)),
                None => "-".into(),
            };
            table.add_row(vec![
                Cell::new(member.node),
                Cell::new(or_dash(member.role.as_ref())),
                output.cell(answers, Some(color), false),
                Cell::new(lease),
                Cell::new(or_dash(member.vms)),
                Cell::new(&member.address),
                Cell::new(member.problem.as_deref().unwrap_or_default()),
            ]);
        }
        text += &trimmed(&table);
        text += if self.quorum.is_some_and(|quorum| self.voters_answering >= quorum) {
            "\nEnough voters answer, but they elect no leader. Check that they reach each other at these\n\
             addresses.\n"
        } else {
            "\nToo few voters answer to elect a leader. Start \"blixard node\" on the hosts that do not\n\
             answer, or repair the network to them.\n"
        };
        let ttl = self.lease_ttl_ms.map_or("shortly".into(), |ttl| format!("at most {}", span(ttl)));
        text + &format!(
            "\nEach host freezes its VMs when its lease ends, {ttl} after it last reached a leader.\n\
             They continue when there is a leader. Only VMs that never move run on. Until then, VMs and\n\
             members cannot be changed.\n"
        )
    }
}

/// The health of a member in words.
///
/// A new leader knows nothing about a host until its first message, and a stale answer knows no
/// messages at all.
pub(super) fn health(member: &Member, cluster: &Cluster) -> String {
    let answers = [Some(cluster.answered_by), cluster.leader].contains(&Some(member.node));
    let health = match (member.healthy, member.last_contact_ms) {
        _ if member.awaited => "awaited",
        (false, _) => "lost",
        (true, None) if !answers => "unknown",
        (true, _) => "healthy",
    };
    let mut words = match member.lost_in_ms {
        Some(left) if member.silent && member.healthy => {
            vec!["silent".to_owned(), format!("VMs move in {}", span(left))]
        }
        _ => vec![health.to_owned()],
    };
    if member.cordoned && member.cordon_reason.is_empty() {
        words.push("cordoned".into());
    } else if member.cordoned {
        words.push(format!("cordoned ({})", member.cordon_reason));
    }
    if member.leaving {
        words.push("leaving".into());
    }
    if member.low_on_space {
        words.push("low on disk space".into());
    }
    if member.level > cluster.level {
        words.push(format!("supports level {}", member.level));
    }
    words.join(", ")
}

/// A count such as `once` or `3 times`.
pub(super) fn times(count: u32) -> String {
    if count == 1 { "once".into() } else { format!("{count} times") }
}

fn phase_color(phase: &str) -> Option<Color> {
    match phase {
        "running" | "healthy" => Some(Color::Green),
        "failed" | "lost" | "unhealthy" => Some(Color::Red),
        "stopped" | "exited" | "-" => None,
        _ => Some(Color::Yellow),
    }
}

pub(super) fn or_dash(value: Option<impl ToString>) -> String {
    value.map_or("-".into(), |value| value.to_string())
}

pub(super) fn memory(mib: u64) -> String {
    if mib > 0 && mib.is_multiple_of(1024) { format!("{}GiB", mib / 1024) } else { format!("{mib}MiB") }
}

/// An age in whole seconds, minutes, hours or days.
fn age(ms: u64) -> String {
    match ms / 1_000 {
        s @ 0..120 => format!("{s}s"),
        s @ 120..7_200 => format!("{}m", s / 60),
        s @ 7_200..172_800 => format!("{}h", s / 3_600),
        s => format!("{}d", s / 86_400),
    }
}

/// A short time, such as `346ms` or `1.2s`.
pub(super) fn span(ms: u64) -> String {
    if ms < 1_000 { format!("{ms}ms") } else { format!("{}.{}s", ms / 1_000, ms % 1_000 / 100) }
}

/// A table without spaces before its first column and after its last one.
pub(super) fn trimmed(table: &Table) -> String {
    // In a cell with a style, the space follows the escape sequence.
    table.lines().map(|line| line.replacen(' ', "", 1).trim_end().to_owned() + "\n").collect()
}

#[cfg(test)]
mod tests;
