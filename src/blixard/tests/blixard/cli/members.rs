//! Commands that add hosts, remove them, balance their VMs, and change the leader.

use blixard_proto::v1;
use expect_test::expect;

use super::TestCli;

/// A cluster whose first node leads. Each other node votes, and is healthy or not.
fn cluster(others: &[(u64, bool)]) -> v1::StatusResponse {
    let member = |node: u64, healthy, role: v1::Role| v1::Member {
        node,
        healthy,
        address: format!("127.0.0.1:700{node}"),
        role: role.into(),
        capacity: Some(v1::Resources::default()),
        used: Some(v1::Resources::default()),
        last_contact_ns: Some(0),
        ..v1::Member::default()
    };
    let others = others.iter().map(|(node, healthy)| member(*node, *healthy, v1::Role::Voter));
    let members = std::iter::once(member(1, true, v1::Role::Leader)).chain(others).collect();
    v1::StatusResponse { leader: Some(1), answered_by: 1, members, ..v1::StatusResponse::default() }
}

#[test]
fn invite_warns_of_members_that_other_machines_cannot_reach() {
    let cli = TestCli::new();
    cli.state(|state| state.statuses = [cluster(&[])].into());
    cli.show("cluster invite --no-wait");
    cli.show("cluster invite 3 --no-wait --bind 127.0.0.1:7002");
    cli.check(&expect![[r#"
        $ cluster invite --no-wait
        out: cluster 0000000000000000  term 0  leader node 1  revision 0  level 1  answered by node 1
        out: 
        out: NODE  ROLE    HEALTH   CONTACT  LAG  VMS  VCPUS  MEMORY     ADDRESS
        out: 1     leader  healthy  0ms ago  -    0    0/0    0MiB/0MiB  127.0.0.1:7001
        err: Run this command on the new host, which becomes node 2:
        err:   blixard node --bind ADDR:PORT --join blx1-invite-of-2
        err: warning: only node 1's own machine reaches it at 127.0.0.1:7001. First restart node 1 with --bind and an address that the new host reaches, or with --advertise.
        exit: 0
        $ cluster invite 3 --no-wait --bind 127.0.0.1:7002
        out: cluster 0000000000000000  term 0  leader node 1  revision 0  level 1  answered by node 1
        out: 
        out: NODE  ROLE    HEALTH   CONTACT  LAG  VMS  VCPUS  MEMORY     ADDRESS
        out: 1     leader  healthy  0ms ago  -    0    0/0    0MiB/0MiB  127.0.0.1:7001
        err: Run this command on the new host, which becomes node 3:
        err:   blixard node --bind 127.0.0.1:7002 --join blx1-invite-of-3
        exit: 0
    "#]]);
}

#[test]
fn invite_for_a_lost_member_says_that_it_keeps_its_data() {
    let cli = TestCli::new();
    cli.state(|state| state.statuses = [cluster(&[(2, false)])].into());
    cli.show("cluster invite 2 --no-wait --bind 127.0.0.1:7002");
    cli.check(&expect![[r#"
        $ cluster invite 2 --no-wait --bind 127.0.0.1:7002
        out: cluster 0000000000000000  term 0  leader node 1  revision 0  level 1  answered by node 1
        out: 
        out: NODE  ROLE    HEALTH   CONTACT  LAG  VMS  VCPUS  MEMORY     ADDRESS
        out: 1     leader  healthy  0ms ago  -    0    0/0    0MiB/0MiB  127.0.0.1:7001
        out: 2     voter   lost     0ms ago  -    0    0/0    0MiB/0MiB  127.0.0.1:7002
        err: Restart node 2 with this invite, and keep its data directory:
        err:   blixard node --bind 127.0.0.1:7002 --join blx1-invite-of-2
        exit: 0
    "#]]);
}

#[test]
fn leave_warns_if_a_single_voter_remains() {
    let cli = TestCli::new();
    let both = cluster(&[(2, true), (3, false)]);
    let mut one = cluster(&[(2, true)]);
    one.members[1].role = v1::Role::Worker.into();
    cli.state(|state| state.statuses = [both, one].into());
    cli.show("cluster leave 3");
    cli.check(&expect![[r#"
        $ cluster leave 3
        out: cluster 0000000000000000  term 0  leader node 1  revision 0  level 1  answered by node 1
        out: 
        out: NODE  ROLE    HEALTH   CONTACT  LAG  VMS  VCPUS  MEMORY     ADDRESS
        out: 1     leader  healthy  0ms ago  -    0    0/0    0MiB/0MiB  127.0.0.1:7001
        out: 2     worker  healthy  0ms ago  -    0    0/0    0MiB/0MiB  127.0.0.1:7002
        err: removing node 3. Do not stop it or delete its data while "blixard cluster status" lists it: the cluster may need its vote.
        err: Only node 1 votes now, so the cluster stops if it fails. Add a host.
        exit: 0
    "#]]);
}

#[test]
fn leave_warns_if_it_ends_before_the_host_has_left() {
    let cli = TestCli::new();
    cli.state(|state| state.statuses = [cluster(&[(2, true), (3, false)])].into());
    cli.show("cluster leave 2 --no-wait");
    cli.show("cluster leave 2 --timeout 2s");
    cli.check(&expect![[r#"
        $ cluster leave 2 --no-wait
        out: cluster 0000000000000000  term 0  leader node 1  revision 0  level 1  answered by node 1
        out: 
        out: NODE  ROLE    HEALTH   CONTACT  LAG  VMS  VCPUS  MEMORY     ADDRESS
        out: 1     leader  healthy  0ms ago  -    0    0/0    0MiB/0MiB  127.0.0.1:7001
        out: 2     voter   healthy  0ms ago  -    0    0/0    0MiB/0MiB  127.0.0.1:7002
        out: 3     voter   lost     0ms ago  -    0    0/0    0MiB/0MiB  127.0.0.1:7003
        err: removing node 2. Do not stop it or delete its data while "blixard cluster status" lists it: the cluster may need its vote.
        exit: 0
        $ cluster leave 2 --timeout 2s
        err: removing node 2. Do not stop it or delete its data while "blixard cluster status" lists it: the cluster may need its vote.
        err: error[BLX-CLI-003]: node 2 has not left yet, and --timeout is over. The cluster continues. Current state: leaving.
        exit: 6
    "#]]);
}

#[test]
fn last_host_is_refused_before_it_is_cordoned() {
    let cli = TestCli::new();
    cli.state(|state| state.statuses = [cluster(&[])].into());
    cli.show("cluster leave 1");
    cli.check(&expect![[r#"
        $ cluster leave 1
        err: error[BLX-HOST-003]: node 1 is the last host of the cluster. Add another host first.
        exit: 4
    "#]]);
    cli.state(|state| assert_eq!(state.ids, [], "nothing was changed"));
}

#[test]
fn transfer_to_a_silent_voter_says_that_it_does_not_answer() {
    let cli = TestCli::new();
    cli.state(|state| state.statuses = [cluster(&[(2, true), (3, false)])].into());
    cli.show("cluster transfer-leader 3 --timeout 300ms");
    cli.check(&expect![[r#"
        $ cluster transfer-leader 3 --timeout 300ms
        err: transferring leadership to node 3
        err: node 3 does not answer, so it cannot lead now
        err: error[BLX-CLI-003]: node 3 does not lead yet, and --timeout is over. The cluster continues. Current state: node 3 does not answer, and node 1 leads.
        exit: 6
    "#]]);
}

#[test]
fn rebalance_moves_vms_to_the_healthy_host_with_the_fewest() {
    let cli = TestCli::new();
    for vm in ["a", "b", "c", "d"] {
        cli.run(&format!("vm create {vm} --config vm.toml"));
    }
    // The fake cluster starts all VMs on node 2.
    cli.run("vm start a b c d");
    let mut status = cluster(&[(2, true), (3, false)]);
    status.members[1].vms = 4;
    for member in &mut status.members {
        member.capacity = Some(v1::Resources { vcpus: 8, memory_mib: 1_024 });
    }
    cli.state(|state| state.statuses = [status.clone()].into());
    cli.run("host rebalance");
    cli.state(|state| assert!(state.moves.is_empty(), "no host has the hypervisor: {:?}", state.moves));
    status.members[0].labels.insert("hypervisor.process".into(), "true".into());
    cli.state(|state| state.statuses = [status].into());
    cli.run("host rebalance --dry-run");
    assert!(cli.command("host rebalance").env("BLIXARD_DRY_RUN", "true").output().unwrap().status.success());
    cli.state(|state| assert!(state.moves.is_empty(), "{:?}", state.moves));
    cli.run("host rebalance");
    cli.state(|state| {
        let moves: Vec<_> = state.moves.iter().map(|sent| (sent.name.as_str(), sent.to)).collect();
        assert_eq!(moves, [("a", Some(1)), ("b", Some(1))]);
    });
}
