//! The cluster's key for secrets, as the replicated state contains it.

use super::Secrets;
use super::sealing::{Nonce, PrivateKey, Sealed, SymmetricKey};
use crate::codec;
use crate::ids::{ClusterId, NodeId};
use crate::key::Key;
use crate::spec::VmName;

const COPY: &[u8] = b"the cluster's key";
const EARLIER: &[u8] = b"the key before";
/// Each key seals only one other key.
const ONCE: Nonce = Nonce { cluster: ClusterId(u64::MAX), term: u64::MAX, number: u64::MAX };

/// The keys for secrets that the cluster has had. Only the newest one seals.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Default)]
pub struct Keyring {
    /// The number of the newest key, from 1. 0 if there is none.
    pub newest: u64,
    /// The newest key, once for each reader.
    pub copies: Vec<KeyCopy>,
    /// The keys before it, the oldest first. Each is sealed with the next one. Empty if it is lost.
    pub earlier: Vec<Sealed>,
    /// The public key of an operator, who can open the keyring in a backup.
    pub recovery: Option<Key>,
}

/// Somebody who can open the keyring: a voter, or [`Reader::RECOVERY`] with the operator's key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Reader {
    pub node: NodeId,
    pub key: Key,
}

impl Reader {
    /// Stands for the operator. No node has this ID.
    pub const RECOVERY: NodeId = NodeId(0);
}

/// A copy of the cluster's key that only one reader can open.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct KeyCopy {
    pub reader: Reader,
    /// The public key of the node that has made the copy. It is needed to open it.
    pub by: Key,
    pub sealed: Sealed,
}

/// A change to the [`Keyring`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyringChange {
    /// The number of the newest key, or of a new one.
    pub key: u64,
    /// Copies for further readers, or of the new key for all of them.
    pub copies: Vec<KeyCopy>,
    /// The key before a new one.
    pub earlier: Option<Sealed>,
}

/// The keys of a [`Keyring`], opened.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OpenKeyring {
    newest: u64,
    /// The oldest first. None for lost ones.
    keys: Vec<Option<SymmetricKey>>,
}

impl Keyring {
    #[must_use]
    pub fn is_readable_by(&self, node: NodeId) -> bool {
        self.copies.iter().any(|copy| copy.reader.node == node)
    }

    /// Whether the key of sealed secrets was lost in a restore.
    pub(crate) fn has_lost(&self, secrets: &Secrets) -> bool {
        let Secrets::Sealed { key, .. } = secrets else { return false };
        (1..).zip(&self.earlier).any(|(number, sealed)| number >= *key && sealed.0.is_empty())
    }

    /// Opens the keyring with the private key of a reader.
    #[must_use]
    pub fn open(&self, node: NodeId, own: &PrivateKey) -> Option<OpenKeyring> {
        let copy = self.copies.iter().find(|copy| copy.reader.node == node)?;
        let newest = own.shared_with(copy.by)?.open(COPY, &copy.sealed)?;
        let mut keys = vec![Some(SymmetricKey(newest.try_into().ok()?))];
        for sealed in self.earlier.iter().rev() {
            let next = keys.last().and_then(Option::as_ref);
            let key = next.and_then(|key| key.open(EARLIER, sealed)?.try_into().ok());
            keys.push(key.map(SymmetricKey));
        }
        keys.reverse();
        Some(OpenKeyring { newest: self.newest, keys })
    }

    /// The change after which all `readers` can open the keyring, and only members can read new secrets.
    #[must_use]
    pub fn next_change(
        &self,
        (node, own): (NodeId, &PrivateKey),
        readers: &[Reader],
        is_member: impl Fn(NodeId) -> bool,
        nonce: Nonce,
    ) -> Option<KeyringChange> {
        let is_trusted = |reader: Reader| match reader.node {
            Reader::RECOVERY => self.recovery == Some(reader.key),
            node => is_member(node),
        };
        let missing: Vec<_> =
            readers.iter().filter(|reader| !self.is_readable_by(reader.node)).copied().collect();
        let can_lead = |reader: &&Reader| reader.node != Reader::RECOVERY;
        let is_lost = !readers.iter().filter(can_lead).any(|reader| self.is_readable_by(reader.node));
        let is_known_to_others = self.copies.iter().any(|copy| !is_trusted(copy.reader));
        if missing.is_empty() && !is_known_to_others {
            return None;
        }
        let opened = self.open(node, own);
        let newest = opened.as_ref().and_then(|opened| opened.keys.last()?.as_ref());
        if is_lost || newest.is_some() && is_known_to_others {
            let key = own.derive(nonce);
            let earlier = newest.map(|newest| key.seal(ONCE, EARLIER, &newest.0));
            let copies = copies(&key, own, readers, nonce);
            return (!copies.is_empty()).then_some(KeyringChange { key: self.newest + 1, copies, earlier });
        }
        let copies = copies(newest?, own, &missing, nonce);
        (!copies.is_empty()).then_some(KeyringChange { key: self.newest, copies, earlier: None })
    }

    /// Gives a further reader a copy, with the private key of the operator.
    pub(crate) fn share_with(&mut self, reader: Reader, operator: &PrivateKey, nonce: Nonce) {
        let opened = self.open(Reader::RECOVERY, operator);
        let newest = opened.as_ref().and_then(|opened| opened.keys.last()?.as_ref());
        if let Some(newest) = newest.filter(|_| !self.is_readable_by(reader.node)) {
            self.copies.extend(copies(newest, operator, &[reader], nonce));
        }
    }

    /// Applies a change. It has no effect if it was made for an older keyring.
    pub(crate) fn apply(&mut self, change: &KeyringChange) {
        if change.key == self.newest + 1 {
            if self.newest > 0 {
                self.earlier.push(change.earlier.clone().unwrap_or_default());
            }
            (self.newest, self.copies) = (change.key, change.copies.clone());
        } else if change.key == self.newest {
            let new = change.copies.iter().filter(|copy| !self.is_readable_by(copy.reader.node));
            let new: Vec<_> = new.cloned().collect();
            self.copies.extend(new);
        }
    }
}

fn copies(key: &SymmetricKey, own: &PrivateKey, readers: &[Reader], nonce: Nonce) -> Vec<KeyCopy> {
    let by = own.public();
    let copy = |reader: &Reader| {
        let sealed = own.shared_with(reader.key)?.seal(nonce, COPY, &key.0);
        Some(KeyCopy { reader: *reader, by, sealed })
    };
    readers.iter().filter_map(copy).collect()
}

impl OpenKeyring {
    /// Seals the secrets of a VM.
    #[must_use]
    pub fn seal(&self, vm: &VmName, secrets: &Secrets, nonce: Nonce) -> Option<Secrets> {
        let Secrets::Open(open) = secrets else { return None };
        let key = self.keys.last()?.as_ref()?;
        let sealed = key.seal(nonce, vm.as_str().as_bytes(), &codec::encode_secrets(open));
        Some(Secrets::Sealed { names: open.keys().cloned().collect(), key: self.newest, sealed })
    }

    /// Opens the secrets of a VM. None if their key is lost, or if they were sealed for another VM.
    #[must_use]
    pub fn unseal(&self, vm: &VmName, secrets: &Secrets) -> Option<Secrets> {
        let Secrets::Sealed { key, sealed, .. } = secrets else { return Some(secrets.clone()) };
        let key = self.keys.get(usize::try_from(key.checked_sub(1)?).ok()?)?.as_ref()?;
        codec::decode_secrets(&key.open(vm.as_str().as_bytes(), sealed)?).ok().map(Secrets::Open)
    }
}
