//! Reports of hosts about their VMs, and the VMs of lost hosts.

use std::sync::Arc;

use blixard_node::command::VmPlacement;
use blixard_node::hypervisor::ARTIFACT_LEN_MAX;
use blixard_node::state::Host;

use crate::kept_volumes::three_hosts;
use crate::prelude::*;
use crate::state_fixture::TestState;

/// Two hosts, and a VM that runs on n1.
fn with_running_vm() -> TestState {
    let mut state = TestState::new(2);
    state.run("web", spec(), 1);
    state.report_phase(1, "web", Phase::Running);
    assert_eq!(state.status("web"), (Phase::Running, ""));
    state
}

/// Checks that a report changes nothing, and that the leader would not propose it.
fn assert_ignored(state: &mut TestState, node: u64, report: VmReport) {
    let before = state.hash();
    assert!(!state.vm("web").is_changed_by(NodeId(node), &report), "{report:?}");
    let changed_hosts = state.report(node, report.clone()).changed_hosts;
    assert_eq!((state.hash(), changed_hosts), (before, vec![]), "{report:?}");
}

/// Checks that a report changes the state. Returns the hosts whose assignments it changes.
fn assert_applied(state: &mut TestState, node: u64, report: VmReport) -> Vec<NodeId> {
    let before = state.hash();
    assert!(state.vm("web").is_changed_by(NodeId(node), &report), "{report:?}");
    let changed_hosts = state.report(node, report.clone()).changed_hosts;
    assert_ne!(state.hash(), before, "{report:?}");
    changed_hosts
}

#[test]
fn report_is_applied_only_for_the_current_run_and_from_its_host() {
    let mut state = with_running_vm();
    let failed = state.report_of("web", Phase::Failed);
    assert_ignored(&mut state, 2, failed.clone());
    assert_ignored(&mut state, 9, failed.clone());
    for epoch in [0, 2] {
        let run = Run { epoch: Epoch(epoch), ..failed.run };
        assert_ignored(&mut state, 1, VmReport { run, ..failed.clone() });
    }
    let future = Generation(failed.generation.0 + 1);
    assert_ignored(&mut state, 1, VmReport { generation: future, ..failed.clone() });
    let running = state.report_of("web", Phase::Running);
    assert_ignored(&mut state, 1, running);
    // The name of a deleted VM can be in use again.
    let before = state.hash();
    let other_vm = Run { vm: VmId(failed.run.vm.0 + 1), ..failed.run };
    state.report(1, VmReport { run: other_vm, ..failed.clone() });
    assert_eq!(state.hash(), before);

    assert_eq!(assert_applied(&mut state, 1, failed.clone()), []);
    assert_eq!(state.status("web"), (Phase::Failed, ""));
    assert_eq!(assert_applied(&mut state, 1, VmReport { reason: "exit 1".into(), ..failed }), []);
    assert_eq!(state.status("web"), (Phase::Failed, "exit 1"));
}

#[test]
fn restarts_artifact_and_generation_of_a_report_are_applied_without_a_new_phase() {
    let mut state = with_running_vm();
    let report = VmReport { restarts: 3, ..state.report_of("web", Phase::Running) };
    assert_eq!(assert_applied(&mut state, 1, report.clone()), []);
    assert_eq!(state.vm("web").restarts, 3);
    let transitions = state.vm("web").transitions.len();
    let built = VmReport { artifact: Some("built".into()), ..report.clone() };
    assert_eq!(assert_applied(&mut state, 1, built), [NodeId(1)]);
    assert_eq!(state.vm("web").transitions.len(), transitions);
    assert_ignored(&mut state, 1, VmReport { artifact: Some("other".into()), ..report.clone() });
    state.stop("web");
    assert_ignored(&mut state, 1, report.clone());
    let generation = state.vm("web").generation;
    assert_eq!(assert_applied(&mut state, 1, VmReport { generation, ..report }), []);
    assert_eq!(state.vm("web").observed_generation, generation);
}

