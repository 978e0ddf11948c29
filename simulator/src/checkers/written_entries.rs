//! The entries that nodes have written, and that the checkers have not applied yet.
//!
//! A node can apply an entry and compact its log in one turn. Checkers look after the turn, so they would
//! never see that entry.

use std::collections::BTreeMap;

use blixard_node::ids::Revision;
use blixard_node::stored::LogEntry;
use bytes::Bytes;

use super::NodeView;

/// The content of entries, by index and term.
#[derive(Debug, Default)]
pub(super) struct WrittenEntries(BTreeMap<(u64, u64), Bytes>);

impl WrittenEntries {
    /// Adds the entries of a write, and forgets all entries up to `applied`.
    pub(super) fn add(&mut self, entries: &[LogEntry], applied: Revision) {
        self.0.extend(entries.iter().map(|entry| ((entry.index, entry.term), entry.data.clone())));
        self.0 = self.0.split_off(&(applied.0 + 1, 0));
    }

    /// The content of an entry that `node` has in its log, or had there in this turn.
    pub(super) fn content<'a>(&'a self, node: &'a impl NodeView, index: u64, term: u64) -> Option<&'a [u8]> {
        node.log_data(index).or_else(|| self.0.get(&(index, term)).map(|data| &data[..]))
    }
}
