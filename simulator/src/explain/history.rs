//! The history of a VM, a host or a cluster, from the [notes](blixard_node::notes) of its members.
//!
//! Each member has noted only what it saw. This module joins the notes, chooses those that concern the
//! subject, and names the cause of each decision.

use std::collections::{BTreeMap, BTreeSet};

use blixard_node::ids::{NodeId, Revision};
use blixard_node::notes::{Note, Noted, VmNews};
use blixard_node::state::{Author, Change, ChangeKind};
use blixard_node::time::{Duration, WallMs};

use crate::trace::wording::{hosts, list, span};

/// Notes about the same outage are at most so far apart, in milliseconds.
const SAME_OUTAGE_MS: u64 = 10_000;
/// The same news of several VMs within this time share a line, in milliseconds.
const TOGETHER_MS: u64 = 2_000;
/// The most VMs that a line names.
const NAMES_MAX: usize = 4;

/// The thing whose history is told.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Subject<'a> {
    /// A VM, with its present host.
    Vm(&'a str, Option<NodeId>),
    Host(NodeId),
    Cluster,
}

/// A line of a history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Happening {
    pub at: WallMs,
    pub text: String,
}

/// The history of a subject, the oldest line first.
#[must_use]
pub fn history(subject: Subject<'_>, notes: Vec<Noted>) -> Vec<Happening> {
    let notes = joined(notes);
    let mut teller = Teller::default();
    let mut place = first_place(subject, &notes);
    for (position, noted) in notes.iter().enumerate() {
        let is_told = match subject {
            Subject::Cluster => true,
            Subject::Host(host) => concerns(noted, host, &notes[position..]),
            Subject::Vm(name, _) => match noted.note.vm() {
                Some(vm) => vm == name,
                None => {
                    !is_about_lease(noted)
                        && place.is_some_and(|host| concerns(noted, host, &notes[position..]))
                }
            },
        };
        teller.take(noted, is_told);
        place = next_place(noted).filter(|_| is_told).or(place);
    }
    teller.finish()
}

/// The notes in the order of time, with each decision of the cluster once.
fn joined(mut notes: Vec<Noted>) -> Vec<Noted> {
    notes.sort_by_key(|noted| (noted.at, noted.revision));
    // A host that has stood still thinks that the others were silent.
    let mut continued = BTreeMap::new();
    notes.retain(|noted| {
        if matches!(noted.note, Note::StoodStill { .. }) {
            continued.insert(noted.by, noted.at);
        }
        let is_mistaken = continued.get(&noted.by).is_some_and(|at| noted.at.0 - at.0 <= TOGETHER_MS);
        !(is_mistaken && matches!(noted.note, Note::NoMajority { .. }))
    });
    let mut seen = BTreeSet::new();
    notes.retain(|noted| {
        let what = (noted.note.vm().map(String::from), matches!(noted.note, Note::Requested(_)));
        noted.revision == Revision(0) || seen.insert((noted.revision, what))
    });
    notes
}

/// The host of a VM before the first note.
fn first_place(subject: Subject<'_>, notes: &[Noted]) -> Option<NodeId> {
    let Subject::Vm(name, present) = subject else { return None };
    let before = |noted: &Noted| match &noted.note {
        Note::Assigned { vm, from, .. } if vm.as_str() == name => Some(*from),
        Note::Vm { vm, .. } if vm.as_str() == name => Some(Some(noted.by)),
        _ => None,
    };
    notes.iter().find_map(before).unwrap_or(present)
}

fn next_place(noted: &Noted) -> Option<NodeId> {
    match noted.note {
        Note::Assigned { to, .. } => Some(to),
        Note::Vm { news: VmNews::Arrived, .. } => Some(noted.by),
        _ => None,
    }
}

/// The history of a VM has its own lines for that.
fn is_about_lease(noted: &Noted) -> bool {
    matches!(noted.note, Note::LeaseRenewed | Note::Elected { .. })
}

/// Whether a note is about a host, or about the reason why its lease ends soon after.
fn concerns(noted: &Noted, host: NodeId, later: &[Noted]) -> bool {
    match &noted.note {
        Note::Silent { host: other, .. } | Note::Lost { host: other } | Note::Available { host: other } => {
            *other == host
        }
        Note::Assigned { from, to, .. } => *from == Some(host) || *to == host,
        Note::Requested(change) => is_of_host(change.kind) && change.target == host.0.to_string(),
        Note::MadeRoom { .. } => false,
        Note::NoMajority { silent, .. } if noted.by != host => {
            let mut soon = later.iter().take_while(|other| other.at.0 - noted.at.0 <= SAME_OUTAGE_MS);
            !silent.contains(&host)
                && soon.any(|other| other.by == host && matches!(other.note, Note::LeaseEnded { .. }))
        }
        _ => noted.by == host,
    }
}

