//! Private keys of nodes and people. A node has its key in a file of its data directory.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, lchown};
use std::path::Path;

use blixard_node::key::Key;
use blixard_node::secrets::PrivateKey;
use ring::digest::{SHA512, digest};
use ring::rand::{SecureRandom as _, SystemRandom};
use ring::signature::{ED25519, Ed25519KeyPair, KeyPair as _, UnparsedPublicKey};

const FILE: &str = "node.key";

/// The first bytes of a private key as PKCS #8, before the secret.
const PKCS8_PREFIX: [u8; 16] =
    [0x30, 0x2e, 0x02, 0x01, 0x00, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x04, 0x22, 0x04, 0x20];

/// The secret of a key pair.
pub type Secret = [u8; 32];

/// An Ed25519 key pair. Its public half is the [`Key`] of its owner.
pub struct KeyPair {
    /// The private key as PKCS #8.
    document: Vec<u8>,
    pair: Ed25519KeyPair,
}

impl std::fmt::Debug for KeyPair {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("KeyPair").field(&self.public()).finish()
    }
}

impl KeyPair {
    /// Reads the key in a data directory. Creates it if there is none.
    ///
    /// # Errors
    /// When the file cannot be read or written, or contains no key.
    pub fn open(data_dir: &Path) -> io::Result<Self> {
        Self::in_file(&data_dir.join(FILE))
    }

    /// Like [`Self::open`], for root who prepares the data directory of the daemon's user.
    ///
    /// # Errors
    /// Also when the file cannot be given to the owner of the directory.
    pub fn open_for_owner(data_dir: &Path) -> io::Result<Self> {
        let (key, owner) = (Self::open(data_dir)?, fs::metadata(data_dir)?);
        lchown(data_dir.join(FILE), Some(owner.uid()), None).map(|()| key)
    }

    /// Reads the key in a file. Creates both if there is no file.
    ///
    /// # Errors
    /// When the file cannot be read or written, or contains no key.
    pub fn in_file(path: &Path) -> io::Result<Self> {
        let key = match fs::read(path) {
            Ok(document) => Self::read(document),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                let key = Self::generate()?;
                write(path, &key.document).map(|()| key)
            }
            Err(error) => Err(error),
        };
        key.map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", path.display())))
    }

    /// A new key.
    ///
    /// # Errors
    /// When the system has no random numbers.
    pub fn generate() -> io::Result<Self> {
        let document = Ed25519KeyPair::generate_pkcs8(&SystemRandom::new());
        let document = document.map_err(|_| io::Error::other("the system has no random numbers"))?;
        Self::read(document.as_ref().to_vec())
    }

    /// A new secret, for [`KeyPair::from_secret`].
    ///
    /// # Errors
    /// When the system has no random numbers.
    pub fn new_secret() -> io::Result<Secret> {
        let mut secret = Secret::default();
        let filled = SystemRandom::new().fill(&mut secret);
        filled.map_err(|_| io::Error::other("the system has no random numbers")).map(|()| secret)
    }

    /// The key pair with this secret.
    ///
    /// # Errors
    /// Never, because every secret has a key pair.
    pub fn from_secret(secret: &Secret) -> io::Result<Self> {
        Self::read([&PKCS8_PREFIX[..], secret].concat())
    }

    fn read(document: Vec<u8>) -> io::Result<Self> {
        let pair = Ed25519KeyPair::from_pkcs8_maybe_unchecked(&document);
        let pair = pair.map_err(|error| {
            io::Error::new(io::ErrorKind::InvalidData, format!("not a private key: {error}"))
        })?;
        Ok(Self { document, pair })
    }

    /// The key by which others recognise its owner.
    #[must_use]
    pub fn public(&self) -> Key {
        let mut key = [0; 32];
        key.copy_from_slice(self.pair.public_key().as_ref());
        Key(key)
    }

    /// The private key, with which the node opens secrets.
    #[must_use]
    pub fn private_key(&self) -> PrivateKey {
        let secret = &self.document[PKCS8_PREFIX.len()..][..size_of::<Secret>()];
        let mut key = PrivateKey::default();
        // Ed25519 makes its private key in the same way.
        key.0.copy_from_slice(&digest(&SHA512, secret).as_ref()[..32]);
        key
    }

    pub(super) fn document(&self) -> &[u8] {
        &self.document
    }

    /// Signs a text.
    #[must_use]
    pub fn sign(&self, text: &[u8]) -> [u8; 64] {
        let mut signature = [0; 64];
        signature.copy_from_slice(self.pair.sign(text).as_ref());
        signature
    }
}

/// Whether the owner of `key` has signed a text.
#[must_use]
pub fn has_signed(key: Key, text: &[u8], signature: &[u8]) -> bool {
    UnparsedPublicKey::new(&ED25519, key.0).verify(text, signature).is_ok()
}

/// Writes a file that only this user can read. After a crash, it exists completely or not at all.
pub(super) fn write(path: &Path, content: &[u8]) -> io::Result<()> {
    let unfinished = path.with_extension("new");
    let options = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).clone();
    let mut file = options.open(&unfinished)?;
    file.write_all(content)?;
    file.sync_all()?;
    fs::rename(&unfinished, path)?;
    path.parent().map_or(Ok(()), |folder| File::open(folder)?.sync_all())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_is_created_once_and_only_its_owner_can_read_it() {
        let folder = tempfile::tempdir().unwrap();
        let first = KeyPair::open(folder.path()).unwrap();
        assert_eq!(KeyPair::open(folder.path()).unwrap().public(), first.public());
        let path = folder.path().join(FILE);
        assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, 0o600);
        assert_ne!(KeyPair::generate().unwrap().public(), first.public());
        fs::write(&path, "garbage").unwrap();
        let error = KeyPair::open(folder.path()).unwrap_err().to_string();
        assert!(error.contains("node.key: not a private key"), "{error}");
    }

    #[test]
    fn secret_always_gives_the_same_key() {
        let secret = KeyPair::new_secret().unwrap();
        assert_ne!(secret, KeyPair::new_secret().unwrap());
        let [first, second] = [(); 2].map(|()| KeyPair::from_secret(&secret).unwrap().public());
        assert_eq!(first, second);
    }

    #[test]
    fn private_key_for_secrets_belongs_to_the_public_key() {
        let generated = KeyPair::generate().unwrap();
        let from_secret = KeyPair::from_secret(&KeyPair::new_secret().unwrap()).unwrap();
        for pair in [generated, from_secret] {
            assert_eq!(pair.private_key().public(), pair.public());
        }
    }

    #[test]
    fn signature_is_valid_for_one_key_and_one_text() {
        let [signer, other] = [(); 2].map(|()| KeyPair::generate().unwrap());
        let signature = signer.sign(b"text");
        assert!(has_signed(signer.public(), b"text", &signature));
        assert!(!has_signed(signer.public(), b"other", &signature));
        assert!(!has_signed(other.public(), b"text", &signature));
    }
}
