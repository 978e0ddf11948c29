//! Secrets of VMs: passwords and keys that only the VM's host may read.
//!
//! The replicated state contains secrets only *sealed*, which means encrypted with the cluster's key
//! for secrets. That key is itself in the state, in a [`Keyring`]: one copy for each voter, which only
//! that voter can open with its private key. So a store or a backup alone reveals nothing, and no key
//! has to be sent or saved in another way.
//!
//! 1. A client sends a VM's secrets to the leader.
//! 2. The leader seals them before it proposes the command.
//! 3. When a host gets the VM, the leader opens them and sends them with the assignment.

mod keyring;
mod sealing;

use std::collections::BTreeMap;
use std::fmt;
use std::hash::{Hash, Hasher};

use bytes::Bytes;

pub use keyring::{KeyCopy, Keyring, KeyringChange, OpenKeyring, Reader};
pub(crate) use sealing::is_usable;
pub use sealing::{Nonce, PrivateKey, Sealed};

/// The value of a secret. It is never printed.
#[derive(Clone, PartialEq, Eq, Default)]
pub struct Secret(pub Bytes);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(secret)")
    }
}

impl From<Vec<u8>> for Secret {
    fn from(value: Vec<u8>) -> Self {
        Self(value.into())
    }
}

/// The secrets of a VM, by name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Secrets {
    /// As clients send them, and as the VM's host gets them.
    Open(BTreeMap<String, Secret>),
    /// As the cluster stores them.
    Sealed {
        names: Vec<String>,
        /// The number of the cluster's key that opens them.
        key: u64,
        /// Empty in answers to clients.
        sealed: Sealed,
    },
}

impl Default for Secrets {
    fn default() -> Self {
        Self::Open(BTreeMap::new())
    }
}

/// Only the names count. So the request of a client has the same hash as the command with the sealed
/// secrets. Specs without secrets have the hash that older versions compute.
impl Hash for Secrets {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.names().for_each(|name| name.hash(hasher));
    }
}

impl Secrets {
    /// The largest number of secrets of a VM.
    pub const LEN_MAX: usize = 64;
    /// The longest name, in bytes. QEMU limits it.
    pub const NAME_LEN_MAX: usize = 28;
    /// The largest total size of all values, in bytes.
    pub const VALUES_LEN_MAX: usize = 64 << 10;

    /// The name of the secret from which a VM's SSH keys follow. Updates keep its first value.
    pub const IDENTITY: &'static str = "blixard-identity";

    /// The same secrets, with the `current` values for [`Secrets::IDENTITY`] and for empty ones.
    pub(crate) fn keeping(&self, current: &Self) -> Self {
        let (Self::Open(new), Self::Open(current)) = (self, current) else { return self.clone() };
        let value = |(name, new): (&String, &Secret)| {
            let kept = current.get(name).filter(|_| new.0.is_empty() || name == Self::IDENTITY);
            (name.clone(), kept.unwrap_or(new).clone())
        };
        Self::Open(new.iter().map(value).collect())
    }

    /// The names of the open secrets without a value. An update keeps their current ones.
    pub(crate) fn kept(&self) -> impl Iterator<Item = &str> {
        self.names().filter(|name| self.get(name).is_some_and(|value| value.0.is_empty()))
    }

    /// The value of an open secret.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&Secret> {
        if let Self::Open(open) = self { open.get(name) } else { None }
    }

    pub fn names(&self) -> impl Iterator<Item = &str> {
        let (open, sealed) = match self {
            Self::Open(secrets) => (Some(secrets.keys()), None),
            Self::Sealed { names, .. } => (None, Some(names)),
        };
        open.into_iter().flatten().chain(sealed.into_iter().flatten()).map(String::as_str)
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.names().next().is_none()
    }

    /// The names alone, for answers to clients.
    #[must_use]
    pub fn hidden(&self) -> Self {
        if self.is_empty() {
            return Self::default();
        }
        let names = self.names().map(String::from).collect();
        Self::Sealed { names, key: 0, sealed: Sealed::default() }
    }

    /// Checks the limits.
    ///
    /// # Errors
    /// A sentence with the value and its limit.
    pub fn validate(&self) -> Result<(), String> {
        let count = self.names().count();
        if count > Self::LEN_MAX {
            return Err(format!("{count} secrets: at most {}", Self::LEN_MAX));
        }
        let is_valid = |name: &str| {
            let is_allowed = |c: u8| c.is_ascii_alphanumeric() || b"-_.".contains(&c);
            (1..=Self::NAME_LEN_MAX).contains(&name.len())
                && !name.starts_with('.')
                && name.bytes().all(is_allowed)
        };
        if let Some(name) = self.names().find(|name| !is_valid(name)) {
            return Err(format!(
                "{name:?} is not the name of a secret: use 1 to {} letters, digits, '-', '_' and '.', and no '.' at the \
                 beginning",
                Self::NAME_LEN_MAX
            ));
        }
        // Sealed secrets contain their names too.
        let names_len =
            if let Self::Sealed { .. } = self { Self::LEN_MAX * (Self::NAME_LEN_MAX + 16) } else { 0 };
        let (len, max) = (self.values_len(), Self::VALUES_LEN_MAX);
        if len > max + names_len {
            return Err(format!("the secrets have {len} bytes: at most {max}"));
        }
        Ok(())
    }

    /// The size of the secrets as the cluster's limit counts them, in bytes.
    pub(crate) fn size(&self) -> usize {
        self.names().map(str::len).sum::<usize>() + self.values_len()
    }

    fn values_len(&self) -> usize {
        match self {
            Self::Open(secrets) => secrets.values().map(|secret| secret.0.len()).sum(),
            Self::Sealed { sealed, .. } => sealed.content_len(),
        }
    }
}

#[cfg(test)]
mod tests;
