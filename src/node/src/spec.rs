//! VM specs: what a client asks for.

mod health;
mod scheduling;
mod updates;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

pub use health::{Check, Health, HealthCheck};
pub use scheduling::Scheduling;

use crate::secrets::Secrets;

/// Labels of a host or a VM, or those that a VM requires.
pub type Labels = BTreeMap<String, String>;

/// A VM name: 1 to 63 of `a-z`, `0-9` and `-`, beginning and ending with a letter or digit (an RFC
/// 1123 label).
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct VmName(Arc<str>);

impl VmName {
    /// The longest name, in bytes.
    pub const LEN_MAX: usize = 63;

    /// Checks `name`.
    ///
    /// # Errors
    /// If `name` is not a valid VM name.
    pub fn new(name: impl AsRef<str>) -> Result<Self, InvalidName> {
        let name = name.as_ref();
        let is_edge = |c: &u8| c.is_ascii_lowercase() || c.is_ascii_digit();
        let bytes = name.as_bytes();
        let edges = bytes.first().is_some_and(is_edge) && bytes.last().is_some_and(is_edge);
        if edges && bytes.len() <= Self::LEN_MAX && bytes.iter().all(|c| is_edge(c) || *c == b'-') {
            Ok(Self(name.into()))
        } else {
            Err(InvalidName { name: name.into() })
        }
    }

    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for VmName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for VmName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// The error for an invalid [`VmName`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{name:?} is not a VM name: use 1 to 63 of a-z, 0-9 and '-', beginning and ending with a letter or digit"
)]
pub struct InvalidName {
    pub name: String,
}

/// CPU and memory, offered by a host or requested by a VM.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Default)]
pub struct Resources {
    pub vcpus: u32,
    pub memory_mib: u64,
}

impl Resources {
    /// Whether `other` fits into these resources.
    #[must_use]
    pub fn holds(self, other: Self) -> bool {
        other.vcpus <= self.vcpus && other.memory_mib <= self.memory_mib
    }

    /// The saturating sum.
    #[must_use]
    pub fn plus(self, other: Self) -> Self {
        Self {
            vcpus: self.vcpus.saturating_add(other.vcpus),
            memory_mib: self.memory_mib.saturating_add(other.memory_mib),
        }
    }

    /// The saturating difference.
    #[must_use]
    pub fn minus(self, other: Self) -> Self {
        Self {
            vcpus: self.vcpus.saturating_sub(other.vcpus),
            memory_mib: self.memory_mib.saturating_sub(other.memory_mib),
        }
    }
}

/// The host's reaction when a VM exits that should run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Default)]
pub enum RestartPolicy {
    /// Start it again.
    #[default]
    Always,
    /// Start it again, unless the guest powered off.
    OnFailure,
    Never,
}

/// The cluster's reaction when a VM's host is lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Default)]
pub enum FailoverPolicy {
    /// Start it on another host.
    #[default]
    Move,
    /// Wait for the host.
    Wait,
}

/// The treatment of a VM whose host has no lease, because it does not reach the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Isolation {
    /// It runs on. Only for VMs that never move to another host.
    Run,
    /// It is frozen, and continues when the host has a lease again.
    Freeze,
    /// It is killed, and started again when the host has a lease.
    Stop,
}

/// The protocol of a forwarded port.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub enum Protocol {
    #[default]
    Tcp,
    Udp,
}

impl fmt::Display for Protocol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Tcp => "tcp",
            Self::Udp => "udp",
        })
    }
}

/// A port of the host that is forwarded to a port of the guest. Two VMs cannot share a host's port.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Port {
    pub host: u16,
    pub guest: u16,
    pub protocol: Protocol,
}

/// A port of a host.
pub type HostPort = (Protocol, u16);

/// The description of a VM.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VmSpec {
    pub resources: Resources,
    /// Labels that the host must have.
    pub requires: Labels,
    pub restart: RestartPolicy,
    pub failover: FailoverPolicy,
    /// The VM has a volume on its first host. It can never run on another one, whatever `failover`
    /// says.
    pub local_volume: bool,
    /// The name of the backend that runs the VM, such as `process` or `qemu`.
    pub hypervisor: String,
    /// The configuration of the backend, such as a command or an image. Only the backend reads it.
    pub payload: String,
    /// The forwarded ports.
    pub ports: Vec<Port>,
    pub secrets: Secrets,
    /// See [`VmSpec::isolation`].
    pub on_isolation: Option<Isolation>,
    pub scheduling: Scheduling,
    pub health: Option<HealthCheck>,
    /// The memory that the guest is asked to get by with, in MiB. The host still reserves all of `resources`.
    pub balloon_mib: Option<u64>,
    /// The VM has an address in the cluster's private network.
    pub private_network: bool,
}

