use std::sync::Arc;

use blixard_node::codec::encode_state;
use blixard_node::command::HostSpec;
use blixard_node::config::Settings;
use blixard_node::ids::{ClusterId, Epoch, Incarnation, NodeId, Revision, VmId};
use blixard_node::level::Level;
use blixard_node::secrets::PrivateKey;
use blixard_node::spec::{Phase, Resources, VmName, VmSpec, Wanted};
use blixard_node::state::{Host, State, Vm};
use blixard_node::time::WallMs;
use expect_test::expect;

use super::*;
use crate::scenario::{FaultKind, Scenario};

const GIB: u64 = 1_024;

/// Three hosts with 16 GiB each. Each VM is its name, its host and its GiB. `db` has a volume.
fn model(level: Level, vms: &[(&str, u64, u64)]) -> Model {
    model_with_payloads(level, vms, 0)
}

fn model_with_payloads(level: Level, vms: &[(&str, u64, u64)], bytes: usize) -> Model {
    let host = |id: u64| {
        let labels = [("hypervisor.qemu".to_owned(), "true".to_owned())].into();
        let spec = HostSpec {
            address: format!("host-{id}:1"),
            capacity: Resources { vcpus: 64, memory_mib: 16 * GIB },
            labels,
        };
        let spec = spec.with_key(Some(PrivateKey([id as u8; 32]).public())).announcing(level);
        (NodeId(id), Host::new(spec, Incarnation(id), Revision(1)))
    };
    let vm = |(id, &(name, host, gib)): (u64, &(&str, u64, u64))| {
        let spec = VmSpec {
            local_volume: name == "db",
            payload: " ".repeat(bytes),
            ..VmSpec::new("qemu", Resources { vcpus: 1, memory_mib: gib * GIB })
        };
        let mut vm = Vm::new(VmId(id), VmName::new(name).unwrap(), Arc::new(spec), WallMs(0));
        (vm.wanted, vm.phase, vm.observed_generation) = (Wanted::Running, Phase::Pending, vm.generation);
        if host > 0 {
            (vm.phase, vm.epoch, vm.assigned, vm.last_host) =
                (Phase::Running, Epoch(1), Some((NodeId(host), Epoch(1))), Some(NodeId(host)));
        }
        vm
    };
    let mut state = State::new(ClusterId(1), Settings::default(), Revision(100));
    state.level = level;
    let state = State::restore(state, (1..=3).map(host), [], (1..).zip(vms).map(vm));
    Model::new(encode_state(&state), 1, Vec::new()).unwrap()
}

fn usual() -> Model {
    model(Level::NEWEST, &[("a", 1, 13), ("b", 2, 13), ("batch", 3, 8), ("db", 3, 1), ("web", 3, 1)])
}

fn predicted(model: &Model, ask: impl FnOnce(&mut Question)) -> Prediction {
    let (mut question, mut prediction) = (Question::default(), Prediction::default());
    ask(&mut question);
    (0..10).for_each(|seed| prediction.add(model.run(&question, seed).unwrap()));
    prediction
}

fn text(prediction: &Prediction) -> String {
    prediction.lines().iter().map(|(vms, fate)| format!("{vms}: {fate}\n")).collect()
}

#[test]
fn nothing_happens_without_a_fault() {
    let prediction = predicted(&usual(), |_| ());
    assert_eq!((text(&prediction).as_str(), prediction.leaderless_runs), ("", 0));
}

#[test]
fn nothing_happens_without_a_fault_although_large_specs_take_seconds_to_arrive() {
    let names: Vec<_> = (0..48).map(|number| format!("vm-{number}")).collect();
    let vms: Vec<_> =
        names.iter().zip((1..=3).cycle()).map(|(name, host)| (name.as_str(), host, 1)).collect();
    let mut model = model_with_payloads(Level::NEWEST, &vms, 200 << 10);
    model.round_trip = blixard_node::time::Duration::from_millis(100);
    assert_eq!(text(&predicted(&model, |_| ())), "");
}

#[test]
fn vms_of_a_dead_host_move_wait_or_find_no_room() {
    expect![[r"
        batch: does not come back: host 1 has 2048 MiB free of 8192 wanted; host 2 has 3072 MiB free of 8192 wanted
        db: down until host 3 is back: its volume is there
        web: down 4.3 to 5.2 s, then on host 1
    "]].assert_eq(&text(&predicted(&usual(), |question| {
        question.add_fault(FaultKind::HostDead, NodeId(3));
    })));
}

#[test]
fn vm_with_a_volume_runs_on_in_a_partition() {
    expect![[r"
        batch: does not come back: host 1 has 2048 MiB free of 8192 wanted; host 2 has 3072 MiB free of 8192 wanted
        web: down 1.7 to 2.6 s, then on host 1
    "]].assert_eq(&text(&predicted(&usual(), |question| question.cut_off(&[NodeId(3)]))));
}

#[test]
fn without_a_majority_all_vms_with_a_lease_stand_still() {
    let prediction = predicted(&usual(), |question| {
        [1, 2].into_iter().for_each(|id| question.add_fault(FaultKind::HostDead, NodeId(id)));
    });
    assert_eq!(prediction.leaderless_runs, 10);
    expect![[r"
        a, b, batch and web: down until most voters reach each other again: there is no leader
    "]]
    .assert_eq(&text(&prediction));
}

#[test]
fn drain_moves_vms_while_they_run() {
    expect![[r"
        batch: stays on host 3: host 1 has 1024 MiB free of 8192 wanted; host 2 has 3072 MiB free of 8192 wanted
        db and web: down at most 0.1 s, then on host 1
    "]]
        .assert_eq(&text(&predicted(&usual(), |question| question.add_fault(FaultKind::Drain, NodeId(3)))));
}

#[test]
fn new_host_takes_the_vm_that_waits() {
    let model = model(Level::NEWEST, &[("large", 0, 32)]);
    let capacity = Resources { vcpus: 8, memory_mib: 64 * GIB };
    expect![[r"
        large: runs after 0.8 to 1.2 s, on host 4
    "]]
    .assert_eq(&text(&predicted(&model, |question| question.add_host(capacity))));
}

#[test]
fn upgrade_raises_the_level_and_stops_no_vm() {
    let model = model(Level(Level::NEWEST.0 - 1), &[("web", 1, 1)]);
    let prediction = predicted(&model, |question| question.upgrade(&model));
    assert_eq!((text(&prediction).as_str(), prediction.level), ("", Some(Level::NEWEST.0)));
}

#[test]
fn scenario_names_real_hosts_and_known_faults() {
    let run = |fault: &str| {
        let text = format!("name = 'x'\n[[fault]]\nat = '1s'\n{fault}");
        let faults = Scenario::parse_for_cluster("x.toml", &text).unwrap().faults;
        usual().run(&Question { faults, ..Question::default() }, 1)
    };
    let rebooted = run("kind = 'host-reboot'\nnode = 3\nlasts = '30s'").unwrap();
    assert!(
        matches!(rebooted.vms["db"].end, Ok((NodeId(3), down)) if (30_000..35_000).contains(&down.as_millis())),
        "{rebooted:?}"
    );
    assert!(run("kind = 'crash'\nnode = 99").unwrap_err().starts_with("the cluster has no host 99"));
    assert!(run("kind = 'impostor'").unwrap_err().starts_with("what-if cannot simulate the fault impostor"));
}
