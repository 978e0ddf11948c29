//! The key for secrets, while voters replace each other: who can really open what.

use blixard_node::command::{Action, Command};
use blixard_node::config::Settings;
use blixard_node::ids::{NodeId, Revision};
use blixard_node::rng::Rng;
use blixard_node::secrets::{Nonce, OpenKeyring, PrivateKey, Reader, Secrets};
use blixard_node::spec::VmName;
use blixard_node::state::State;
use blixard_node::time::WallMs;

use super::{CLUSTER, MEMBERS, Verdict, rules};

pub(super) fn rehearse(rng: &mut Rng) -> Verdict {
    let (mut own, mut me) = (PrivateKey([1; 32]), MEMBERS[0]);
    let [name, other] = ["one", "two"].map(|name| VmName::new(name).expect("a name"));
    let plain = Secrets::Open([("password".into(), b"secret".to_vec().into())].into());
    let (mut state, mut sealed) = (State::new(CLUSTER, Settings::default(), Revision(1)), Vec::new());
    let nonce = |number| Nonce { cluster: CLUSTER, term: 1, number };
    let mut removed: Option<OpenKeyring> = None;
    // In each round, another voter replaces the one before. If all voters are replaced, the key is lost.
    for round in 2..rng.between(4, 8) {
        if rng.ratio(1, 4) {
            (own, me) = (PrivateKey([100 + round as u8; 32]), NodeId(100 + round));
            sealed.clear();
        }
        let (key, node) = (PrivateKey([round as u8; 32]), NodeId(round));
        let readers = [Reader { node: me, key: own.public() }, Reader { node, key: key.public() }];
        // The new voter may come only after the old one has gone.
        for count in rng.between(1, 2)..=2 {
            let (readers, number) = (&readers[..count as usize], 10 * round + 4 * count);
            let is_member = |member| [me, node].contains(&member);
            let change = state.keyring.next_change((me, &own), readers, is_member, nonce(number));
            let action = Action::ChangeKeyring(change.ok_or("keeps a key that a removed host knows")?);
            let command = Command { at: WallMs(0), by: None, action };
            (0..2).for_each(|again| drop(state.apply(Revision(number + again), &command)));
        }
        let ring = state.keyring.open(node, &key).ok_or("gives a voter no key")?;
        let [new, next] = [1, 2].map(|count| ring.seal(&name, &plain, nonce(10 * round + count)));
        let (new, is_repeated) = (new.clone().ok_or("cannot seal")?, new == next);
        // A removed host need not believe the number of the key.
        let mut renumbered = new.clone();
        if let Secrets::Sealed { key, .. } = &mut renumbered {
            *key -= 1;
        }
        sealed.push(new.clone());
        rules(&[
            (is_repeated, "seals two secrets with the same nonce"),
            (state.keyring.copies.len() != 2, "has wrong copies of the key"),
            (ring.unseal(&other, &new).is_some(), "opens the secrets of one VM for another"),
            (
                removed.is_some_and(|old| old.unseal(&name, &renumbered).is_some()),
                "seals with a key of a removed host",
            ),
            (
                sealed.iter().any(|old| ring.unseal(&name, old).as_ref() != Some(&plain)),
                "loses earlier secrets",
            ),
        ])?;
        removed = Some(ring);
    }
    Ok(())
}
