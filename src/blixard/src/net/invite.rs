//! Invites: texts with which new hosts join a cluster.
//!
//! A member signs the ID of the new host. The cluster never uses an ID twice, so an invite admits one
//! host. It also has the member's address and key, so the new host finds the right cluster.

use std::fmt;
use std::str::FromStr;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use blixard_node::ids::{ClusterId, NodeId};
use blixard_node::key::Key;
use blixard_node::member::Member;

use super::KeyPair;
use super::key_pair::has_signed;

const PREFIX: &str = "blx1-";

/// How long an invite is valid.
const VALID_FOR: Duration = Duration::from_secs(3_600);

/// The longest address in an invite, in bytes.
pub(super) const ADDRESS_LEN_MAX: usize = 256;

/// An invite for one host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Invite {
    pub cluster: ClusterId,
    /// The ID of the new host.
    pub node: NodeId,
    /// The member that has signed the invite. Its address and key are known.
    pub by: Member,
    key: Key,
    /// The end of its validity, in seconds since 1970.
    expires: u64,
    signature: [u8; 64],
}

/// Why a text is no invite.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("this is not a complete invite: copy the whole text that starts with {PREFIX}")]
pub struct NoInvite;

impl Invite {
    /// Invites `node` to a cluster, through the member `by` with this key.
    #[must_use]
    pub fn new(cluster: ClusterId, node: NodeId, by: &Member, key: &KeyPair, now: SystemTime) -> Self {
        let by = Member { key: Some(key.public()), ..by.clone() };
        let expires = secs(now) + VALID_FOR.as_secs();
        let mut invite = Self { cluster, node, by, key: key.public(), expires, signature: [0; 64] };
        invite.signature = key.sign(&invite.signed_text());
        invite
    }

    /// The member that has signed the invite, with its key. An address in `peers` replaces that in the invite.
    #[must_use]
    pub fn inviter(&self, peers: &[Member]) -> Member {
        let named = peers.iter().rfind(|peer| peer.node == self.by.node).unwrap_or(&self.by);
        Member { address: named.address.clone(), ..self.by.clone() }
    }

    /// The key of the member that has invited `node` to this cluster, if the invite is valid.
    #[must_use]
    pub fn invited_by(&self, cluster: ClusterId, node: NodeId, now: SystemTime) -> Option<Key> {
        let is_valid = self.node == node && !self.has_expired(now) && self.is_for(cluster);
        is_valid.then_some(self.key)
    }

    /// Whether the invite is for this cluster, valid or not.
    #[must_use]
    pub fn is_for(&self, cluster: ClusterId) -> bool {
        self.cluster == cluster && has_signed(self.key, &self.signed_text(), &self.signature)
    }

    #[must_use]
    pub fn has_expired(&self, now: SystemTime) -> bool {
        secs(now) >= self.expires
    }

    fn signed_text(&self) -> Vec<u8> {
        let mut text = b"blixard invite".to_vec();
        self.put_fields(&mut text);
        text
    }

    fn put_fields(&self, out: &mut Vec<u8>) {
        for number in [self.cluster.0, self.node.0, self.by.node.0, self.expires] {
            out.extend(number.to_le_bytes());
        }
        out.extend(self.key.0);
        out.extend(self.by.address.as_bytes());
    }
}

fn secs(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}

impl fmt::Display for Invite {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut bytes = self.signature.to_vec();
        self.put_fields(&mut bytes);
        write!(f, "{PREFIX}{}", BASE64_URL_SAFE_NO_PAD.encode(bytes))
    }
}

impl FromStr for Invite {
    type Err = NoInvite;

    fn from_str(text: &str) -> Result<Self, NoInvite> {
        let bytes = text.trim().strip_prefix(PREFIX).ok_or(NoInvite)?;
        let bytes = BASE64_URL_SAFE_NO_PAD.decode(bytes).map_err(|_| NoInvite)?;
        let (signature, rest) = bytes.split_first_chunk().ok_or(NoInvite)?;
        let (cluster, rest) = rest.split_first_chunk().ok_or(NoInvite)?;
        let (node, rest) = rest.split_first_chunk().ok_or(NoInvite)?;
        let (by, rest) = rest.split_first_chunk().ok_or(NoInvite)?;
        let (expires, rest) = rest.split_first_chunk().ok_or(NoInvite)?;
        let (key, address) = rest.split_first_chunk().ok_or(NoInvite)?;
        let address = std::str::from_utf8(address).map_err(|_| NoInvite)?;
        if address.is_empty() || address.len() > ADDRESS_LEN_MAX {
            return Err(NoInvite);
        }
        let [node, by] = [node, by].map(|number| NodeId(u64::from_le_bytes(*number)));
        let (cluster, key) = (ClusterId(u64::from_le_bytes(*cluster)), Key(*key));
        let by = Member { key: Some(key), ..Member::at(by, address) };
        Ok(Self { cluster, node, by, key, expires: u64::from_le_bytes(*expires), signature: *signature })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLUSTER: ClusterId = ClusterId(7);
    const NEW: NodeId = NodeId(4);

    fn invite(now: SystemTime) -> (Invite, KeyPair) {
        let key = KeyPair::generate().unwrap();
        (Invite::new(CLUSTER, NEW, &Member::at(NodeId(1), "10.0.0.1:7001"), &key, now), key)
    }

    #[test]
    fn invite_is_valid_for_one_cluster_and_one_host_for_an_hour() {
        let now = SystemTime::now();
        let (invite, key) = invite(now);
        let sent: Invite = invite.to_string().parse().unwrap();
        assert_eq!(sent, invite);
        assert_eq!((sent.by.address.as_str(), sent.by.key), ("10.0.0.1:7001", Some(key.public())));
        for (cluster, node, minutes, is_valid) in [
            (CLUSTER, NEW, 59, true),
            (CLUSTER, NEW, 60, false),
            (CLUSTER, NodeId(5), 0, false),
            (ClusterId(8), NEW, 0, false),
        ] {
            let by = sent.invited_by(cluster, node, now + Duration::from_secs(60 * minutes));
            assert_eq!(by, is_valid.then_some(key.public()), "{cluster} {node} {minutes}");
        }
    }

    #[test]
    fn changed_invite_is_not_valid() {
        let now = SystemTime::now();
        let text = invite(now).0.to_string();
        for at in 0..text.len() {
            let mut changed = text.clone().into_bytes();
            changed[at] = if changed[at] == b'A' { b'B' } else { b'A' };
            let changed = String::from_utf8(changed).unwrap().parse::<Invite>();
            let by = changed.ok().and_then(|changed| changed.invited_by(CLUSTER, changed.node, now));
            assert_eq!(by, None, "character {at}");
        }
        for cut in [0, 4, 20, 100, 140] {
            assert_eq!(text[..cut].parse::<Invite>(), Err(NoInvite), "{cut}");
        }
    }
}
