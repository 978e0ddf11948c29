//! The results of the commands about people, as JSON, YAML and tables show them.
//!
//! Scripts read these fields: add new ones, but never rename or remove any.

use blixard_node::ids::NodeId;
use blixard_node::request::PersonView;
use blixard_node::state::{self, Author, ChangeKind};
use comfy_table::Cell;
use serde::Serialize;

use super::output::{Output, Show, trimmed};
use super::view::rfc3339;

/// `cluster people`.
#[derive(Clone, Debug, Serialize)]
pub(super) struct People {
    revision: u64,
    pub(super) people: Vec<Person>,
}

#[derive(Clone, Debug, Serialize)]
pub(super) struct Person {
    pub(super) name: String,
    role: String,
    /// RFC 3339: the end of a login that was not used yet. Null for a person who has logged in.
    login_until: Option<String>,
}

impl People {
    pub(super) fn new(revision: u64, people: &[PersonView]) -> Self {
        let person = |person: &PersonView| Person {
            name: person.name.to_string(),
            role: person.role.to_string(),
            login_until: person.login_until.map(|until| rfc3339(until.0)),
        };
        Self { revision, people: people.iter().map(person).collect() }
    }
}

impl Show for People {
    fn table(&self, output: Output) -> String {
        if self.people.is_empty() {
            return "Nobody has access from other machines.\n".into();
        }
        let mut table = output.new_table(&["PERSON", "ROLE", "ACCESS"]);
        for person in &self.people {
            let access = match &person.login_until {
                Some(until) => format!("not used yet, login ends {until}"),
                None => "yes".into(),
            };
            table.add_row(vec![Cell::new(&person.name), Cell::new(&person.role), Cell::new(access)]);
        }
        trimmed(&table)
    }
}

/// `cluster audit`.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Changes {
    revision: u64,
    /// The newest last.
    changes: Vec<Change>,
}

#[derive(Clone, Debug, Serialize)]
struct Change {
    revision: u64,
    /// RFC 3339.
    at: String,
    /// Null for the cluster itself, and for changes through members with an older version.
    by: Option<String>,
    change: &'static str,
    /// The VM, the node or the person.
    target: String,
}

impl Changes {
    pub(super) fn new(revision: u64, changes: &[state::Change]) -> Self {
        Self { revision, changes: changes.iter().map(Into::into).collect() }
    }

    /// The revision of the cordon that has closed a host last. A repeated drain cordons it again.
    pub(super) fn cordoned(&self, node: NodeId) -> Option<u64> {
        let node = node.0.to_string();
        let is = |change: &Change, kind| change.change == word(kind) && change.target == node;
        let newest_first =
            self.changes.iter().rev().skip_while(|change| !is(change, ChangeKind::HostCordoned));
        let closed = newest_first.take_while(|change| !is(change, ChangeKind::HostUncordoned));
        closed.filter(|change| is(change, ChangeKind::HostCordoned)).last().map(|change| change.revision)
    }
}

impl From<&state::Change> for Change {
    fn from(change: &state::Change) -> Self {
        let by = match &change.by {
            Author::User { node, uid: 0 } => Some(format!("root on node {}", node.0)),
            Author::User { node, uid } => Some(format!("user {uid} on node {}", node.0)),
            Author::Person(name) => Some(name.to_string()),
            Author::Unknown => None,
        };
        Self {
            revision: change.revision.0,
            at: rfc3339(change.at.0),
            by,
            change: word(change.kind),
            target: change.target.clone(),
        }
    }
}

fn word(kind: ChangeKind) -> &'static str {
    match kind {
        ChangeKind::VmCreated => "vm-created",
        ChangeKind::VmStarted => "vm-started",
        ChangeKind::VmStopped => "vm-stopped",
        ChangeKind::VmDeleted => "vm-deleted",
        ChangeKind::VmUpdated => "vm-updated",
        ChangeKind::HostJoined => "node-joined",
        ChangeKind::HostCordoned => "node-cordoned",
        ChangeKind::HostUncordoned => "node-uncordoned",
        ChangeKind::HostRemoved => "node-removed",
        ChangeKind::RoleGranted => "role-granted",
        ChangeKind::AccessRevoked => "access-revoked",
        ChangeKind::LoggedIn => "logged-in",
        ChangeKind::HostMarkedLost => "node-marked-lost",
        ChangeKind::VolumesChosen => "vm-volumes-chosen",
        ChangeKind::VmMoved => "vm-moved",
        ChangeKind::VmPaused => "vm-paused",
        ChangeKind::VmResumed => "vm-resumed",
        ChangeKind::RecoveryKeySet => "recovery-key-set",
    }
}

impl Show for Changes {
    fn table(&self, output: Output) -> String {
        if self.changes.is_empty() {
            return "Nothing was changed yet.\n".into();
        }
        let mut table = output.new_table(&["TIME", "BY", "CHANGE", "OF"]);
        for change in &self.changes {
            table.add_row(vec![
                Cell::new(&change.at),
                Cell::new(change.by.as_deref().unwrap_or("-")),
                Cell::new(change.change),
                Cell::new(&change.target),
            ]);
        }
        trimmed(&table)
    }
}
