//! The values behind all sealed secrets in the log.

use std::collections::{BTreeMap, BTreeSet};

use blixard_node::secrets::{Secret, Secrets};
use blixard_node::spec::{VmName, VmSpec};
use blixard_node::state::{State, Vm};

use super::super::{Verdict, rules};
use crate::checkers::model::updates::next_spec;

/// The secret whose first value stays.
pub(super) const IDENTITY: &str = "blixard-identity";
const NONCE_LEN: usize = 24;

/// The open secrets by the nonce of their sealed form. None if their key is lost.
#[derive(Clone, Default)]
pub(super) struct Vault(BTreeMap<Vec<u8>, Option<Secrets>>);

pub(super) fn newest_spec(vm: &Vm) -> &VmSpec {
    next_spec(vm).unwrap_or(&vm.spec)
}

/// The specs from which an update may keep secrets, the newest first.
pub(super) fn sources<'a>(vm: &'a Vm, new: &'a VmSpec) -> impl Iterator<Item = &'a VmSpec> {
    [newest_spec(vm), &vm.spec].into_iter().filter(|old| old.hypervisor == new.hypervisor)
}

fn nonce(secrets: &Secrets) -> Option<&[u8]> {
    if let Secrets::Sealed { sealed, .. } = secrets { sealed.0.get(..NONCE_LEN) } else { None }
}

/// The new secrets, with the old values for the identity and for empty ones.
fn merged(new: &Secrets, old: Option<&Secrets>) -> Secrets {
    let value = |name: &str| -> Option<Secret> {
        let new = new.get(name)?;
        let old = old.and_then(|old| old.get(name)).filter(|_| new.0.is_empty() || name == IDENTITY);
        Some(old.unwrap_or(new).clone())
    };
    Secrets::Open(new.names().filter_map(|name| Some((name.into(), value(name)?))).collect())
}

impl Vault {
    pub(super) fn lose_key(&mut self) {
        self.0.values_mut().for_each(|open| *open = None);
    }

    /// Remembers the nonces of another cluster that has the same key.
    pub(super) fn add_nonces_of(&mut self, other: Self) {
        for nonce in other.0.into_keys() {
            self.0.entry(nonce).or_default();
        }
    }

    pub(super) fn open<'a>(&'a self, secrets: &'a Secrets) -> Option<&'a Secrets> {
        if secrets.is_empty() { Some(secrets) } else { self.0.get(nonce(secrets)?)?.as_ref() }
    }

    /// The leader has sealed `open` anew.
    pub(super) fn sealed(&mut self, open: Secrets, logged: &Secrets) -> Verdict {
        let Some(nonce) = nonce(logged) else { return rules(&[(!open.is_empty(), "does not seal secrets")]) };
        let is_known = self.0.insert(nonce.into(), Some(open)).is_some();
        rules(&[(is_known, "keeps secrets that have changed, or uses a nonce twice")])
    }

    /// The leader has proposed an update in `state`. Secrets that do not change must keep their sealed form.
    pub(super) fn updated(
        &mut self,
        state: &State,
        name: &VmName,
        sent: &VmSpec,
        logged: &Secrets,
    ) -> Verdict {
        let old = state.vms.get(name).into_iter().flat_map(|vm| sources(vm, sent));
        let known: Vec<_> = old.filter_map(|old| Some((&old.secrets, self.open(&old.secrets)?))).collect();
        let open = merged(&sent.secrets, known.first().map(|(_, open)| *open));
        match known.iter().find(|(_, known)| **known == open) {
            Some((sealed, _)) => rules(&[(*sealed != logged, "does not keep secrets that stay the same")]),
            None => self.sealed(open, logged),
        }
    }

    /// The names of the secrets that an update would add, change or remove.
    pub(super) fn changed(&self, vm: &Vm, new: &Secrets) -> Vec<String> {
        let sealed = &newest_spec(vm).secrets;
        let (old, names) = (self.open(sealed), sealed.names().chain(new.names()).collect::<BTreeSet<_>>());
        let new = merged(new, old);
        let differs = |name: &&str| old.is_none_or(|old| old.get(name) != new.get(name));
        names.into_iter().filter(differs).map(String::from).collect()
    }
}
