//! Keys: how nodes recognise each other.
//!
//! Each node has a private key, and proves it with every connection. A host announces its public key
//! with a label, as it does with its feature level. The cluster records it, and then accepts no other
//! key of this host.
//!
//! Below [`Level::KEYS`](crate::level::Level::KEYS), some hosts may have no key, and others may go back to a version without
//! keys. Therefore recorded keys count only from this level on.

use std::fmt;
use std::str::FromStr;

use crate::command::HostSpec;
use crate::spec::Labels;

/// The public key of a node, for Ed25519.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Key(pub [u8; 32]);

impl Key {
    /// The label with which a host announces its key.
    pub const LABEL: &'static str = "blixard.key";

    /// The key that `labels` announce.
    #[must_use]
    pub fn announced(labels: &Labels) -> Option<Self> {
        labels.get(Self::LABEL)?.parse().ok()
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl FromStr for Key {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        const WRONG: &str = "a key has 64 hexadecimal digits";
        let text: &[u8; 64] = text.as_bytes().try_into().map_err(|_| WRONG)?;
        // Without branches, because the sender's key is read for each message.
        let digits = text.map(|c| (c & 0xf) + 9 * (c >> 6));
        let is_valid = text.iter().fold(true, |all, c| all & c.is_ascii_hexdigit());
        is_valid
            .then(|| Self(std::array::from_fn(|at| digits[2 * at] << 4 | digits[2 * at + 1])))
            .ok_or(WRONG)
    }
}

/// The refusal of a new node without an invite. Members recognize it by this text, so it must not change.
pub(crate) const NO_INVITE: &str = "a new node needs an invite: run \"blixard cluster invite\" on a member, and start \
                                    this node with the command that it prints";

/// The proofs that the sender of a message has given to the transport.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct Credentials {
    /// The key of its connection. None for versions without keys.
    pub key: Option<Key>,
    /// The node that has invited it, if it has shown a valid invite for its node ID.
    pub invited_by: Option<Key>,
}

impl HostSpec {
    /// The key that the host announces.
    #[must_use]
    pub fn key(&self) -> Option<Key> {
        Key::announced(&self.labels)
    }

    /// The same host with this key.
    #[must_use]
    pub fn with_key(mut self, key: Option<Key>) -> Self {
        match key {
            Some(key) => drop(self.labels.insert(Key::LABEL.into(), key.to_string())),
            None => drop(self.labels.remove(Key::LABEL)),
        }
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_is_announced_with_a_label() {
        let key = Key(std::array::from_fn(|at| at as u8 * 7));
        let spec = HostSpec::default().with_key(Some(key));
        assert_eq!(spec.key(), Some(key));
        assert_eq!(spec.with_key(None), HostSpec::default());
        for text in ["", "00", &"0".repeat(63), &"0".repeat(65), &"x".repeat(64), &"é".repeat(32)] {
            assert!(text.parse::<Key>().is_err(), "{text}");
        }
    }
}
