//! State machine safety: the entry at a log index, and the state after it, are the same on every node.
//!
//! The first application of an entry is recorded and never changes. So an entry that is lost after it took
//! effect is found as soon as another one takes its place.

use std::collections::BTreeMap;

use blixard_node::ids::{NodeId, Revision};

use super::Finding;

#[derive(Debug, Default)]
pub(super) struct StateHashes {
    /// The term of each entry and the hash of the state after it, as first applied.
    records: BTreeMap<Revision, Record>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Record {
    pub(super) term: u64,
    /// The term of the node that applied the entry first. The entry was committed in that term at the latest.
    pub(super) committed_by: u64,
    pub(super) state_hash: u64,
    pub(super) first: NodeId,
}

impl StateHashes {
    /// Records an application. The result says whether it is the first. The node is in the term `node_term`;
    /// the entry is from the term `term`.
    pub(super) fn applied(
        &mut self,
        (node, node_term): (NodeId, u64),
        revision: Revision,
        term: u64,
        state_hash: u64,
    ) -> Result<bool, Finding> {
        let Some(record) = self.record(revision) else {
            let committed_by = node_term.max(term);
            self.records.insert(revision, Record { term, committed_by, state_hash, first: node });
            return Ok(true);
        };
        if record.term != term {
            let message = format!(
                "host {} applied entry {} of term {}, but host {} applied one of term {term}",
                record.first.0, revision.0, record.term, node.0
            );
            return Err(Finding::new("state-machine-safety", message)
                .nodes([record.first, node])
                .index(revision.0));
        }
        same_hash(record, node, revision, state_hash).map(|()| false)
    }

    pub(super) fn restored(&self, node: NodeId, revision: Revision, state_hash: u64) -> Result<(), Finding> {
        match self.record(revision) {
            Some(record) => same_hash(record, node, revision, state_hash),
            None => Ok(()),
        }
    }

    pub(super) fn record(&self, revision: Revision) -> Option<Record> {
        self.records.get(&revision).copied()
    }

    /// The newest entry that any node applied in a term before `term`. An entry from an older term may be
    /// committed only by a later leader, and a leader between the two need not have it (Ongaro & Ousterhout,
    /// "In Search of an Understandable Consensus Algorithm", figure 3: "committed in a given term").
    pub(super) fn newest_before(&self, term: u64) -> Option<(Revision, Record)> {
        let mut records = self.records.iter().map(|(revision, record)| (*revision, *record));
        records.rfind(|(_, record)| record.committed_by < term)
    }
}

fn same_hash(record: Record, node: NodeId, revision: Revision, state_hash: u64) -> Result<(), Finding> {
    if record.state_hash == state_hash {
        return Ok(());
    }
    let message = format!(
        "the state after entry {} has the hash {:016x} on host {}, but {state_hash:016x} on host {}",
        revision.0, record.state_hash, record.first.0, node.0
    );
    Err(Finding::new("state-hash", message).nodes([record.first, node]).index(revision.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_states_pass() {
        let mut checker = StateHashes::default();
        assert_eq!(checker.applied((NodeId(1), 1), Revision(3), 1, 77), Ok(true));
        assert_eq!(checker.applied((NodeId(2), 1), Revision(3), 1, 77), Ok(false));
        assert_eq!(checker.restored(NodeId(3), Revision(3), 77), Ok(()));
        assert_eq!(checker.restored(NodeId(3), Revision(9), 5), Ok(()), "no application was seen");
        assert_eq!(checker.newest_before(2).map(|(revision, _)| revision), Some(Revision(3)));
        assert_eq!(checker.newest_before(1), None);
    }

    #[test]
    fn entry_counts_from_the_term_that_committed_it() {
        let mut checker = StateHashes::default();
        assert_eq!(checker.applied((NodeId(1), 9), Revision(3), 7, 77), Ok(true));
        assert_eq!(
            checker.newest_before(8),
            None,
            "the leader of term 9 committed it, so that of term 8 need not have it"
        );
        assert_eq!(checker.newest_before(10).map(|(revision, _)| revision), Some(Revision(3)));
    }

    #[test]
    fn different_state_is_reported() {
        let mut checker = StateHashes::default();
        assert_eq!(checker.applied((NodeId(1), 1), Revision(3), 1, 77), Ok(true));
        assert_eq!(checker.applied((NodeId(2), 1), Revision(3), 1, 78).unwrap_err().property, "state-hash");
        assert_eq!(checker.restored(NodeId(2), Revision(3), 78).unwrap_err().property, "state-hash");
    }

    #[test]
    fn replaced_entry_is_reported() {
        let mut checker = StateHashes::default();
        assert_eq!(checker.applied((NodeId(1), 1), Revision(3), 1, 77), Ok(true));
        let finding = checker.applied((NodeId(1), 2), Revision(3), 2, 77).unwrap_err();
        assert_eq!(finding.property, "state-machine-safety");
    }

    #[test]
    fn messages_name_both_nodes_and_both_values() {
        let mut checker = StateHashes::default();
        assert_eq!(checker.applied((NodeId(1), 1), Revision(3), 1, 0x77), Ok(true));
        let other_state =
            "the state after entry 3 has the hash 0000000000000077 on host 1, but 0000000000000078 on host 2";
        assert_eq!(checker.applied((NodeId(2), 1), Revision(3), 1, 0x78).unwrap_err().message, other_state);
        assert_eq!(checker.restored(NodeId(2), Revision(3), 0x78).unwrap_err().message, other_state);
        let other_entry = "host 1 applied entry 3 of term 1, but host 2 applied one of term 2";
        assert_eq!(checker.applied((NodeId(2), 2), Revision(3), 2, 0x77).unwrap_err().message, other_entry);
    }

    #[test]
    fn first_record_stays_after_a_contradiction() {
        let mut checker = StateHashes::default();
        assert_eq!(checker.applied((NodeId(1), 1), Revision(3), 1, 77), Ok(true));
        assert!(checker.applied((NodeId(2), 2), Revision(3), 2, 78).is_err());
        assert_eq!(checker.applied((NodeId(3), 2), Revision(3), 1, 77), Ok(false));
        assert_eq!(checker.record(Revision(3)).map(|record| record.first), Some(NodeId(1)));
        assert_eq!(checker.record(Revision(2)), None);
    }
}
