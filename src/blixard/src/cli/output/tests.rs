//! Results in each format.

use std::sync::Arc;

use blixard_node::command::HostSpec;
use blixard_node::error::RequestError;
use blixard_node::ids::{ClusterId, Epoch, Generation, Incarnation, NodeId, Revision, VmId};
use blixard_node::level::Level;
use blixard_node::request::{ClusterView, MemberView, Role, Transition, VmView};
use blixard_node::spec::{self, Labels, Phase, Protocol, Resources, RestartPolicy, VmName, VmSpec, Wanted};
use blixard_node::time::{Duration, WallMs};
use expect_test::{Expect, expect};

use super::*;
use crate::cli::view::{PortRow, Vm, VmDetail, VmList};

const NOW: u64 = 1_800_000_000_000;

fn output(format: Format) -> Output {
    Output { color: false, ..Output::new(format, NOW) }
}

fn check(format: Format, shown: &impl Show, expected: Expect) {
    expected.assert_eq(&output(format).render(shown));
}

fn vm(name: &str, phase: Phase) -> VmView {
    let spec = VmSpec {
        requires: Labels::from([("zone".into(), "a".into())]),
        restart: RestartPolicy::OnFailure,
        payload: "command = [\"sleep\", \"9\"]\n".into(),
        ..VmSpec::new("process", Resources { vcpus: 2, memory_mib: 2_048 })
    };
    VmView {
        id: VmId(12),
        name: VmName::new(name).unwrap(),
        spec: Arc::new(spec),
        generation: Generation(3),
        wanted: Wanted::Running,
        deleting: false,
        assigned: Some((NodeId(2), Epoch(4))),
        phase,
        reason: String::new(),
        since: WallMs(NOW - 150_000),
        restarts: 0,
        observed_generation: Generation(3),
        artifact: None,
        last_host: None,
        volumes_on: None,
        lacks: Vec::new(),
        health: None,
        address: None,
        rollout: None,
        paused: false,
    }
}

fn vms() -> VmList {
    let pending = VmView {
        assigned: None,
        reason: "no host has room".into(),
        observed_generation: Generation(2),
        artifact: None,
        last_host: None,
        volumes_on: None,
        restarts: 4,
        ..vm("a-database-with-a-name", Phase::Pending)
    };
    VmList { revision: 77, vms: [pending, vm("web", Phase::Running)].iter().map(Vm::from).collect() }
}

fn ports() -> Vec<spec::Port> {
    let port = |host, guest, protocol| spec::Port { host, guest, protocol };
    vec![port(8_080, 80, Protocol::Tcp), port(53, 53, Protocol::Udp)]
}

fn event() -> Event {
    let event = Transition {
        revision: Revision(7),
        at: WallMs(NOW),
        phase: Phase::Pending,
        reason: "assigned to n2".into(),
        host: Some(NodeId(2)),
    };
    Event::new("web", &event)
}

fn port_list() -> PortList {
    let row = PortRow {
        vm: "web".into(),
        phase: "running".into(),
        node: Some(2),
        address: Some("10.0.0.2".into()),
        host_port: 8_080,
        guest_port: 80,
        protocol: "tcp".into(),
        host_only: false,
    };
    let local = PortRow { address: Some("127.0.0.1".into()), host_only: true, ..row.clone() };
    let ipv6 = PortRow { address: Some("fd00::1".into()), ..row.clone() };
    let stopped = PortRow { node: None, address: None, phase: "stopped".into(), ..row.clone() };
    PortList { revision: 9, ports: vec![row, local, ipv6, stopped] }
}

fn cluster() -> Cluster {
    let member = MemberView {
        node: NodeId(1),
        incarnation: Incarnation(0xfeed),
        address: "10.0.0.1:7001".into(),
        role: Role::Leader,
        healthy: true,
        awaited: false,
        cordoned: false,
        cordon_reason: String::new(),
        level: Level(3),
        leaving: false,
        capacity: Resources { vcpus: 8, memory_mib: 16_384 },
        used: Resources { vcpus: 2, memory_mib: 1_000 },
        labels: Labels::new(),
        last_contact: Some(Duration::from_millis(1_250)),
        lost_in: Some(Duration::from_millis(2_900)),
        stranded: Vec::new(),
        lag: Some(0),
        vms: 1,
    };
    let lost = MemberView {
        node: NodeId(12),
        role: Role::Worker,
        healthy: false,
        cordoned: true,
        cordon_reason: "new disks".into(),
        level: Level(2),
        last_contact: None,
        lag: None,
        ..member.clone()
    };
    let labels = [(HostSpec::LOW_ON_SPACE.into(), "true".into())].into();
    let silent = MemberView { node: NodeId(13), healthy: true, cordoned: false, labels, ..lost.clone() };
    Cluster::from(&ClusterView {
        cluster: ClusterId(0xabc),
        answered_by: NodeId(1),
        leader: Some(NodeId(1)),
        term: 7,
        revision: Revision(1_234),
        level: Level(2),
        next_id: None,
        lost_after: Some(Duration::from_millis(4_004)),
        members: vec![member, lost, silent],
    })
}

