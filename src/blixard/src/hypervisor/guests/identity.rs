//! The SSH keys of a VM: its host key, and the authority whose user certificates it accepts.
//!
//! Both follow from the secret [`Secrets::IDENTITY`], which the guest never gets.

use std::time::{Duration, SystemTime};

use blixard_node::secrets::Secrets;
use ring::hmac;
use ring::rand::{SystemRandom, generate};
use ssh_key::certificate::{Builder, CertType};
use ssh_key::private::Ed25519Keypair;
use ssh_key::{PrivateKey, PublicKey};

/// How long a certificate lets its owner log in. Sessions last longer.
const VALID_FOR: Duration = Duration::from_secs(300);

const SECRET_LEN_MIN: usize = 32;

#[derive(Debug)]
pub struct Identity(hmac::Key);

impl Identity {
    pub fn of(secrets: &Secrets) -> Result<Self, String> {
        let name = Secrets::IDENTITY;
        let secret =
            secrets.get(name).filter(|secret| secret.0.len() >= SECRET_LEN_MIN).ok_or_else(|| {
                format!(
                    "cloud_init needs the secret {name:?} with 32 random bytes: \"blixard apply\" adds it"
                )
            })?;
        Ok(Self(hmac::Key::new(hmac::HMAC_SHA256, &secret.0)))
    }

    fn derive(&self, purpose: &str) -> [u8; 32] {
        let tag = hmac::sign(&self.0, purpose.as_bytes());
        std::array::from_fn(|at| tag.as_ref()[at])
    }

    #[must_use]
    pub fn host_key(&self) -> PrivateKey {
        Ed25519Keypair::from_seed(&self.derive("SSH host key")).into()
    }

    #[must_use]
    pub fn authority(&self) -> PrivateKey {
        Ed25519Keypair::from_seed(&self.derive("SSH user authority")).into()
    }

    /// A certificate with which `key` logs in as `user`. The guest logs the name of the `caller`.
    pub fn certify(&self, key: &PublicKey, user: &str, caller: &str) -> ssh_key::Result<String> {
        let end = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default() + VALID_FOR;
        // Without a beginning, because the clock of a guest stands still while it is paused or frozen.
        let mut builder = Builder::new(random()?, key.key_data().clone(), 0, end.as_secs())?;
        builder.cert_type(CertType::User)?.key_id(caller)?.valid_principal(user)?;
        for right in ["agent-forwarding", "port-forwarding", "pty", "user-rc", "X11-forwarding"] {
            builder.extension(format!("permit-{right}"), "")?;
        }
        builder.sign(&self.authority())?.to_openssh()
    }
}

/// A new key for one login.
pub fn new_key() -> ssh_key::Result<PrivateKey> {
    Ok(Ed25519Keypair::from_seed(&random()?).into())
}

fn random() -> ssh_key::Result<[u8; 32]> {
    Ok(generate(&SystemRandom::new()).map_err(|_| ssh_key::Error::Crypto)?.expose())
}
