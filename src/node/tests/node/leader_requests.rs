//! How the leader answers clients.

use blixard_node::secrets::{Secret, Secrets};

use crate::leader_fixture::{LEADER, SNAPSHOT, Setup, TestLeader, message_from, report};
use crate::prelude::*;

fn list_vms() -> Read {
    Read::ListVms(VmPage::default())
}

#[test]
fn request_is_refused_while_too_many_others_wait() {
    let mut setup = Setup::new(&[1, 2, 3], 3);
    setup.requests_max = Some(2);
    let mut leader = setup.lead();
    leader.silent.extend([2, 3]);
    assert_eq!(leader.write(create("a", spec())), None);
    assert_eq!(leader.read(list_vms()), None);
    let waiting_read = leader.last_ticket();
    let refused =
        Some(Err(RequestError::Overloaded { what: "the leader's queue of requests".into(), max: 2 }));
    assert_eq!(leader.write(create("b", spec())), refused);
    assert_eq!(leader.read(list_vms()), refused);
    leader.silent.clear();
    leader.run(SECOND);
    assert!(matches!(leader.reply(waiting_read), Some(Ok(Response::Vms { .. }))));
    assert!(matches!(leader.write(create("b", spec())), Some(Ok(Response::Written { .. }))));
}

#[test]
fn write_is_answered_once_after_it_is_applied() {
    let mut leader = Setup::new(&[1, 2, 3], 3).lead();
    leader.stop_commits();
    assert_eq!(leader.write(create("a", spec())), None);
    leader.resume_commits();
    assert!(matches!(leader.reply(leader.last_ticket()), Some(Ok(Response::Written { .. }))));
}

#[test]
fn write_is_refused_during_a_leadership_transfer() {
    let mut leader = Setup::new(&[1, 2, 3], 3).lead();
    leader.start_transfer();
    let refused = leader.write(create("a", spec()));
    let Some(Err(RequestError::Overloaded { what, .. })) = refused else { panic!("{refused:?}") };
    assert_eq!(what, "the leader's queue of uncommitted commands");
    leader.run(SECOND * 2);
    let written = leader.write(create("a", spec()));
    assert!(matches!(written, Some(Ok(Response::Written { .. }))), "the transfer has failed");
}

/// Starts the given number of VMs in one turn, on hosts with resources for one VM each.
fn start_at_once(hosts: u64, vms: usize) -> (TestLeader, Vec<Option<Reply>>) {
    let mut setup = Setup::new(&[1], hosts);
    setup.hosts.values_mut().for_each(|host| host.spec.capacity = spec().resources);
    for vm in 0..vms {
        setup.vm(&format!("vm{vm}"), spec(), None);
    }
    let mut leader = setup.lead();
    let (tickets, inputs): (Vec<_>, Vec<_>) =
        (0..vms).map(|vm| leader.write_input(start(&format!("vm{vm}")))).unzip();
    leader.turn_of(inputs);
    let replies = tickets.into_iter().map(|ticket| leader.reply(ticket)).collect();
    (leader, replies)
}

#[test]
fn simultaneous_starts_use_different_resources() {
    let (leader, replies) = start_at_once(2, 3);
    assert!(replies.iter().all(|reply| matches!(reply, Some(Ok(_)))), "{replies:?}");
    assert_eq!(leader.state().unplaced().count(), 1, "the third one waits");
    let mut hosts: Vec<_> = leader.state().vms.values().filter_map(|vm| Some(vm.assigned?.0)).collect();
    hosts.sort_unstable();
    assert_eq!(hosts, nodes(&[1, 2]));
}

#[test]
fn start_is_refused_after_five_hosts_were_taken_by_others() {
    let (_, replies) = start_at_once(8, 7);
    assert!(replies[..6].iter().all(|reply| matches!(reply, Some(Ok(_)))), "{replies:?}");
    let refused = RequestError::Overloaded { what: "the list of attempts to place the VM".into(), max: 5 };
    assert_eq!(replies[6], Some(Err(refused)));
}

