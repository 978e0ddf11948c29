//! The member directory: how nodes find each other.

use std::collections::{BTreeMap, BTreeSet};

use crate::ids::{Incarnation, NodeId};
use crate::key::Key;

/// A node and its data directory.
///
/// Operators choose node IDs, so two nodes may claim the same one. The incarnation distinguishes
/// them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Peer {
    pub node: NodeId,
    pub incarnation: Incarnation,
}

/// An entry of the member directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    pub node: NodeId,
    /// `HOST:PORT`.
    pub address: String,
    /// The incarnation that joined. Unknown if the entry comes from the configuration, from
    /// discovery, or from a node below
    /// [`Level::MEMBER_INCARNATIONS`](crate::level::Level::MEMBER_INCARNATIONS).
    pub incarnation: Option<Incarnation>,
    /// The node's key, under the same conditions.
    pub key: Option<Key>,
}

impl Member {
    /// A member with an unknown incarnation.
    pub fn at(node: NodeId, address: impl Into<String>) -> Self {
        Self { node, address: address.into(), incarnation: None, key: None }
    }

    /// Updates the entry from another directory's entry for the same node ID. A member never
    /// changes its incarnation or its key, so an entry with others belongs to another node.
    fn update(&mut self, newer: Self) {
        if differs(self.incarnation, newer.incarnation) || differs(self.key, newer.key) {
            return;
        }
        self.address = newer.address;
        self.incarnation = self.incarnation.or(newer.incarnation);
        self.key = self.key.or(newer.key);
    }
}

/// Whether both are known and differ.
fn differs<T: PartialEq>(known: Option<T>, newer: Option<T>) -> bool {
    matches!((known, newer), (Some(known), Some(newer)) if known != newer)
}

/// Adds and updates entries of `known`. Removes none.
pub(crate) fn merge(known: &mut Vec<Member>, newer: Vec<Member>) {
    for newer in newer {
        match known.iter_mut().find(|member| member.node == newer.node) {
            Some(member) => member.update(newer),
            None => known.push(newer),
        }
    }
}

/// Appends the entries whose address `queue` does not have for that node, as long as there is room.
pub(crate) fn append_new_addresses<'a>(queue: &mut Vec<Member>, entries: impl Iterator<Item = &'a Member>) {
    let mut queued: BTreeSet<_> = queue.iter().map(|member| (member.node, member.address.as_str())).collect();
    let new = entries.filter(|member| queued.insert((member.node, &member.address)));
    let new: Vec<_> = new.take(MEMBERS_MAX.saturating_sub(queue.len())).cloned().collect();
    queue.extend(new);
}

/// Adds the members that another one has named. Existing entries stay as they are, because a faulty
/// member could name wrong addresses for all voters. Entries that no leader has named yet are
/// `unconfirmed`, and any member may correct them.
pub(crate) fn merge_named_by(
    sender: Peer,
    known: &mut Vec<Member>,
    unconfirmed: &BTreeSet<NodeId>,
    named: Vec<Member>,
) {
    let places: BTreeMap<_, usize> = known.iter().map(|member| member.node).zip(0..).collect();
    for mut named in named {
        named.incarnation =
            named.incarnation.filter(|_| named.node == sender.node).map(|_| sender.incarnation);
        match places.get(&named.node) {
            None if known.len() < MEMBERS_MAX => known.push(named),
            Some(place) if unconfirmed.contains(&named.node) => {
                let entry = &mut known[*place];
                *entry = Member { incarnation: named.incarnation.or(entry.incarnation), ..named };
            }
            _ => {}
        }
    }
}

/// The longest address, in bytes: a DNS name with its port is shorter.
pub const ADDRESS_LEN_MAX: usize = 300;
/// The largest number of members in a message.
pub(crate) const MEMBERS_MAX: usize = 10_000;

/// Checks the address of a member.
///
/// # Errors
/// A sentence with the value and its limit.
pub(crate) fn validate_address(address: &str) -> Result<(), String> {
    if address.len() > ADDRESS_LEN_MAX {
        return Err(format!("the address has {} bytes: at most {ADDRESS_LEN_MAX} are stored", address.len()));
    }
    if !address.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(format!("address {address:?} contains characters that no address has"));
    }
    Ok(())
}

/// Checks a member directory from another node.
///
/// # Errors
/// A sentence with the value and its limit.
pub(crate) fn validate_directory(members: &[Member]) -> Result<(), String> {
    if members.len() > MEMBERS_MAX {
        return Err(format!("{} members: at most {MEMBERS_MAX}", members.len()));
    }
    let ids: BTreeSet<_> = members.iter().map(|member| member.node).collect();
    if ids.len() < members.len() || ids.contains(&NodeId(0)) {
        return Err("the member directory has a node twice, or node 0".into());
    }
    members.iter().try_for_each(|member| validate_address(&member.address))
}
