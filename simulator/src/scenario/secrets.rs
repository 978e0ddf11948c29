//! The secrets of VMs.

use std::collections::BTreeMap;

use blixard_node::secrets::{Secret, Secrets};
use blixard_node::spec::{VmName, VmSpec};
use blixard_node::state::hash::hash_of;

/// The name of a secret that changes with the payload of its VM. So its right value is known without any history.
pub(crate) const TOKEN: &str = "token";

/// The secrets of a VM. Each VM has others, so that mistakes show.
#[must_use]
pub fn secrets_of(name: &VmName) -> Secrets {
    let value = name.as_str().as_bytes().to_vec();
    Secrets::Open(BTreeMap::from([("password".into(), value.into())]))
}

pub(crate) fn token_of(spec: &VmSpec) -> Secret {
    hash_of(spec.payload.as_str()).to_be_bytes().to_vec().into()
}

/// Whether a VM gets the secrets that its client has meant.
pub(crate) fn are_right(name: &VmName, spec: &VmSpec) -> bool {
    let Secrets::Open(mut open) = spec.secrets.clone() else { return false };
    open.remove(TOKEN).is_none_or(|token| token == token_of(spec))
        && open.remove(Secrets::IDENTITY).is_none_or(|identity| identity.0 == name.as_str().as_bytes())
        && (spec.secrets.is_empty() || Secrets::Open(open) == secrets_of(name))
}