impl Hash for VmSpec {
    fn hash<H: Hasher>(&self, state: &mut H) {
        let Self { resources, requires, restart, failover, local_volume, hypervisor, .. } = self;
        (resources, requires, restart, failover, local_volume, hypervisor).hash(state);
        (&self.payload, &self.ports, &self.secrets).hash(state);
        // Versions below level 4 do not know these.
        if let Some(isolation) = self.on_isolation {
            isolation.hash(state);
        }
        if self.scheduling != Scheduling::default() {
            self.scheduling.hash(state);
        }
        if self.has_guest_options() {
            (&self.health, self.balloon_mib, self.private_network).hash(state);
        }
    }
}

impl VmSpec {
    /// The largest number of `ports`.
    pub const PORTS_LEN_MAX: usize = 64;
    /// The longest `payload`, in bytes.
    pub const PAYLOAD_LEN_MAX: usize = 256 * 1024;
    /// The largest number of labels.
    pub const REQUIRES_LEN_MAX: usize = 64;
    /// The longest label key or value, in bytes.
    pub const LABEL_LEN_MAX: usize = 253;

    /// A VM that the backend `hypervisor` runs, without any options.
    #[must_use]
    pub fn new(hypervisor: impl Into<String>, resources: Resources) -> Self {
        Self {
            resources,
            requires: Labels::new(),
            restart: RestartPolicy::default(),
            failover: FailoverPolicy::default(),
            local_volume: false,
            hypervisor: hypervisor.into(),
            payload: String::new(),
            ports: Vec::new(),
            secrets: Secrets::default(),
            on_isolation: None,
            scheduling: Scheduling::default(),
            health: None,
            balloon_mib: None,
            private_network: false,
        }
    }

    /// Whether the spec has a part that needs [`Level::GUESTS`](crate::level::Level::GUESTS).
    pub(crate) fn has_guest_options(&self) -> bool {
        self.health.is_some() || self.balloon_mib.is_some() || self.private_network
    }

    /// Whether the VM may start on another host while its own is lost.
    #[must_use]
    pub fn may_move(&self) -> bool {
        self.failover == FailoverPolicy::Move && !self.local_volume
    }

    /// The treatment of the VM while its host has no lease. A VM that never moves runs on by default.
    #[must_use]
    pub fn isolation(&self) -> Isolation {
        let default = if self.may_move() { Isolation::Freeze } else { Isolation::Run };
        self.on_isolation.unwrap_or(default)
    }

    /// The same spec with other secrets. A spec without secrets is not copied, nor is one for which
    /// `change` returns none.
    #[must_use]
    pub fn with_secrets(self: &Arc<Self>, change: impl FnOnce(&Secrets) -> Option<Secrets>) -> Arc<Self> {
        if self.secrets.is_empty() {
            return self.clone();
        }
        change(&self.secrets)
            .map_or_else(|| self.clone(), |secrets| Arc::new(Self { secrets, ..Self::clone(self) }))
    }

    /// Checks the limits.
    ///
    /// # Errors
    /// A sentence with the value and its limit.
    pub fn validate(&self) -> Result<(), String> {
        if self.resources.vcpus == 0 {
            return Err("vcpus is 0: a VM needs at least 1".into());
        }
        if self.resources.memory_mib == 0 {
            return Err("memory is 0 MiB: a VM needs at least 1".into());
        }
        if self.on_isolation == Some(Isolation::Run) && self.may_move() {
            return Err("on_isolation is \"run\", but the VM may move and would run twice: also set \
                        failover = \"wait\""
                .into());
        }
        if self.payload.len() > Self::PAYLOAD_LEN_MAX {
            let (len, max) = (self.payload.len(), Self::PAYLOAD_LEN_MAX);
            return Err(format!("the configuration has {len} bytes: at most {max} are stored"));
        }
        if self.hypervisor.is_empty() || self.hypervisor.len() > Self::LABEL_LEN_MAX {
            return Err(format!("hypervisor {:?} is not the name of a backend", self.hypervisor));
        }
        let memory = self.resources.memory_mib;
        if let Some(balloon) = self.balloon_mib.filter(|balloon| !(1..=memory).contains(balloon)) {
            return Err(format!("balloon is {balloon} MiB: use 1 MiB up to the VM's memory of {memory} MiB"));
        }
        self.health.iter().try_for_each(HealthCheck::validate)?;
        self.validate_ports()?;
        self.secrets.validate()?;
        self.scheduling.validate()?;
        validate_labels(&self.requires)
    }

