//! Random states.

use super::*;

fn state_host() -> impl Strategy<Value = (NodeId, Host)> {
    ((node(), host()), any::<u64>(), any::<[bool; 3]>(), revision(), text(), option(volume_list())).prop_map(
        |(
            (node, spec),
            incarnation,
            [cordoned, leaving, lost],
            assignments_revision,
            cordon_reason,
            volumes,
        )| {
            let mut host = Host::new(spec, Incarnation(incarnation), assignments_revision);
            (host.cordoned, host.leaving, host.lost, host.cordon_reason) =
                (cordoned, leaving, lost, cordon_reason);
            host.volumes = volumes;
            (node, host)
        },
    )
}

fn state_vm() -> impl Strategy<Value = Vm> {
    let hosts = || prop::collection::btree_set(node(), 0..3);
    let ended = prop::option::of((1..u64::MAX).prop_map(Generation));
    ((vm_view(), epoch()), hosts(), hosts(), prop::collection::vec(transition(), 0..3), ended, option(node()))
        .prop_map(|((view, epoch), hosts, purging, transitions, ended, volumes_on)| {
            let mut vm = Vm::new(view.id, view.name, view.spec, view.since);
            (vm.generation, vm.wanted, vm.deleting, vm.epoch) =
                (view.generation, view.wanted, view.deleting, epoch);
            (vm.assigned, vm.phase, vm.reason) = (view.assigned, view.phase, view.reason);
            (vm.restarts, vm.observed_generation) = (view.restarts, view.observed_generation);
            (vm.artifact, vm.last_host, vm.ended) = (view.artifact, view.last_host, ended);
            (vm.hosts, vm.purging, vm.transitions) = (hosts, purging, transitions.into());
            (vm.volumes_on, vm.moves_to) = (volumes_on, volumes_on);
            vm.receiver = volumes_on.map(|node| (node, epoch));
            (vm.health, vm.address, vm.rollout) = (view.health, view.address, view.rollout);
            (vm.paused, vm.adjusted) = (view.paused, ended.zip(Some(view.generation)));
            vm.hosts.extend(vm.last_host);
            vm
        })
}

pub(super) fn change() -> impl Strategy<Value = Change> {
    let by = prop_oneof![
        fields!(Author::User { node: node(), uid: any::<u32>() }),
        person_name().prop_map(Author::Person),
        Just(Author::Unknown),
    ];
    let kinds = [
        ChangeKind::VmCreated,
        ChangeKind::VmStarted,
        ChangeKind::VmStopped,
        ChangeKind::VmDeleted,
        ChangeKind::VmUpdated,
        ChangeKind::HostJoined,
        ChangeKind::HostCordoned,
        ChangeKind::HostUncordoned,
        ChangeKind::HostRemoved,
        ChangeKind::RoleGranted,
        ChangeKind::AccessRevoked,
        ChangeKind::LoggedIn,
        ChangeKind::HostMarkedLost,
        ChangeKind::RecoveryKeySet,
        ChangeKind::VolumesChosen,
        ChangeKind::VmMoved,
        ChangeKind::VmPaused,
        ChangeKind::VmResumed,
    ];
    fields!(Change { revision: revision(), at: wall(), by: by, kind: select(kinds.to_vec()), target: text() })
}

fn session() -> impl Strategy<Value = (ClientId, Session)> {
    let answer = prop_oneof![(revision(), generation()).prop_map(Ok), request_error().prop_map(Err)];
    let answers = prop::collection::btree_map(any::<u64>(), (any::<u64>(), answer), 0..3);
    (any::<u64>(), revision(), any::<u64>(), answers).prop_map(
        |(client, last_used, forgotten_below, answers)| {
            let remembered =
                |(sequence, (fingerprint, answer))| StoredAnswer { sequence, fingerprint, answer };
            let answers = answers.into_iter().map(remembered).collect();
            (ClientId(client), Session { last_used, forgotten_below, answers })
        },
    )
}

pub(crate) fn state() -> impl Strategy<Value = State> {
    let settings = (
        [span(), span(), span()],
        any::<u32>(),
        any::<[u64; 4]>(),
        [1..=u64::MAX, 1..=u64::MAX, 1..=u64::MAX],
    )
        .prop_map(
            |(
                [lease_ttl, kill_grace, earlier_lease],
                clock_drift_ppm,
                [voters_max, sessions_max, answers_max, vms_max],
                [specs_bytes_max, host_bytes_max, changes_max],
            )| {
                Settings {
                    lease_ttl,
                    clock_drift_ppm,
                    kill_grace,
                    earlier_lease,
                    voters_max,
                    sessions_max,
                    answers_max,
                    vms_max,
                    specs_bytes_max,
                    host_bytes_max,
                    changes_max,
                }
            },
        );
    (
        (any::<u64>(), settings, revision(), level()),
        prop::collection::vec(state_host(), 0..3),
        prop::collection::btree_set(node(), 0..3),
        prop::collection::vec(state_vm(), 0..3),
        (revision(), prop::collection::vec(session(), 0..3)),
        (prop::collection::vec(person(), 0..3), prop::collection::vec(change(), 0..3), keyring()),
    )
        .prop_map(
            |((cluster, settings, revision, level), hosts, removed, vms, (floor, sessions), records)| {
                let mut head = State::new(ClusterId(cluster), settings, revision);
                head.level = level;
                head.sessions = Sessions::restore(floor, sessions);
                (head.people, head.changes) =
                    (records.0.into_iter().collect(), records.1.into_iter().collect());
                head.keyring = records.2;
                let vms: BTreeMap<_, _> = vms.into_iter().map(|vm| (vm.name.clone(), vm)).collect();
                State::restore(head, hosts, removed, vms.into_values())
            },
        )
}
