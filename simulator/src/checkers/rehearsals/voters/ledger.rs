//! The log as the script sees it: all proposals, and the history that the committed ones make.

use std::collections::BTreeMap;

use blixard_node::codec::{decode_command, decode_state};
use blixard_node::command::{Action, Command, HostSpec};
use blixard_node::ids::Revision;
use blixard_node::request::Write;
use blixard_node::state::State;
use blixard_node::stored::{EntryKind, LogEntry, Snapshot};
use blixard_node::time::Time;

use super::super::{Verdict, rules};
use super::cluster::Cluster;
use super::host::place;

pub(super) struct Proposal {
    at: Time,
    command: Option<Command>,
}

pub(super) struct Ledger {
    /// The state after the newest entry that any node has applied.
    pub(super) state: State,
    /// By term and index.
    pub(super) proposals: BTreeMap<(u64, u64), Proposal>,
    /// The term and the state's hash at each index.
    history: BTreeMap<u64, (u64, u64)>,
}

impl Ledger {
    pub(super) fn new(state: State) -> Self {
        let history = [(state.revision.0, (1, state.hash()))].into();
        Self { state, proposals: BTreeMap::new(), history }
    }

    /// The commands of a term after an index.
    pub(super) fn after(&self, term: u64, index: u64) -> impl Iterator<Item = &Action> {
        let proposals = self.proposals.range((term, index + 1)..(term + 1, 0));
        proposals.filter_map(|(_, proposal)| Some(&proposal.command.as_ref()?.action))
    }

    pub(super) fn action(&self, term: u64, index: u64) -> Option<&Action> {
        Some(&self.proposals.get(&(term, index))?.command.as_ref()?.action)
    }

    pub(super) fn judge_snapshot(&self, snapshot: &Snapshot) -> Verdict {
        let found = decode_state(&snapshot.data).ok().map(|state| (snapshot.term, state.hash()));
        rules(&[(
            found.as_ref() != self.history.get(&snapshot.index),
            "makes a snapshot that differs from the log",
        )])
    }
}

/// The number of an announcement.
pub(super) fn number(spec: &HostSpec) -> u64 {
    spec.address.rsplit(':').next().and_then(|port| port.parse().ok()).unwrap_or(0)
}

impl Cluster {
    /// An entry reaches a disk. The first one is that of its leader.
    pub(super) fn appended(&mut self, at: usize, entry: &LogEntry) -> Verdict {
        if self.ledger.proposals.contains_key(&(entry.term, entry.index)) {
            return Ok(());
        }
        let is_command = entry.kind == EntryKind::Command && !entry.data.is_empty();
        let command = is_command.then(|| decode_command(&entry.data).ok()).flatten();
        match command.as_ref().map(|command| &command.action) {
            Some(Action::MarkHostLost { .. }) => self.judge_loss(at)?,
            Some(Action::Client { write: Write::ApplyVm { spec, .. }, .. }) => {
                rules(&[(
                    spec.secrets.get(super::clients::SECRET).is_some(),
                    "writes an open secret into the log",
                )])?;
            }
            None if entry.kind == EntryKind::Membership => self.judge_change(at, entry)?,
            _ => {}
        }
        self.ledger.proposals.insert((entry.term, entry.index), Proposal { at: self.now, command });
        Ok(())
    }

    pub(super) fn applied(&mut self, revision: Revision, term: u64, hash: u64) -> Verdict {
        if revision > self.ledger.state.revision {
            self.commit(revision, term)?;
            self.ledger.history.insert(revision.0, (term, self.ledger.state.hash()));
        }
        rules(&[(
            self.ledger.history.get(&revision.0) != Some(&(term, hash)),
            "applies another history than the others",
        )])
    }

    fn commit(&mut self, revision: Revision, term: u64) -> Verdict {
        let Ledger { state, proposals, .. } = &mut self.ledger;
        let proposal = proposals.get(&(term, revision.0)).ok_or("applies an entry that is on no disk")?;
        state.revision = revision;
        let Some(command) = &proposal.command else { return Ok(()) };
        rules(&match &command.action {
            Action::MarkHostLost { node } => [(
                proposal.at < self.leased_until[place(*node)],
                "marks a host lost whose lease has not ended",
            )],
            Action::AddHost { node, host, .. } => {
                let is_older = state.hosts.get(node).is_some_and(|known| number(host) < number(&known.spec));
                [(is_older, "replaces an announcement by an older one")]
            }
            Action::RaiseLevel { to } => [(
                state.hosts.values().any(|host| host.spec.level() < *to),
                "commits a level that a member lacks",
            )],
            _ => [(false, "")],
        })?;
        rules(&[(
            command.level() > state.level && !matches!(command.action, Action::RaiseLevel { .. }),
            "commits a command above the cluster's level",
        )])?;
        self.clients.apply(state, command);
        let is_stuck =
            state.vms.values().any(|vm| vm.has_ended() && vm.assigned.is_some() && vm.moves_to.is_some());
        rules(&[(is_stuck, "records the exit of a VM that then never leaves its host")])?;
        let Action::Client { write: Write::ApplyVm { name, spec, .. }, .. } = &command.action else {
            return Ok(());
        };
        let is_taken = state.vm(name).is_some_and(|vm| vm.newest_spec() == spec);
        let mut readers = self.hosts.iter().map(|host| &host.config);
        let keyring = readers.find_map(|config| state.keyring.open(config.id, &config.private_key));
        let open = keyring.and_then(|keyring| keyring.unseal(name, &spec.secrets));
        open.filter(|_| is_taken).map_or(Ok(()), |open| self.clients.judge_secrets(&spec.payload, &open))
    }
}
