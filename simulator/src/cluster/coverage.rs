//! Coverage of the interface: the requests, errors, spec fields, settings and messages that occur in a run.

use std::collections::BTreeSet;

use blixard_node::config::Settings;
use blixard_node::request::{Consistency, Reply, Request, Write};
use blixard_node::spec::{FailoverPolicy, Isolation, Protocol, RestartPolicy, Scheduling, VmSpec};

use crate::engine::report::Item;
use crate::trace::words::{MESSAGES, OPERATIONS};
use crate::workload::kind_of;

/// The codes of the errors that a simulated client can get.
const ERRORS: [&str; 25] = [
    "BLX-VM-001",
    "BLX-VM-002",
    "BLX-VM-003",
    "BLX-VM-004",
    "BLX-VM-005",
    "BLX-VM-006",
    "BLX-VM-007",
    "BLX-VM-008",
    "BLX-VM-009",
    "BLX-VM-014",
    "BLX-HOST-001",
    "BLX-HOST-002",
    "BLX-HOST-003",
    "BLX-HOST-005",
    "BLX-HOST-006",
    "BLX-REQ-001",
    "BLX-REQ-002",
    "BLX-REQ-003",
    "BLX-REQ-004",
    "BLX-REQ-005",
    "BLX-REQ-006",
    "BLX-ACCESS-001",
    "BLX-ACCESS-002",
    "BLX-ACCESS-003",
    "BLX-ACCESS-005",
];

/// Everything that a sweep of random scenarios has to reach.
#[must_use]
pub fn all() -> Vec<Item> {
    let spec = VmSpec::new("", Default::default());
    // Correct members do not send these: snapshots travel in chunks.
    let messages = MESSAGES.iter().filter(|kind| !["raft", "snapshot", "custom"].contains(kind));
    (OPERATIONS.iter().map(|kind| ("request", *kind)))
        .chain(flags(&Request::TransferLeader { to: None }).map(|(name, _)| ("flag", name)))
        .chain(ERRORS.map(|code| ("error", code)))
        .chain(fields(&spec).map(|(name, _)| ("spec", name)))
        .chain(changed(&Settings::default()).map(|(name, _)| ("setting", name)))
        .chain(messages.map(|kind| ("message", *kind)))
        .collect()
}

/// The items that a run has reached.
#[derive(Debug, Default)]
pub(super) struct Coverage {
    items: BTreeSet<Item>,
    /// A bit for each of [`MESSAGES`].
    messages: u64,
}

impl Coverage {
    pub(super) fn new(settings: &Settings) -> Self {
        let mut coverage = Self::default();
        coverage.add("setting", &changed(settings));
        coverage
    }

    pub(super) fn request(&mut self, request: &Request) {
        self.items.insert(("request", kind_of(request)));
        self.add("flag", &flags(request));
        if let Request::Write {
            write: Write::CreateVm { spec, .. } | Write::UpdateVm { spec, .. } | Write::ApplyVm { spec, .. },
            ..
        } = request
        {
            self.add("spec", &fields(spec));
        }
    }

    pub(super) fn reply(&mut self, reply: &Reply) {
        self.items.extend(reply.as_ref().err().map(|error| ("error", error.code())));
    }

    pub(super) fn message(&mut self, kind: u64) {
        self.messages |= 1 << kind;
    }

    pub(super) fn items(&self) -> BTreeSet<Item> {
        let delivered = (0..).zip(MESSAGES).filter(|(bit, _)| self.messages >> bit & 1 == 1);
        delivered.map(|(_, kind)| ("message", *kind)).chain(self.items.iter().copied()).collect()
    }

    fn add(&mut self, group: &'static str, names: &[(&'static str, bool)]) {
        self.items.extend(names.iter().filter(|(_, occurs)| *occurs).map(|(name, _)| (group, *name)));
    }
}

fn flags(request: &Request) -> [(&'static str, bool); 7] {
    let write = if let Request::Write { write, .. } = request { Some(write) } else { None };
    [
        ("stale read", matches!(request, Request::Read { consistency: Consistency::Stale, .. })),
        ("transfer to a host", matches!(request, Request::TransferLeader { to: Some(_) })),
        ("expected generation", matches!(write, Some(Write::UpdateVm { generation: Some(_), .. }))),
        ("keep volumes", matches!(write, Some(Write::DeleteVm { keep_volumes: true, .. }))),
        ("move to a host", matches!(write, Some(Write::MoveVm { to: Some(_), .. }))),
        ("live move", matches!(write, Some(Write::MoveVm { live: true, .. }))),
        ("restart", matches!(write, Some(Write::MoveVm { restart: true, .. }))),
    ]
}

/// The patterns name all fields, so that a new one does not compile without a line here.
fn fields(spec: &VmSpec) -> [(&'static str, bool); 29] {
    let VmSpec {
        resources,
        requires,
        restart,
        failover,
        local_volume,
        hypervisor,
        payload,
        ports,
        secrets,
        on_isolation,
        scheduling,
        health,
        balloon_mib,
        private_network,
    } = spec;
    let Scheduling { labels, priority, spread, anti_affinity } = scheduling;
    [
        ("most vCPUs", resources.vcpus == u32::MAX),
        ("most memory", resources.memory_mib == u64::MAX),
        ("requires", !requires.is_empty()),
        ("most required labels", requires.len() == VmSpec::REQUIRES_LEN_MAX),
        ("restart = always", *restart == RestartPolicy::Always),
        ("restart = on-failure", *restart == RestartPolicy::OnFailure),
        ("restart = never", *restart == RestartPolicy::Never),
        ("failover = wait", *failover == FailoverPolicy::Wait),
        ("local_volume", *local_volume),
        ("unknown hypervisor", hypervisor != "sim"),
        ("payload", !payload.is_empty()),
        ("largest payload", payload.len() == VmSpec::PAYLOAD_LEN_MAX),
        ("too large payload", payload.len() > VmSpec::PAYLOAD_LEN_MAX),
        ("TCP ports", ports.iter().any(|port| port.protocol == Protocol::Tcp)),
        ("UDP ports", ports.iter().any(|port| port.protocol == Protocol::Udp)),
        ("most ports", ports.len() == VmSpec::PORTS_LEN_MAX),
        ("secrets", !secrets.is_empty()),
        ("on_isolation = run", *on_isolation == Some(Isolation::Run)),
        ("on_isolation = freeze", *on_isolation == Some(Isolation::Freeze)),
        ("on_isolation = stop", *on_isolation == Some(Isolation::Stop)),
        ("labels", !labels.is_empty()),
        ("priority", *priority != 0),
        ("highest priority", priority == Scheduling::PRIORITIES.end()),
        ("spread", !spread.is_empty()),
        ("anti_affinity", !anti_affinity.is_empty()),
        ("group", labels.contains_key(VmSpec::GROUP)),
        ("health check", health.is_some()),
        ("balloon", balloon_mib.is_some()),
        ("private network", *private_network),
    ]
}

/// Whether each setting differs from its default.
fn changed(settings: &Settings) -> [(&'static str, bool); 10] {
    macro_rules! compare {
        ($($name:ident),*) => {{
            let Settings { $($name,)* earlier_lease: _ } = Settings::default();
            [$((stringify!($name), settings.$name != $name)),*]
        }};
    }
    compare!(
        lease_ttl,
        kill_grace,
        clock_drift_ppm,
        voters_max,
        sessions_max,
        answers_max,
        vms_max,
        specs_bytes_max,
        host_bytes_max,
        changes_max
    )
}