#[test]
fn first_artifact_of_the_current_generation_is_recorded() {
    let mut state = with_running_vm();
    state.stop("web");
    let report = state.report_of("web", Phase::Running);
    let old = VmReport { generation: Generation(report.generation.0 - 1), ..report.clone() };
    let longest = "x".repeat(ARTIFACT_LEN_MAX);
    for (report, artifact, changed_hosts, recorded) in [
        (&old, "old".to_owned(), vec![], None),
        (&report, format!("{longest}x"), vec![], None),
        (&report, longest.clone(), vec![NodeId(1)], Some(&longest)),
        (&report, "other".to_owned(), vec![], Some(&longest)),
    ] {
        let report = VmReport { artifact: Some(artifact), ..report.clone() };
        assert_eq!(state.report(1, report).changed_hosts, changed_hosts);
        assert_eq!(state.vm("web").artifact.as_ref(), recorded);
    }
}

#[test]
fn vm_is_unassigned_when_its_host_confirms_the_newest_stop() {
    let mut state = with_running_vm();
    assert_eq!(state.report_phase(1, "web", Phase::Stopped).changed_hosts, []);
    assert!(state.vm("web").assigned.is_some(), "no client has stopped the VM");
    assert_eq!(state.status("web"), (Phase::Stopped, ""));

    let mut state = with_running_vm();
    let first = state.stop("web");
    state.start("web", 1);
    state.stop("web");
    let old = VmReport { generation: first, ..state.report_of("web", Phase::Stopped) };
    assert_eq!(state.report(1, old).changed_hosts, []);
    assert!(state.vm("web").assigned.is_some(), "the VM may have started again since");
    assert_eq!(state.report_phase(1, "web", Phase::Stopping).changed_hosts, []);
    assert!(state.vm("web").assigned.is_some());
    assert_eq!(state.hosts[&NodeId(1)].used, spec().resources);
    assert_eq!(state.report_phase(1, "web", Phase::Stopped).changed_hosts, [NodeId(1)]);
    assert_eq!(state.vm("web").assigned, None);
    assert_eq!(state.hosts[&NodeId(1)].used, Resources::default());
    assert_eq!(state.vm("web").last_host, Some(NodeId(1)));
}

#[test]
fn reports_of_a_lost_host_are_ignored_until_it_is_available_again() {
    let mut state = with_running_vm();
    assert_eq!(state.mark_lost(1).changed_hosts, [NodeId(1)]);
    assert_eq!(state.status("web"), (Phase::Lost, "n1 is lost"));
    assert!(state.has_unplaced() && state.assignments(NodeId(1)).is_empty());
    assert_eq!(state.report_phase(1, "web", Phase::Running).changed_hosts, []);
    assert_eq!(state.status("web"), (Phase::Lost, "n1 is lost"));
    assert_eq!(state.mark_lost(1).changed_hosts, [], "already lost");
    assert_eq!(state.mark_lost(9).changed_hosts, []);
    assert_eq!(state.mark_available(1).changed_hosts, [NodeId(1)]);
    assert!(!state.has_unplaced());
    state.report_phase(1, "web", Phase::Running);
    assert_eq!(state.status("web"), (Phase::Running, ""));
    assert_eq!(state.mark_available(1).changed_hosts, [], "already available");
}

#[test]
fn vm_that_was_to_stop_is_stopped_when_its_host_is_lost() {
    let mut state = TestState::new(2);
    state.run("web", spec(), 1);
    state.run("with-volume", with_volume(), 1);
    state.stop("web");
    state.mark_lost(1);
    let vm = state.vm("web");
    assert_eq!((vm.assigned, vm.observed_generation), (None, vm.generation));
    assert_eq!(state.status("web"), (Phase::Stopped, ""));
    assert_eq!(state.status("with-volume"), (Phase::Lost, "waiting for n1"));
    assert_eq!(state.unplaced().count(), 0);
}

#[test]
fn lost_host_has_to_purge_only_local_volumes() {
    let mut state = TestState::new(2);
    state.run("web", spec(), 1);
    state.stop_and_confirm("web");
    state.start("web", 2);
    state.delete("web", false);
    state.run("db", with_volume(), 1);
    state.delete("db", false);
    state.mark_lost(1);
    assert_eq!(state.vm("web").purging, [NodeId(2)].into());
    assert_eq!(state.vm("web").assigned, Some((NodeId(2), Epoch(2))));
    assert_eq!(state.vm("db").purging, [NodeId(1)].into());
    assert_eq!(state.vm("db").assigned, None);
    assert_eq!(state.status("db"), (Phase::Lost, "waiting for n1 to remove its volumes"));
    let purged = state.report_of("db", Phase::Stopped);
    assert_eq!([1, 2].map(|node| state.vm("db").is_changed_by(NodeId(node), &purged)), [true, false]);
    state.mark_available(1);
    assert_eq!(state.status("db"), (Phase::Stopping, "its volumes are being removed"));
    state.report_phase(1, "db", Phase::Stopped);
    assert!(!state.contains("db"));
    state.mark_lost(2);
    assert!(!state.contains("web"));
}