fn is_of_host(kind: ChangeKind) -> bool {
    use ChangeKind::{HostCordoned, HostJoined, HostMarkedLost, HostRemoved, HostUncordoned};
    matches!(kind, HostJoined | HostCordoned | HostUncordoned | HostRemoved | HostMarkedLost)
}

/// A line, which may be about several VMs. Its text then has `{}` in their place.
#[derive(Debug)]
struct Line {
    at: WallMs,
    text: String,
    vms: Vec<String>,
}

/// Turns notes into lines, and remembers the causes.
#[derive(Debug, Default)]
struct Teller {
    lines: Vec<Line>,
    /// The newest line with each text.
    newest: BTreeMap<String, usize>,
    lost: BTreeSet<NodeId>,
    /// The hosts without a lease, and when they last had no majority.
    cut_off: BTreeSet<NodeId>,
    no_majority: BTreeMap<NodeId, WallMs>,
    /// The newest time at which each host got a lease again, and whether it had lacked a majority.
    renewed: BTreeMap<NodeId, (WallMs, bool)>,
    /// The hosts whose daemon has said why it ended.
    ended: BTreeSet<NodeId>,
    is_told: bool,
}

impl Teller {
    fn take(&mut self, Noted { at, by, note, .. }: &Noted, is_told: bool) {
        let (at, host) = (*at, by.0);
        let before = |span: &Duration| WallMs(at.0.saturating_sub(span.as_millis()));
        self.is_told = is_told;
        match note {
            Note::Started { earlier } => self.started(at, *by, *earlier),
            Note::Ended { reason } => {
                self.ended.insert(*by);
                self.say(at, format!("the daemon of host {host} ended: {reason}"));
            }
            Note::StoodStill { lasted } => {
                let text = format!("the daemon of host {host} stood still for {}", span(lasted.0));
                self.say(before(lasted), text + ": it was suspended, or its disk was slow");
            }
            Note::Elected { .. } => self.say(at, format!("host {host} became the leader")),
            Note::NoMajority { silent, silent_for } => {
                self.no_majority.insert(*by, at);
                let silent = hosts(silent.iter().map(|node| node.0));
                self.say_once(
                    before(silent_for),
                    format!("{silent} stopped answering: host {host} lost its majority"),
                );
            }
            Note::Silent { host: other, silent_for } => {
                self.say_once(
                    before(silent_for),
                    format!("host {} stopped sending heartbeats to the leader", other.0),
                );
            }
            Note::Lost { host } => {
                self.lost.insert(*host);
                self.say(at, format!("host {} was marked lost, because its lease had ended", host.0));
            }
            Note::Available { host } => {
                self.lost.remove(host);
                self.say(at, format!("host {} answered again, and can take VMs", host.0));
            }
            Note::Requested(change) => self.requested(at, change),
            Note::Assigned { vm, from, to } => {
                let cause = match from.filter(|from| from != to) {
                    Some(from) if self.lost.contains(&from) => format!(", because host {} was lost", from.0),
                    Some(from) => format!(", after host {}", from.0),
                    None => String::new(),
                };
                self.say_of(at, vm.as_str(), format!("{{}} was assigned to host {}{cause}", to.0));
            }
            Note::MadeRoom { vm, other } => {
                self.say_of(
                    at,
                    vm.as_str(),
                    format!("{{}} was stopped in favour of {other}, which has a higher priority"),
                );
            }
            Note::LeaseEnded { silent_for } => {
                if self.no_majority.get(by).is_some_and(|since| at.0 - since.0 <= SAME_OUTAGE_MS) {
                    self.cut_off.insert(*by);
                } else {
                    self.say(before(silent_for), format!("host {host} got no more answers from a leader"));
                }
                self.say(at, format!("the lease of host {host} ended"));
            }
            Note::LeaseRenewed => {
                self.renewed.insert(*by, (at, self.cut_off.remove(by)));
                self.say(at, format!("host {host} got a lease again"));
            }
            Note::DiskSpace { is_low: true } => self.say(at, format!("host {host} became low on disk space")),
            Note::DiskSpace { is_low: false } => {
                self.say(at, format!("host {host} had enough disk space again"));
            }
            Note::Vm { vm, news } => self.say_of(at, vm.as_str(), self.news(at, *by, news)),
        }
    }

    fn started(&mut self, at: WallMs, by: NodeId, earlier: Option<WallMs>) {
        let (host, has_ended) = (by.0, self.ended.remove(&by));
        let Some(earlier) = earlier else {
            return self.say(at, format!("the daemon of host {host} started"));
        };
        if !has_ended {
            self.say(earlier, format!("the daemon of host {host} was killed, or its host went down"));
        }
        let down = span(at.0.saturating_sub(earlier.0).saturating_mul(1_000_000));
        self.say(at, format!("the daemon of host {host} started again, after {down}"));
    }