    fn validate_ports(&self) -> Result<(), String> {
        if self.ports.len() > Self::PORTS_LEN_MAX {
            return Err(format!("{} ports: at most {}", self.ports.len(), Self::PORTS_LEN_MAX));
        }
        let mut taken = BTreeSet::new();
        for port in &self.ports {
            if port.host == 0 || port.guest == 0 {
                return Err(format!("port {}:{}: ports go from 1 to 65535", port.host, port.guest));
            }
            if !taken.insert((port.protocol, port.host)) {
                return Err(format!("the host's port {}/{} is named twice", port.host, port.protocol));
            }
        }
        Ok(())
    }

    /// The size of the spec as the cluster's limit counts it, in bytes.
    ///
    /// All replicas must agree on it. It is therefore independent of the encoding, and a change
    /// needs a new feature level.
    #[must_use]
    pub fn size(&self) -> u64 {
        let ports = self.ports.len() * ITEM_SIZE;
        let labels = size_of_labels(&self.requires) + self.scheduling.size();
        let check = self.health.as_ref().map_or(0, |health| health.check.len());
        (self.payload.len() + self.hypervisor.len() + check + labels + ports + self.secrets.size()) as u64
    }

    /// The ports of the host that the VM needs.
    pub fn host_ports(&self) -> impl Iterator<Item = HostPort> {
        self.ports.iter().map(|port| (port.protocol, port.host))
    }
}

/// The size of a label or port, without its texts.
const ITEM_SIZE: usize = 16;

fn size_of_labels(labels: &Labels) -> usize {
    labels.iter().map(|(key, value)| key.len() + value.len() + ITEM_SIZE).sum()
}

/// Checks the limits of `labels`.
///
/// # Errors
/// A sentence with the value and its limit.
pub fn validate_labels(labels: &Labels) -> Result<(), String> {
    if labels.len() > VmSpec::REQUIRES_LEN_MAX {
        return Err(format!("{} labels: at most {}", labels.len(), VmSpec::REQUIRES_LEN_MAX));
    }
    for (key, value) in labels {
        if key.is_empty() || key.len() > VmSpec::LABEL_LEN_MAX || value.len() > VmSpec::LABEL_LEN_MAX {
            return Err(format!("label {key:?}={value:?}: keys have 1 to 253 bytes, values at most 253"));
        }
    }
    Ok(())
}

/// The state that the client wants a VM to be in.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Default)]
pub enum Wanted {
    Running,
    #[default]
    Stopped,
}

/// The status of a VM, as its agent last reported it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub enum Phase {
    #[default]
    Stopped,
    /// The VM has no host yet, or its host has not begun to start it.
    Pending,
    /// The host builds or fetches what the VM needs.
    Preparing,
    Starting,
    Running,
    Stopping,
    /// The VM has crashed or could not start. The host will try again.
    Failed,
    /// The VM has exited, and its restart policy does not start it again.
    Exited,
    /// The host is lost.
    Lost,
    /// The VM is paused: on request, or because it fills the host's disk. It does not move to another host.
    Paused,
}

impl Phase {
    pub const ALL: [Self; 10] = [
        Self::Stopped,
        Self::Pending,
        Self::Preparing,
        Self::Starting,
        Self::Running,
        Self::Stopping,
        Self::Failed,
        Self::Exited,
        Self::Lost,
        Self::Paused,
    ];
}