#[test]
fn failed_purge_is_the_reason_of_a_deleted_vm_until_that_host_has_purged_it() {
    let mut state = TestState::new(2);
    state.run("web", spec(), 1);
    state.stop_and_confirm("web");
    state.start("web", 2);
    state.stop_and_confirm("web");
    state.delete("web", false);
    let removing = (Phase::Stopping, "its volumes are being removed");
    assert_eq!(state.status("web"), removing);
    let failed = |state: &TestState, reason: &str| VmReport {
        reason: reason.into(),
        ..state.report_of("web", Phase::Stopping)
    };
    let [without_reason, busy, gone] = ["", "disk busy", "disk gone"].map(|reason| failed(&state, reason));
    assert_ignored(&mut state, 1, without_reason);
    assert_eq!(assert_applied(&mut state, 1, busy.clone()), []);
    assert_eq!(state.status("web"), (Phase::Stopping, "n1: disk busy"));
    assert_ignored(&mut state, 1, busy.clone());
    assert_ignored(&mut state, 2, busy);
    assert_applied(&mut state, 1, gone);
    assert_eq!(state.status("web"), (Phase::Stopping, "n1: disk gone"));
    let purged = state.report_of("web", Phase::Stopped);
    assert_eq!(assert_applied(&mut state, 1, purged.clone()), [NodeId(1)]);
    assert_eq!(state.status("web"), removing);
    assert_ignored(&mut state, 1, purged.clone());
    let old = VmReport { generation: Generation(purged.generation.0 - 1), ..purged.clone() };
    assert_ignored(&mut state, 2, old);
    state.report(2, purged);
    assert!(!state.contains("web"));

    // While the VM still runs on another host, its phase is that of the run.
    let mut state = TestState::new(2);
    state.run("web", spec(), 1);
    state.stop_and_confirm("web");
    state.start("web", 2);
    state.delete("web", false);
    let busy = failed(&state, "disk busy");
    assert_ignored(&mut state, 1, busy);
}

#[test]
fn assignment_is_applied_only_if_vm_and_host_are_unchanged() {
    let mut state = with_running_vm();
    state.report(1, VmReport { restarts: 5, ..state.report_of("web", Phase::Running) });
    let assign = |state: &mut TestState, placement: &VmPlacement| {
        let before = state.vm("web").assigned;
        let changed_hosts = state.assign(placement.clone()).changed_hosts;
        assert_eq!(changed_hosts.is_empty(), state.vm("web").assigned == before);
        changed_hosts
    };
    let placement = state.placement("web", 2);
    assert_eq!(assign(&mut state, &placement), [], "the VM has a host");
    state.mark_lost(1);
    for stale in [
        VmPlacement { vm: VmId(1), ..placement.clone() },
        VmPlacement { epoch: Epoch(0), ..placement.clone() },
        VmPlacement { to: NodeId(9), ..placement.clone() },
        VmPlacement { to: NodeId(1), ..placement.clone() },
    ] {
        assert_eq!(assign(&mut state, &stale), [], "{stale:?}");
    }
    assert_eq!(assign(&mut state, &placement), nodes(&[1, 2]));
    assert_eq!((state.vm("web").assigned, state.vm("web").restarts), (Some((NodeId(2), Epoch(2))), 0));
    assert_eq!(state.status("web"), (Phase::Pending, "assigned to n2"));
    assert_eq!(assign(&mut state, &placement), []);
    let free = [1, 2].map(|node| state.hosts[&NodeId(node)].free().vcpus);
    assert_eq!(free, [4, 3]);
}

#[test]
fn last_sixteen_transitions_are_kept() {
    let mut state = with_running_vm();
    for number in 1..=20 {
        let reason = format!("exit {number}");
        state.report(1, VmReport { reason, ..state.report_of("web", Phase::Failed) });
    }
    let kept: Vec<_> = state.vm("web").transitions.iter().map(|change| change.reason.clone()).collect();
    assert_eq!(kept, (5..=20).map(|number| format!("exit {number}")).collect::<Vec<_>>());
}

