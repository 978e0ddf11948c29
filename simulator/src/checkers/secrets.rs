//! Secrets: a VM gets its own ones, and the log contains none that everybody can read.

use blixard_node::command::{Action, Command};
use blixard_node::ids::{NodeId, Revision};
use blixard_node::request::Write;
use blixard_node::secrets::Secrets;
use blixard_node::state::State;
use blixard_node::stored::Membership;

use super::{Finding, Missing};
use crate::backends::hypervisor::{Fact, Truth};

/// The change of the keyring after which all voters and the operator can open it, and no former member can.
pub(super) fn missing(leader: NodeId, state: &State, members: &Membership) -> Option<Missing> {
    const OPERATOR: NodeId = NodeId(0);
    let keyring = &state.keyring;
    let key_of =
        |node| keyring.copies.iter().find(|copy| copy.reader.node == node).map(|copy| copy.reader.key);
    // Only a leader with a copy can make others.
    key_of(leader)?;
    let is_member = |node| node == OPERATOR || state.hosts.contains_key(&node);
    // A host that was lost just after its upgrade has announced its level, but not its key.
    let can_get_copy =
        |node| state.hosts.get(node).is_none_or(|host| !host.lost || host.spec.key().is_some());
    let problem = if key_of(OPERATOR) != keyring.recovery {
        "the recovery key cannot open the secrets"
    } else if members.voters.iter().any(|voter| key_of(*voter).is_none() && can_get_copy(voter)) {
        "a voter cannot open the secrets"
    } else if !keyring.copies.iter().all(|copy| is_member(copy.reader.node)) {
        "a removed host can open new secrets"
    } else {
        return None;
    };
    Some(Missing::new(problem, leader, "change the keyring"))
}

pub(super) fn take(truth: &Truth) -> Result<(), Finding> {
    let Fact::WrongSecrets { run } = truth.fact else { return Ok(()) };
    let message = format!("started on host {} with the secrets of another VM", truth.host.0);
    Err(Finding::new("secrets", message).nodes([truth.host]).vm(run.vm))
}

pub(super) fn applied(command: &Command, revision: Revision) -> Result<(), Finding> {
    let Action::Client {
        write: Write::CreateVm { spec, .. } | Write::UpdateVm { spec, .. } | Write::ApplyVm { spec, .. },
        ..
    } = &command.action
    else {
        return Ok(());
    };
    match spec.secrets {
        Secrets::Open(ref secrets) if !secrets.is_empty() => {
            Err(Finding::new("secrets", format!("entry {} contains a secret that is not sealed", revision.0)))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use blixard_node::command::{HostSpec, Placement};
    use blixard_node::config::Settings;
    use blixard_node::hypervisor::Run;
    use blixard_node::ids::{ClientId, ClusterId, Epoch, Incarnation, NodeId, RequestId, VmId};
    use blixard_node::key::Key;
    use blixard_node::secrets::{Nonce, PrivateKey, Reader};
    use blixard_node::spec::{Resources, VmName, VmSpec};
    use blixard_node::state::Host;
    use blixard_node::time::{Time, WallMs};

    use super::*;
    use crate::scenario::secrets_of;

    #[test]
    fn secrets_of_another_vm_are_reported() {
        let run = Run { vm: VmId(7), epoch: Epoch(1) };
        let finding =
            take(&Truth { at: Time(1), host: NodeId(2), fact: Fact::WrongSecrets { run } }).unwrap_err();
        assert_eq!(finding.message, "started on host 2 with the secrets of another VM");
    }

    #[test]
    fn voter_needs_no_copy_only_while_it_is_lost_and_has_no_key() {
        let (own, leader, voter) = (PrivateKey([1; 32]), NodeId(1), NodeId(2));
        let is_missed = |key: Option<Key>, lost: bool| {
            let mut host = Host::new(HostSpec::default().with_key(key), Incarnation(2), Revision(1));
            host.lost = lost;
            let first = Host::new(HostSpec::default(), Incarnation(1), Revision(1));
            let state = State::new(ClusterId(1), Settings::default(), Revision(1));
            let mut state = State::restore(state, [(leader, first), (voter, host)], [], []);
            let readers = [Reader { node: leader, key: own.public() }];
            let nonce = Nonce { cluster: state.cluster, term: 1, number: 1 };
            let change = state.keyring.next_change((leader, &own), &readers, |_| true, nonce);
            let action = Action::ChangeKeyring(change.expect("a first key"));
            state.apply(Revision(2), &Command { at: WallMs(0), by: None, action });
            missing(leader, &state, &Membership { voters: vec![leader, voter], ..Membership::default() })
                .is_some()
        };
        let key = Some(Key([2; 32]));
        assert_eq!(
            [is_missed(None, true), is_missed(None, false), is_missed(key, true)],
            [false, true, true]
        );
    }

    #[test]
    fn open_secret_in_the_log_is_reported() {
        let name = VmName::new("web").expect("a valid name");
        let command = |secrets: Secrets| {
            let spec = VmSpec { secrets, ..VmSpec::new("sim", Resources { vcpus: 1, memory_mib: 1 }) };
            let id = RequestId { client: ClientId(1), sequence: 1, born: Revision(0) };
            let write = Write::CreateVm { name: name.clone(), spec: spec.into() };
            let action = Action::Client { id, write, placement: Placement::Unneeded };
            Command { at: WallMs(1), by: None, action }
        };
        let open = secrets_of(&name);
        assert!(applied(&command(open.clone()), Revision(3)).is_err());
        assert_eq!(applied(&command(open.hidden()), Revision(3)), Ok(()));
        assert_eq!(applied(&command(Secrets::default()), Revision(3)), Ok(()));
    }
}