/// When the start is proposed, the only possible host is still full. The report that the VM has
/// stopped there comes before the start in the log.
#[test]
fn start_chooses_a_host_again_when_it_is_applied() {
    let mut setup = Setup::new(&[1], 2);
    setup.host(1).cordoned = true;
    setup.host(2).spec.capacity = spec().resources;
    let vm = setup.vm("web", spec(), Some(2));
    (vm.wanted, vm.generation, vm.phase) = (Wanted::Stopped, Generation(2), Phase::Stopping);
    let mut leader = setup.lead();
    let heartbeat = Heartbeat { reports: vec![report(2, Phase::Stopped)], ..leader.next_heartbeat(2) };
    let (ticket, start) = leader.write_input(start("web"));
    leader.turn_of(vec![message_from(2, Body::Heartbeat(heartbeat)), start]);
    assert!(matches!(leader.reply(ticket), Some(Ok(_))), "{:?}", leader.reply(ticket));
}

#[test]
fn probes_record_refused_writes() {
    let mut setup = Setup::new(&[1], 2);
    setup.vm("web", spec(), Some(2));
    let mut leader = setup.lead();
    assert!(matches!(leader.write(remove_host(2)), Some(Err(RequestError::HostBusy { .. }))));
    let conflict = leader.write(Write::StopVm { name: name("web"), generation: Some(Generation(9)) });
    assert!(matches!(conflict, Some(Err(RequestError::GenerationConflict { .. }))));
    assert!(leader.has(Probe::HostBusy) && leader.has(Probe::GenerationConflict));
}

#[test]
fn request_is_refused_if_its_session_expires_before_it_is_applied() {
    let mut setup = Setup::new(&[1], 1);
    setup.settings.sessions_max = 1;
    let mut leader = setup.lead();
    let (tickets, inputs): (Vec<_>, Vec<_>) = (1..=3)
        .map(|client| {
            let id = RequestId { client: ClientId(client), sequence: 1, born: Revision(0) };
            leader.input_of(Request::Write { id, write: create(&format!("vm{client}"), spec()) })
        })
        .unzip();
    leader.turn_of(inputs);
    let replies: Vec<_> = tickets.into_iter().map(|ticket| leader.reply(ticket)).collect();
    assert!(matches!(replies[1], Some(Ok(_))), "{replies:?}");
    assert!(matches!(replies[2], Some(Err(RequestError::SessionExpired { .. }))), "{replies:?}");
    assert!(!leader.state().vms.contains_key(&name("vm3")));
    assert!(leader.has(Probe::SessionExpired));
}

#[test]
fn only_a_vm_that_waits_for_a_host_has_the_hosts_rejections_as_its_reason() {
    let mut setup = Setup::new(&[1], 2);
    let big = sized(64, 64);
    setup.host(2).spec.capacity = big.resources;
    setup.host(2).cordoned = true;
    setup.vm("waits", big.clone(), None).wanted = Wanted::Running;
    setup.vm("stopped", big.clone(), None);
    setup.vm("runs", big, Some(2));
    let mut leader = setup.lead();
    for (vm, expected) in [("waits", "has 4 vCPUs free of 64 wanted"), ("stopped", ""), ("runs", "")] {
        let reply = leader.read(Read::GetVm { name: name(vm) });
        let Some(Ok(Response::Vm { vm, .. })) = reply else { panic!("{reply:?}") };
        assert!(vm.reason.contains(expected) && vm.reason.is_empty() == expected.is_empty(), "{}", vm.reason);
    }
}

#[test]
fn leadership_is_transferred_to_the_requested_voter() {
    let mut leader = Setup::new(&[1, 2, 3], 4).lead();
    for id in [4, 9] {
        assert_eq!(leader.transfer(Some(id)), Err(RequestError::NotAVoter { node: NodeId(id) }));
    }
    assert_eq!(leader.transfer(Some(1)), Ok(Response::Transferring { to: LEADER }));
    assert_eq!(leader.transfer_targets, []);
    assert!(!leader.has(Probe::LeadershipTransferred), "the target is the leader already");
    assert_eq!(leader.transfer(Some(3)), Ok(Response::Transferring { to: NodeId(3) }));
    assert_eq!(leader.transfer_targets, nodes(&[3]));
    assert!(leader.has(Probe::LeadershipTransferred));
}

