//! The history in `blixard why`: collects the notes of the members, and says which are missing.

use std::collections::BTreeSet;
use std::time::Duration;

use blixard_node::ids::NodeId;
use blixard_node::notes::{Note, Noted, read_notes};
use blixard_node::state::ChangeKind;
use blixard_node::time::WallMs;
use blixard_proto::v1::record_service_client::RecordServiceClient;
use blixard_proto::v1::{NotesRequest, NotesResponse};
use blixard_sim::explain::history::{Subject, history};
use serde::Serialize;

use super::client::Client;
use super::error::CliError;
use super::output::{Output, Show};
use super::record::{ask_each, members};
use super::since;

/// The notes from before the history that may have its causes.
const CAUSES_BEFORE: Duration = Duration::from_secs(60);
/// In a larger cluster, the history of the cluster is that of the voters and of the hosts that they name.
const HOSTS_MAX: usize = 48;
/// The most lines in a table.
const LINES_MAX: usize = 200;
/// The term in which the first host of a cluster becomes its leader.
const FIRST_TERM: u64 = 2;

/// Scripts read these fields: add new ones, but never rename or remove any.
#[derive(Clone, Debug, Serialize)]
pub(super) struct History {
    since: String,
    /// The oldest first.
    lines: Vec<Line>,
    /// The records that are missing, and what the history cannot know without them.
    missing: Vec<String>,
}

#[derive(Clone, Debug, Serialize)]
struct Line {
    at: String,
    at_ms: u64,
    text: String,
}

/// The notes that have arrived so far.
#[derive(Default)]
struct Collected {
    asked: BTreeSet<NodeId>,
    notes: Vec<Noted>,
    missing: Vec<String>,
    /// The hosts whose notes begin later than the history, and when.
    late: Vec<(NodeId, WallMs)>,
}

pub(super) async fn collect(
    client: &mut Client,
    subject: Subject<'_>,
    since: WallMs,
) -> Result<History, CliError> {
    let (all, voters) = members(client).await?;
    let (vm, own) = match subject {
        Subject::Vm(name, host) => (name.to_owned(), host),
        Subject::Host(host) => (String::new(), Some(host)),
        Subject::Cluster => (String::new(), None),
    };
    let request =
        NotesRequest { node: None, since_ms: since.0.saturating_sub(CAUSES_BEFORE.as_millis() as u64), vm };
    let first = if all.len() <= HOSTS_MAX / 4 { &all[..] } else { &all[..voters] };
    let mut collected = Collected::default();
    collected.ask(client, first.iter().copied().chain(own).collect(), &request).await?;
    // The voters say on which hosts something has happened.
    let named =
        collected.notes.iter().rev().flat_map(hosts_in).filter(|_| !matches!(subject, Subject::Host(_)));
    let others = all.iter().copied().filter(|_| subject == Subject::Cluster);
    let mut seen = collected.asked.clone();
    let more: Vec<_> = named.chain(others).filter(|host| all.contains(host) && seen.insert(*host)).collect();
    collected.ask(client, more.iter().copied().take(HOSTS_MAX).collect(), &request).await?;
    if let Some(count) = more.len().checked_sub(HOSTS_MAX).filter(|count| *count > 0) {
        collected
            .missing
            .push(format!("{count} more hosts were not asked; \"blixard why host ID\" asks one"));
    }
    collected.note_late(since);
    let stranger = own.filter(|host| subject == Subject::Host(*host) && !all.contains(host));
    let line = |line: blixard_sim::explain::history::Happening| Line {
        at: since::show(line.at),
        at_ms: line.at.0,
        text: line.text,
    };
    let lines: Vec<_> =
        history(subject, collected.notes).into_iter().filter(|line| line.at >= since).map(line).collect();
    if let Some(NodeId(host)) = stranger.filter(|_| lines.is_empty()) {
        let reason = format!("the cluster has no host {host}; \"blixard cluster status\" lists its hosts");
        return Err(CliError::Usage(reason));
    }
    Ok(History { since: since::show(since), lines, missing: collected.missing })
}

fn hosts_in(noted: &Noted) -> impl Iterator<Item = NodeId> + use<> {
    let hosts = match noted.note {
        Note::Assigned { from, to, .. } => [from, Some(to)],
        _ => [None; 2],
    };
    hosts.into_iter().flatten()
}

impl Collected {
    async fn ask(
        &mut self,
        client: &mut Client,
        mut hosts: Vec<NodeId>,
        request: &NotesRequest,
    ) -> Result<(), CliError> {
        hosts.retain(|host| self.asked.insert(*host));
        let ask = |channel, host: NodeId| {
            let request = NotesRequest { node: Some(host.0), ..request.clone() };
            async move { RecordServiceClient::new(channel).notes(request).await }
        };
        for (host, answer) in hosts.iter().zip(ask_each(client, &hosts, ask).await?) {
            let NotesResponse { mut problem, notes, since_ms } = answer;
            match read_notes(&notes) {
                // A host speaks only for itself.
                Ok(notes) => self.notes.extend(notes.into_iter().map(|noted| Noted { by: *host, ..noted })),
                Err(_) => problem = "this version cannot read its record".into(),
            }
            if !problem.is_empty() {
                self.missing.push(format!(
                    "host {}: {problem}. Only it knows when it has frozen, started or lost VMs",
                    host.0
                ));
            }
            self.late.extend(since_ms.map(|since| (*host, WallMs(since))));
        }
        Ok(())
    }

    /// Names the hosts whose records begin late, unless the host is as young as its record.
    fn note_late(&mut self, since: WallMs) {
        let is_birth = |host: NodeId, noted: &Noted| match &noted.note {
            Note::Elected { term } => noted.by == host && *term <= FIRST_TERM,
            Note::Requested(change) => {
                change.kind == ChangeKind::HostJoined && change.target == host.0.to_string()
            }
            _ => false,
        };
        for (host, began) in self.late.iter().filter(|(_, began)| *began > since) {
            let is_about_then =
                |noted: &&Noted| noted.at.0.abs_diff(began.0) <= CAUSES_BEFORE.as_millis() as u64;
            if !self.notes.iter().filter(is_about_then).any(|noted| is_birth(*host, noted)) {
                self.missing.push(format!(
                    "host {} has kept its decisions only since {}",
                    host.0,
                    since::show(*began)
                ));
            }
        }
    }
}

impl History {
    pub(super) fn is_empty(&self) -> bool {
        self.lines.is_empty()
    }
}

impl Show for History {
    fn table(&self, _: Output) -> String {
        let skipped = self.lines.len().saturating_sub(LINES_MAX);
        let mut text = match skipped {
            _ if self.lines.is_empty() => format!("Nothing has happened since {}.\n", self.since),
            0 => format!("History since {}:\n", self.since),
            _ => {
                format!("History since {}, without the first {skipped} lines; -o json has all:\n", self.since)
            }
        };
        let mut day = self.since.get(..10);
        for Line { at, text: line, .. } in &self.lines[skipped..] {
            if std::mem::replace(&mut day, at.get(..10)) != day {
                text += &format!("{}\n", day.unwrap_or_default());
            }
            text += &format!("  {}  {line}\n", at.get(11..19).unwrap_or_default());
        }
        text.extend(self.missing.iter().map(|sentence| format!("missing: {sentence}\n")));
        text
    }
}
