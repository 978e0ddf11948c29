//! Commands whose servers do not answer or have no leader.

use std::process::Output;

use expect_test::{Expect, expect};
use tokio::task::AbortHandle;

use super::{TestCli, printed};

/// A cluster with two members. The first one is the server of the commands. They know the other one
/// from an earlier command.
struct Two {
    cli: TestCli,
    server: String,
    first: AbortHandle,
    other: String,
}

impl Two {
    fn new() -> Self {
        let cli = TestCli::new();
        let ((server, first), (other, _)) = (cli.serve(), cli.serve());
        cli.state(|state| state.members = vec![server.clone(), other.clone()]);
        let two = Self { cli, server, first, other };
        assert_eq!(two.run("vm create web --config vm.toml").status.code(), Some(0));
        two
    }

    fn stop_first(&self) {
        self.first.abort();
        while std::net::TcpStream::connect(&self.server).is_ok() {
            std::thread::yield_now();
        }
    }

    fn run(&self, args: &str) -> Output {
        let state = self.cli.folder.path().join("state");
        let mut command = self.cli.command(args);
        command.env("BLIXARD_SERVER", &self.server).env("XDG_STATE_HOME", state).output().unwrap()
    }

    fn check(&self, args: &str, expected: Expect) {
        let text = printed(&self.run(args)).replace(&self.server, "FIRST").replace(&self.other, "OTHER");
        expected.assert_eq(&text);
    }
}

#[test]
fn known_member_is_used_if_the_server_is_dead() {
    let two = Two::new();
    two.stop_first();
    two.check(
        "vm start web",
        expect![[r#"
            out: web: running on node 2 for 0s
            err: no answer from FIRST; using node 1 at OTHER instead
            exit: 0
        "#]],
    );
}

#[test]
fn change_is_retried_at_another_member_under_its_id() {
    let two = Two::new();
    two.cli.state(|state| {
        state.ids.clear();
        state.crashing_server = Some(two.first.clone());
    });
    let started = two.run("vm start web");
    assert_eq!(started.status.code(), Some(0), "{}", printed(&started));
    two.cli.state(|state| {
        assert_eq!(state.ids.len(), 2);
        assert_eq!(state.ids[0], state.ids[1]);
    });
}

#[test]
fn member_of_another_cluster_at_a_known_address_is_not_used() {
    let two = Two::new();
    two.stop_first();
    two.cli.state(|state| state.cluster = 2);
    two.check(
        "vm delete web --timeout 300ms",
        expect![[r#"
            err: error[BLX-CLI-002]: none of FIRST, OTHER answers (FIRST: Connection refused (os error 111)). Check that "blixard node" runs there, or name other members with --server.
            exit: 6
        "#]],
    );
    two.cli.state(|state| assert!(state.vms.contains_key("web")));
}

#[test]
fn status_without_a_leader_shows_which_members_answer_and_when_vms_stop() {
    let two = Two::new();
    two.cli.state(|state| {
        state.leaderless = true;
        // Closed ports.
        state.members[1] = "127.0.0.1:1".into();
        state.members.push("127.0.0.1:2".into());
    });
    two.check(
        "cluster status --timeout 300ms",
        expect![[r#"
            out: cluster 0000000000000001  leader none  voters 3  silent 2  quorum 2
            out: 
            out: NODE  ROLE   ANSWERS  LEASE      VMS  ADDRESS          PROBLEM
            out: 1     voter  yes      4.2s left  2    FIRST
            out: 2     voter  no       -          2    127.0.0.1:1      Connection refused (os error 111)
            out: 3     voter  no       -          2    127.0.0.1:2      Connection refused (os error 111)
            out: 
            out: Too few voters answer to elect a leader. Start "blixard node" on the hosts that do not
            out: answer, or repair the network to them.
            out: 
            out: Each host freezes its VMs when its lease ends, at most 8.0s after it last reached a leader.
            out: They continue when there is a leader. Only VMs that never move run on. Until then, VMs and
            out: members cannot be changed.
            exit: 7
        "#]],
    );
    two.check(
        "cluster status --timeout 300ms --format json",
        expect![[r#"
        out: {
        out:   "cluster": "0000000000000001",
        out:   "leader": null,
        out:   "voters": 3,
        out:   "voters_answering": 1,
        out:   "quorum": 2,
        out:   "lease_ttl_ms": 8000,
        out:   "members": [
        out:     {
        out:       "node": 1,
        out:       "role": "voter",
        out:       "address": "FIRST",
        out:       "answers": true,
        out:       "problem": null,
        out:       "lease_left_ms": 4200,
        out:       "vms": 2
        out:     },
        out:     {
        out:       "node": 2,
        out:       "role": "voter",
        out:       "address": "127.0.0.1:1",
        out:       "answers": false,
        out:       "problem": "Connection refused (os error 111)",
        out:       "lease_left_ms": null,
        out:       "vms": 2
        out:     },
        out:     {
        out:       "node": 3,
        out:       "role": "voter",
        out:       "address": "127.0.0.1:2",
        out:       "answers": false,
        out:       "problem": "Connection refused (os error 111)",
        out:       "lease_left_ms": null,
        out:       "vms": 2
        out:     }
        out:   ]
        out: }
        exit: 7
    "#]],
    );
    two.check("vm list --timeout 900ms", expect![[r#"
        err: error[BLX-REQ-003]: the cluster has no leader at the moment. Run "blixard cluster status" to see which members answer. To read a member's own copy of the state, which may be old, add --stale.
        exit: 6
    "#]]);
    two.check(
        "vm list --stale",
        expect![[r#"
            out: NAME  PHASE    NODE  RESTARTS  SINCE  REASON
            out: web   stopped  -     0         0s
            err: old copy of the state, from node 1: phases may be wrong
            exit: 0
        "#]],
    );
}