impl fmt::Display for Phase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Stopped => "stopped",
            Self::Pending => "pending",
            Self::Preparing => "preparing",
            Self::Starting => "starting",
            Self::Running => "running",
            Self::Paused => "paused",
            Self::Stopping => "stopping",
            Self::Failed => "failed",
            Self::Exited => "exited",
            Self::Lost => "lost",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resources_fit_only_if_cpus_and_memory_fit() {
        let host = Resources { vcpus: 4, memory_mib: 1_000 };
        assert!(host.holds(host));
        assert!(!host.holds(Resources { vcpus: 5, memory_mib: 1 }));
        assert!(!host.holds(Resources { vcpus: 1, memory_mib: 1_001 }));
    }

    #[test]
    fn sums_and_differences_of_resources_saturate() {
        let some = Resources { vcpus: 4, memory_mib: 1_000 };
        let max = Resources { vcpus: u32::MAX, memory_mib: u64::MAX };
        let other = Resources { vcpus: 1, memory_mib: 24 };
        assert_eq!(some.plus(other), Resources { vcpus: 5, memory_mib: 1_024 });
        assert_eq!(some.minus(other), Resources { vcpus: 3, memory_mib: 976 });
        assert_eq!((some.plus(max), some.minus(max)), (max, Resources::default()));
    }

    #[test]
    fn vm_name_is_a_label_of_1_to_63_bytes() {
        let longest = "x".repeat(VmName::LEN_MAX);
        for valid in ["a", "7", "web-1", "0--a", &longest] {
            assert_eq!(VmName::new(valid).unwrap().as_str(), valid);
        }
        for invalid in ["", "-web", "web-", "Web", "we b", "w.b", "wéb", &(longest + "x")] {
            assert_eq!(VmName::new(invalid), Err(InvalidName { name: invalid.to_owned() }));
        }
    }

    /// Changes a valid spec, then expects an error that begins with `expected`, or none if that is
    /// empty.
    fn check(expected: &str, change: impl Fn(&mut VmSpec)) {
        let mut spec = VmSpec::new("process", Resources { vcpus: 1, memory_mib: 1 });
        change(&mut spec);
        match spec.validate() {
            Ok(()) => assert!(expected.is_empty(), "{spec:?} is accepted"),
            Err(error) => assert!(!expected.is_empty() && error.starts_with(expected), "{error}"),
        }
    }

    #[test]
    fn spec_outside_its_limits_is_refused() {
        check("", |_| {});
        check("vcpus is 0", |spec| spec.resources.vcpus = 0);
        check("memory is 0 MiB", |spec| spec.resources.memory_mib = 0);
        for (len, expected) in
            [(1, ""), (262_144, ""), (262_145, "the configuration has 262145 bytes"), (300_000, "the conf")]
        {
            check(expected, |spec| spec.payload = "x".repeat(len));
        }
        for (len, expected) in
            [(0, "hypervisor \"\""), (253, ""), (254, "hypervisor \"x"), (300, "hypervisor \"x")]
        {
            check(expected, |spec| spec.hypervisor = "x".repeat(len));
        }
        check("65 labels", |spec| spec.requires = many_labels(65));
    }

    #[test]
    fn ports_are_not_0_and_not_used_twice() {
        use Protocol::{Tcp, Udp};
        let port = |host, guest, protocol| Port { host, guest, protocol };
        check("port 0:80", |spec| spec.ports = vec![port(0, 80, Tcp)]);
        check("port 80:0", |spec| spec.ports = vec![port(80, 0, Tcp)]);
        check("", |spec| spec.ports = vec![port(80, 80, Tcp), port(80, 80, Udp), port(81, 80, Tcp)]);
        check("the host's port 80/udp is named twice", |spec| {
            spec.ports = vec![port(80, 1, Udp), port(80, 2, Udp)];
        });
        for (count, expected) in [(64, ""), (65, "65 ports: at most 64"), (70, "70 ports")] {
            check(expected, |spec| spec.ports = (1..=count).map(|number| port(number, 1, Tcp)).collect());
        }
    }

    fn many_labels(count: u32) -> Labels {
        (0..count).map(|number| (number.to_string(), String::new())).collect()
    }

    #[test]
    fn labels_outside_their_limits_are_refused() {
        let is_valid = |key: usize, value: usize| {
            validate_labels(&[("k".repeat(key), "v".repeat(value))].into()).is_ok()
        };
        assert!(is_valid(1, 0) && is_valid(1, 253) && is_valid(253, 1) && is_valid(253, 253));
        assert!(!is_valid(0, 1) && !is_valid(254, 1) && !is_valid(300, 1));
        assert!(!is_valid(1, 254) && !is_valid(1, 300));
        assert_eq!(
            [63, 64, 65, 70].map(|count| validate_labels(&many_labels(count)).is_ok()),
            [true, true, false, false]
        );
    }
}