#[test]
fn leadership_is_transferred_to_the_available_voter_with_the_longest_log() {
    // Directly after a quorum check, the leader has not received an answer from any voter yet.
    // The first voter is chosen all the same.
    let mut leader = Setup::new(&[1, 2, 3], 3).lead();
    assert_eq!(leader.transfer(None), Ok(Response::Transferring { to: NodeId(2) }));
    let mut leader = Setup::new(&[1, 2, 3], 3).lead();
    leader.run(millis(500));
    assert_eq!(leader.transfer(None), Ok(Response::Transferring { to: NodeId(2) }));

    let mut leader = Setup::new(&[1, 2, 3], 3).lead();
    leader.silent.insert(2);
    assert!(leader.write(create("a", spec())).is_some());
    leader.run(millis(500));
    assert_eq!(leader.transfer(None), Ok(Response::Transferring { to: NodeId(3) }));
    assert_eq!(leader.transfer_targets, nodes(&[3]));

    let mut setup = Setup::new(&[1, 2, 3], 3);
    setup.host(2).lost = true;
    assert_eq!(setup.lead().transfer(None), Ok(Response::Transferring { to: NodeId(3) }));

    let mut leader = Setup::new(&[1], 2).lead();
    leader.run(millis(500));
    assert_eq!(leader.transfer(None), Err(RequestError::LastHost { node: LEADER }));
}

#[test]
fn revision_of_a_replica_is_that_of_its_last_applied_entry() {
    let mut leader = Setup::new(&[1], 1).lead();
    assert_eq!(leader.node.revision().0, SNAPSHOT + 1, "the first entry of its term");
    let reply = leader.write(create("a", spec()));
    let Some(Ok(Response::Written { revision, .. })) = reply else { panic!("{reply:?}") };
    assert_eq!(leader.node.revision(), revision);
}

#[test]
fn linearizable_read_is_answered_as_soon_as_a_quorum_confirms_the_leader() {
    let mut leader = Setup::new(&[1, 2, 3], 3).lead();
    leader.silent.insert(3);
    let reply = leader.read(Read::ClusterStatus);
    let Some(Ok(Response::Cluster(view))) = reply else { panic!("{reply:?}") };
    assert_eq!(view.answered_by, LEADER);
    leader.silent.insert(2);
    assert_eq!(leader.read(Read::ClusterStatus), None);
    leader.run(millis(600));
    leader.turn(Input::Wake);
    assert_eq!(leader.reply(leader.last_ticket()), None);
}

/// The second update would otherwise bring back the value that the first one replaces.
#[test]
fn update_that_keeps_a_secret_waits_for_an_uncommitted_update() {
    let with_token = |value: &[u8]| {
        let secrets = Secrets::Open([("token".to_owned(), Secret::from(value.to_vec()))].into());
        VmSpec { secrets, ..spec() }
    };
    let apply =
        |value| Write::ApplyVm { name: name("web"), generation: None, spec: with_token(value).into() };
    let mut leader = Setup::new(&[1, 2, 3], 3).lead();
    leader.write(create("web", with_token(b"old")));
    leader.run_with_heartbeats(secs(5), &[2, 3]);
    assert!(matches!(leader.write(create("web", with_token(b"old"))), Some(Ok(_))));

    leader.stop_commits();
    assert_eq!(leader.write(apply(b"new")), None);
    assert_eq!(leader.write(apply(b"")), Some(Err(RequestError::NoLeader)));
    leader.resume_commits();
    let secrets = |leader: &TestLeader| leader.state().vms[&name("web")].spec.secrets.clone();
    let new = secrets(&leader);
    assert!(matches!(leader.write(apply(b"")), Some(Ok(_))));
    assert_eq!(secrets(&leader), new);
}

#[test]
fn update_that_keeps_a_missing_secret_is_refused() {
    let mut setup = Setup::new(&[1, 2, 3], 3);
    setup.vm("web", spec(), None);
    let secrets = Secrets::Open([("token".to_owned(), Secret::default())].into());
    let spec = VmSpec { secrets, ..spec() }.into();
    let reply = setup.lead().write(Write::ApplyVm { name: name("web"), generation: None, spec });
    let reason = "its secret \"token\" is new or lost: give the file with its value".into();
    assert_eq!(reply, Some(Err(RequestError::CannotUpdate { name: name("web"), reason })));
}
