//! Encryption: XChaCha20-Poly1305, and X25519 for keys that two nodes share.

use std::fmt;

use chacha20poly1305::aead::{Aead as _, Payload};
use chacha20poly1305::{KeyInit as _, XChaCha20Poly1305};
use curve25519_dalek::EdwardsPoint;
use curve25519_dalek::edwards::CompressedEdwardsY;

use crate::ids::ClusterId;
use crate::key::Key;

/// Bytes that only the owner of a key can read: a nonce, and the encrypted content.
#[derive(Clone, PartialEq, Eq, Hash, Default)]
pub struct Sealed(pub Vec<u8>);

impl fmt::Debug for Sealed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "(sealed, {} bytes)", self.0.len())
    }
}

/// Never used twice with one key. Two contents with the same nonce would reveal each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Nonce {
    /// Clusters that were restored from the same state share their key and their terms.
    pub cluster: ClusterId,
    /// The term of the leader that seals.
    pub term: u64,
    /// A number that is unique within the term.
    pub number: u64,
}

impl Nonce {
    fn bytes(self) -> [u8; Sealed::NONCE_LEN] {
        let parts = [self.cluster.0, self.term, self.number].map(u64::to_le_bytes);
        std::array::from_fn(|at| parts.as_flattened()[at])
    }
}

impl Sealed {
    const NONCE_LEN: usize = 24;
    const TAG_LEN: usize = 16;

    /// The length of the content.
    pub(crate) fn content_len(&self) -> usize {
        self.0.len().saturating_sub(Self::NONCE_LEN + Self::TAG_LEN)
    }
}

/// A key that encrypts and decrypts.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct SymmetricKey(pub(super) [u8; 32]);

impl fmt::Debug for SymmetricKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(secret key)")
    }
}

impl SymmetricKey {
    /// Encrypts `content`. It can be opened only for the same `purpose`.
    pub(crate) fn seal(&self, nonce: Nonce, purpose: &[u8], content: &[u8]) -> Sealed {
        let (nonce, payload) = (nonce.bytes(), Payload { msg: content, aad: purpose });
        let cipher = XChaCha20Poly1305::new(&self.0.into());
        // It fails only for contents of 256 GiB and more.
        let encrypted = cipher.encrypt(&nonce.into(), payload).unwrap_or_default();
        Sealed([&nonce[..], &encrypted].concat())
    }

    /// The content, if this key has sealed it for the same `purpose`.
    pub(crate) fn open(&self, purpose: &[u8], sealed: &Sealed) -> Option<Vec<u8>> {
        let (nonce, encrypted) = sealed.0.split_first_chunk::<{ Sealed::NONCE_LEN }>()?;
        let payload = Payload { msg: encrypted, aad: purpose };
        XChaCha20Poly1305::new(&self.0.into()).decrypt(&(*nonce).into(), payload).ok()
    }
}

/// The private half of a node's [`Key`], in the form that X25519 uses.
#[derive(Clone, PartialEq, Eq, Default)]
pub struct PrivateKey(pub [u8; 32]);

impl fmt::Debug for PrivateKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(private key)")
    }
}

/// Whether secrets can be sealed for the owner of `key`. Some points of the curve are no keys.
pub(crate) fn is_usable(key: Key) -> bool {
    PrivateKey::default().shared_with(key).is_some()
}

impl PrivateKey {
    /// The public key, as the cluster records it.
    #[must_use]
    pub fn public(&self) -> Key {
        Key(EdwardsPoint::mul_base_clamped(self.0).compress().0)
    }

    /// The key that only the owners of both keys know. None if `other` is no key.
    pub(super) fn shared_with(&self, other: Key) -> Option<SymmetricKey> {
        let point = CompressedEdwardsY(other.0).decompress()?;
        let shared = point.to_montgomery().mul_clamped(self.0).0;
        // Points of small order are no keys: anybody knows what they give.
        (shared != [0; 32]).then_some(SymmetricKey(shared))
    }

    /// A new key that only this node can know. It depends on the nonce alone.
    pub(super) fn derive(&self, nonce: Nonce) -> SymmetricKey {
        let mut key = [0; 32];
        let sealed = SymmetricKey(self.0).seal(nonce, b"a key for secrets", &key);
        key.copy_from_slice(&sealed.0[Sealed::NONCE_LEN..][..32]);
        SymmetricKey(key)
    }
}