#[test]
fn results_as_tables() {
    let output = output(Format::Table);
    let stopped = VmView {
        assigned: None,
        last_host: Some(NodeId(2)),
        artifact: Some("/nix/store/abc-microvm-web".into()),
        spec: Arc::new(VmSpec { ports: ports(), ..VmSpec::clone(&vm("web", Phase::Stopped).spec) }),
        wanted: Wanted::Stopped,
        ..vm("web", Phase::Stopped)
    };
    let crashed = Transition {
        revision: Revision(7),
        at: WallMs(0),
        phase: Phase::Failed,
        reason: "the guest panicked".into(),
        host: Some(NodeId(2)),
    };
    let tables = [
        output.render(&vms()),
        output.render(&VmDetail::new(Vm::from(&vm("web", Phase::Running)), &[])),
        output.render(&VmDetail::new(Vm::from(&stopped), &[crashed])),
        output.render(&event()),
        output.render(&Events { revision: 1, events: Vec::new() }),
        output.render(&port_list()),
        output.render(&PortList { revision: 1, ports: Vec::new() }),
        output.render(&cluster()),
    ];
    expect![[r#"
        NAME                    PHASE    NODE  RESTARTS  SINCE  REASON
        a-database-with-a-name  pending  -     4         2m     no host has room
        web                     running  2     0         2m

        web: running on node 2 for 2m
          needs       2 vCPUs, 2GiB
          hypervisor  process
          restart     on-failure
          failover    move
          requires    zone=a
          epoch       4
          generation  3

        web: stopped for 2m
          last host   node 2
          last end    1970-01-01T00:00:00.000Z: the guest panicked
          needs       2 vCPUs, 2GiB
          hypervisor  process
          restart     on-failure
          failover    move
          requires    zone=a
          port        8080:80/tcp
          port        53:53/udp
          artifact    /nix/store/abc-microvm-web
          generation  3

        2027-01-15T08:00:00.000Z  web: pending on node 2: assigned to n2

        There are no events.

        VM   ADDRESS             GUEST  NODE  PHASE    REACHABLE FROM
        web  10.0.0.2:8080/tcp   80     2     running  the network of node 2
        web  127.0.0.1:8080/tcp  80     2     running  node 2 only
        web  [fd00::1]:8080/tcp  80     2     running  the network of node 2
        web  8080/tcp            80     -     stopped  nowhere: the VM has no host

        There are no ports.

        cluster 0000000000000abc  term 7  leader node 1  revision 1234  level 2  answered by node 1
        VMs of a silent host move after 4.0s

        NODE  ROLE    HEALTH                                      CONTACT   LAG  VMS  VCPUS  MEMORY         ADDRESS
        1     leader  silent, VMs move in 2.9s, supports level 3  1.2s ago  0    1    2/8    1000MiB/16GiB  10.0.0.1:7001
        12    worker  lost, cordoned (new disks)                  -         -    1    2/8    1000MiB/16GiB  10.0.0.1:7001
        13    worker  unknown, low on disk space                  -         -    1    2/8    1000MiB/16GiB  10.0.0.1:7001
    "#]].assert_eq(&tables.join("\n"));
}

#[test]
fn results_as_json_and_yaml() {
    let web = Vm::from(&vm("web", Phase::Running));
    check(
        Format::Json,
        &VmList { revision: 77, vms: vec![web.clone()] },
        expect![[r#"
            {
              "revision": 77,
              "vms": [
                {
                  "name": "web",
                  "id": 12,
                  "phase": "running",
                  "reason": "",
                  "wanted": "running",
                  "deleting": false,
                  "node": 2,
                  "epoch": 4,
                  "last_node": null,
                  "volumes_on": null,
                  "generation": 3,
                  "observed_generation": 3,
                  "restarts": 0,
                  "since": "2027-01-15T07:57:30.000Z",
                  "artifact": null,
                  "health": null,
                  "rollout": null,
                  "address": null,
                  "paused": false,
                  "spec": {
                    "vcpus": 2,
                    "memory_mib": 2048,
                    "hypervisor": "process",
                    "restart": "on-failure",
                    "failover": "move",
                    "on_isolation": "freeze",
                    "local_volume": false,
                    "requires": {
                      "zone": "a"
                    },
                    "labels": {},
                    "priority": 0,
                    "spread": "",
                    "anti_affinity": "",
                    "ports": [],
                    "wait": null,
                    "boot_timeout": null,
                    "unhealthy_after": null,
                    "balloon_mib": null,
                    "secrets": [],
                    "payload": "command = [\"sleep\", \"9\"]\n"
                  }
                }
              ]
            }
        "#]],
    );
    check(
        Format::Yaml,
        &VmDetail::new(web, &[]),
        expect![[r#"
            name: web
            id: 12
            phase: running
            reason: ""
            wanted: running
            deleting: false
            node: 2
            epoch: 4
            last_node: null
            volumes_on: null
            generation: 3
            observed_generation: 3
            restarts: 0
            since: "2027-01-15T07:57:30.000Z"
            artifact: null
            health: null
            rollout: null
            address: null
            paused: false
            spec:
              vcpus: 2
              memory_mib: 2048
              hypervisor: process
              restart: on-failure
              failover: move
              on_isolation: freeze
              local_volume: false
              requires:
                zone: a
              labels: {}
              priority: 0
              spread: ""
              anti_affinity: ""
              ports: []
              wait: null
              boot_timeout: null
              unhealthy_after: null
              balloon_mib: null
              secrets: []
              payload: |
                command = ["sleep", "9"]
            last_end: null
            last_freeze: null
            volumes: null
            snapshots: []
            snapshots_unknown: []
        "#]],
    );
    let mut cluster = cluster();
    cluster.members.truncate(1);
    check(
        Format::Json,
        &cluster,
        expect![[r#"
            {
              "cluster": "0000000000000abc",
              "term": 7,
              "leader": 1,
              "answered_by": 1,
              "revision": 1234,
              "level": 2,
              "lost_after_ms": 4004,
              "members": [
                {
                  "node": 1,
                  "role": "leader",
                  "healthy": true,
                  "silent": true,
                  "awaited": false,
                  "cordoned": false,
                  "cordon_reason": "",
                  "leaving": false,
                  "low_on_space": false,
                  "level": 3,
                  "address": "10.0.0.1:7001",
                  "last_contact_ms": 1250,
                  "lost_in_ms": 2900,
                  "lag": 0,
                  "vms": 1,
                  "stranded": [],
                  "vcpus": 8,
                  "vcpus_used": 2,
                  "memory_mib": 16384,
                  "memory_mib_used": 1000,
                  "labels": {},
                  "incarnation": "000000000000feed"
                }
              ]
            }
        "#]],
    );
    let mut ports = port_list();
    ports.ports.truncate(1);
    check(
        Format::Json,
        &ports,
        expect![[r#"
        {
          "revision": 9,
          "ports": [
            {
              "vm": "web",
              "phase": "running",
              "node": 2,
              "address": "10.0.0.2",
              "host_port": 8080,
              "guest_port": 80,
              "protocol": "tcp",
              "host_only": false
            }
          ]
        }
    "#]],
    );
}

#[test]
fn yaml_quotes_text_that_looks_like_a_number() {
    let digits = Cluster { cluster: "0000000000012e45".into(), ..cluster() };
    let text = yaml(&digits);
    assert!(text.starts_with("cluster: \"0000000000012e45\"\n"), "{text}");
}

#[test]
fn colors_are_used_only_on_terminals() {
    assert!(!output(Format::Table).render(&vms()).contains('\u{1b}'));
    let colored = Output { color: true, ..output(Format::Table) };
    assert!(colored.render(&vms()).contains('\u{1b}'));
}

#[test]
fn errors_in_each_format() {
    let name = VmName::new("web").unwrap();
    let error = CliError::from(RequestError::VmNotFound { name });
    let render = |format: Format| output(format).render_failure(&error, Some("web"));
    expect![[r#"
        error[BLX-VM-002]: VM "web" not found. Run "blixard vm list" to see all VMs.
    "#]]
    .assert_eq(&render(Format::Table));
    expect![[r#"
        {
          "error": {
            "code": "BLX-VM-002",
            "message": "VM \"web\" not found. Run \"blixard vm list\" to see all VMs.",
            "name": "web",
            "exit_code": 3
          }
        }
    "#]]
    .assert_eq(&render(Format::Json));
    expect![[r#"
        error:
          code: BLX-VM-002
          message: VM "web" not found. Run "blixard vm list" to see all VMs.
          name: web
          exit_code: 3
    "#]]
    .assert_eq(&render(Format::Yaml));
}

#[test]
fn ages_and_sizes() {
    let ages: Vec<String> = [0, 119_999, 120_000, 7_200_000, 172_800_000].map(age).into();
    assert_eq!(ages, ["0s", "119s", "2m", "2h", "2d"]);
    assert_eq!([memory(0), memory(1_536), memory(2_048)], ["0MiB", "1536MiB", "2GiB"]);
    assert_eq!([span(999), span(1_999)], ["999ms", "1.9s"]);
}