#[test]
fn crash_loop_does_not_push_out_why_the_vm_moved() {
    let mut state = three_hosts();
    state.run("web", spec(), 1);
    state.report_phase(1, "web", Phase::Running);
    state.mark_lost(1);
    state.assign(state.placement("web", 2));
    for number in 1..=50 {
        let reason = format!("exit {number}");
        state.report(2, VmReport { reason, ..state.report_of("web", Phase::Failed) });
    }
    let kept: Vec<_> = state.vm("web").transitions.iter().map(|change| change.reason.as_str()).collect();
    assert_eq!(kept.len(), Vm::TRANSITIONS_MAX);
    assert_eq!((kept[1], kept[2], kept[15]), ("n1 is lost", "assigned to n2", "exit 50"));
}

#[test]
fn long_reasons_do_not_push_out_a_move_or_a_freeze() {
    let mut state = three_hosts();
    state.run("web", spec(), 1);
    state.mark_lost(1);
    state.assign(state.placement("web", 2));
    let reason = "was frozen for 2.0 s".to_owned();
    state.report(2, VmReport { reason, ..state.report_of("web", Phase::Running) });
    for (number, width) in (0..60).map(|number| (number, if number < 30 { 2 } else { 1_000 })) {
        let reason = format!("{number:0width$}");
        state.report_phase(2, "web", Phase::Pending);
        state.report(2, VmReport { reason, ..state.report_of("web", Phase::Failed) });
    }
    let kept: Vec<_> = state.vm("web").transitions.iter().map(|change| change.reason.as_str()).collect();
    assert_eq!(kept[1..4], ["n1 is lost", "assigned to n2", "was frozen for 2.0 s"]);
    assert!(kept.last().unwrap().ends_with("59"), "{kept:?}");
}

#[test]
fn vm_moves_from_a_lost_host_unless_its_policy_or_volume_prevents_it() {
    let waiting = VmSpec { failover: FailoverPolicy::Wait, ..spec() };
    for (spec, moves) in [(spec(), true), (waiting, false), (with_volume(), false)] {
        let vm = Vm::new(VmId(1), name("web"), Arc::new(spec), WallMs::default());
        assert_eq!(vm.may_move(), moves);
    }
}

/// The simulator calls `check` after each command.
#[test]
fn check_panics_if_the_state_is_inconsistent() {
    let panics = |change: &dyn Fn(&mut State)| {
        let mut state = with_running_vm().inner;
        change(&mut state);
        std::panic::catch_unwind(|| state.check()).is_err()
    };
    assert!(!panics(&|_| {}));
    assert!(panics(&|state| state.level = Level(2)), "no host has that level");
    assert!(panics(&|state| state.removed.extend([NodeId(2)])), "the host is still there");
    let vm_changes: [fn(&mut Vm); 7] = [
        |vm| vm.id = VmId(1_000),
        |vm| vm.observed_generation.0 += 1,
        |vm| vm.epoch.0 += 1,
        |vm| vm.last_host = None,
        |vm| vm.hosts.clear(),
        |vm| vm.purging.extend([NodeId(1)]),
        // The hash of the state is not updated.
        |vm| vm.reason.push('x'),
    ];
    for (number, change) in vm_changes.iter().enumerate() {
        assert!(
            panics(&|state| change(Arc::make_mut(state.vms.get_mut(&name("web")).unwrap()))),
            "VM change {number}"
        );
    }
    let host_changes: [fn(&mut Host); 7] = [
        |host| host.used.vcpus += 1,
        |host| host.spec.capacity.vcpus = 0,
        |host| host.cordoned = true,
        |host| host.vms.clear(),
        |host| drop(host.vms.insert(VmId(1), name("web"))),
        |host| drop(host.purging.insert(*host.vms.keys().next().unwrap(), name("web"))),
        |host| drop(host.ports.insert((Protocol::default(), 80), name("web"))),
    ];
    for (number, change) in host_changes.iter().enumerate() {
        assert!(panics(&|state| change(state.hosts.get_mut(&NodeId(1)).unwrap())), "host change {number}");
    }
}