    fn news(&self, at: WallMs, by: NodeId, news: &VmNews) -> String {
        let host = by.0;
        match news {
            VmNews::Started => format!("{{}} started on host {host}"),
            VmNews::Arrived => format!("{{}} moved to host {host} while running"),
            VmNews::Frozen => format!("{{}} was frozen on host {host}, so that it cannot run twice"),
            VmNews::Continued => match self.renewed.get(&by).filter(|(renewed, _)| *renewed == at) {
                Some((_, true)) => format!("a majority was reachable again: {{}} continued on host {host}"),
                Some((_, false)) => format!("the leader answered again: {{}} continued on host {host}"),
                None => format!("{{}} continued on host {host}"),
            },
            VmNews::Paused(reason) => format!("{{}} was paused on host {host}: {reason}"),
            VmNews::Ended(reason) => format!("{{}} ended on host {host}: {reason}"),
            VmNews::Failed(reason) => format!("{{}} failed on host {host}: {reason}"),
            VmNews::Killed(reason) => format!("{{}} was killed on host {host}: {reason}"),
        }
    }

    fn requested(&mut self, at: WallMs, Change { by, kind, target, .. }: &Change) {
        use ChangeKind as K;
        let who = match by {
            Author::User { node, uid: 0 } => format!("root on host {}", node.0),
            Author::User { node, uid } => format!("user {uid} on host {}", node.0),
            Author::Person(name) => name.to_string(),
            Author::Unknown => "somebody".into(),
        };
        let verb = match kind {
            K::HostJoined => return self.say(at, format!("host {target} joined")),
            K::VmCreated => "created",
            K::VmStarted => "started",
            K::VmStopped => "stopped",
            K::VmDeleted => "deleted",
            K::VmUpdated => "updated",
            K::VmMoved => "moved or restarted",
            K::VmPaused => "paused",
            K::VmResumed => "resumed",
            K::VolumesChosen => "chose the volumes of",
            K::HostCordoned => "cordoned",
            K::HostUncordoned => "uncordoned",
            K::HostRemoved => "removed",
            K::HostMarkedLost => "declared the loss of",
            // `cluster audit` shows these.
            K::RoleGranted | K::AccessRevoked | K::LoggedIn | K::RecoveryKeySet => return,
        };
        match kind.is_of_vm() {
            true => self.say_of(at, target, format!("{who} {verb} {{}}")),
            false => self.say(at, format!("{who} {verb} host {target}")),
        }
    }

    fn say(&mut self, at: WallMs, text: String) {
        if self.is_told {
            self.newest.insert(text.clone(), self.lines.len());
            self.lines.push(Line { at, text, vms: Vec::new() });
        }
    }

    /// Several notes tell of the beginning of one silence.
    fn say_once(&mut self, at: WallMs, text: String) {
        if self.recent(at, &text).is_none() {
            self.say(at, text);
        }
    }

    fn say_of(&mut self, at: WallMs, vm: &str, text: String) {
        let is_repeated = |line: &Line| line.vms.last().is_some_and(|last| last == vm);
        match self.recent(at, &text).filter(|place| !is_repeated(&self.lines[*place])) {
            _ if !self.is_told => {}
            Some(place) => self.lines[place].vms.push(vm.into()),
            None => {
                self.say(at, text);
                self.lines.last_mut().into_iter().for_each(|line| line.vms.push(vm.into()));
            }
        }
    }

    fn recent(&self, at: WallMs, text: &str) -> Option<usize> {
        self.newest.get(text).copied().filter(|place| self.lines[*place].at.0.abs_diff(at.0) <= TOGETHER_MS)
    }

    fn finish(mut self) -> Vec<Happening> {
        self.lines.sort_by_key(|line| line.at);
        let happening = |Line { at, mut text, vms }| {
            if vms.len() > 1 {
                text = text.replace("{} was ", "{} were ").replace("that it cannot", "that they cannot");
                text = text.replace(": it is ", ": they are ");
            }
            Happening { at, text: if vms.is_empty() { text } else { text.replacen("{}", &names(&vms), 1) } }
        };
        self.lines.into_iter().map(happening).collect()
    }
}

/// The first few names, and the number of the others.
#[must_use]
pub fn names(vms: &[String]) -> String {
    let more = vms.len().checked_sub(NAMES_MAX).filter(|more| *more > 1);
    let named = vms.iter().take(if more.is_some() { NAMES_MAX } else { vms.len() }).cloned();
    list(named.chain(more.map(|more| format!("{more} more"))))
}

#[cfg(test)]
mod tests;
