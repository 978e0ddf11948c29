//! Specs, reports, hosts.

use std::collections::BTreeMap;

use crate::codec::wire::*;
use crate::command::HostSpec;
use crate::hypervisor::{Run, VmReport};
use crate::member::Member;
use crate::secrets::{KeyCopy, Reader, Secret, Secrets};
use crate::spec::{
    FailoverPolicy, Health, HealthCheck, Isolation, Phase, Port, Protocol, Resources, RestartPolicy,
    Scheduling, VmSpec, Wanted,
};

numbered!(RestartPolicy { Always = 1, OnFailure = 2, Never = 3 });
numbered!(FailoverPolicy { Move = 1, Wait = 2 });
numbered!(Isolation { Run = 1, Freeze = 2, Stop = 3 });
numbered!(Protocol { Tcp = 1, Udp = 2 });
numbered!(Wanted { Running = 1, Stopped = 2 });
numbered!(Phase {
    Stopped = 1,
    Pending = 2,
    Preparing = 3,
    Starting = 4,
    Running = 5,
    Stopping = 6,
    Failed = 7,
    Exited = 8,
    Lost = 9,
    // Known from level 3 on.
    Paused = 10,
});

message!(Resources { 1 vcpus, 2 memory_mib });
message!(Port { 1 host, 2 guest, 3 protocol });
message!(VmSpec {
    1 resources, 2 requires, 3 restart, 4 failover, 5 local_volume, 6 hypervisor, 7 payload, 8 ports,
    9 secrets, 10 on_isolation, 11 scheduling as scheduling,
    12 health, 13 balloon_mib, 14 private_network
});
message!(HealthCheck { 1 check, 2 boot_timeout, 3 unhealthy_after });
numbered!(Health { Healthy = 1, Unhealthy = 2 });
message!(Scheduling { 1 labels, 2 priority, 3 spread, 4 anti_affinity });
message!(HostSpec { 1 address, 2 capacity, 3 labels });
message!(Reader { 1 node, 2 key });
message!(KeyCopy { 1 reader, 2 by, 3 sealed });

/// Encodes secrets that are about to be sealed.
pub(crate) fn encode_secrets(secrets: &BTreeMap<String, Secret>) -> Vec<u8> {
    let mut encoded = Vec::new();
    append(&mut encoded, |out| write_open(secrets, 1, out));
    encoded
}

/// Decodes secrets that were unsealed.
pub(crate) fn decode_secrets(bytes: &[u8]) -> Result<BTreeMap<String, Secret>, CodecError> {
    let source = Source::trusted(None);
    let secrets = read_message("secrets", bytes, &source, |input| list::read(input.at(1, "secrets")));
    secrets.map_err(|error| *error)
}

fn write_open(secrets: &BTreeMap<String, Secret>, tag: u32, out: &mut Output) {
    for (name, secret) in secrets {
        out.message(tag, |out| write_fields!(out; 1 name, 2 secret));
    }
}

/// Secrets are left out if there are none. Versions below level 3 have none.
impl Field for Secrets {
    fn write(&self, tag: u32, out: &mut Output) {
        match self {
            Secrets::Open(open) if open.is_empty() => {}
            Secrets::Open(open) => out.message(tag, |out| write_open(open, 1, out)),
            Secrets::Sealed { names, key, sealed } => {
                out.message(tag, |out| write_fields!(out; 2 names, 3 key, 4 sealed));
            }
        }
    }

    fn read(input: &mut Input<'_>) -> Decoded<Self> {
        if !input.is_present()? {
            return Ok(Secrets::default());
        }
        input.message(|input| {
            let open: BTreeMap<String, Secret> = list::read(input.at(1, "VmSpec.secrets"))?;
            read_fields!(input, "Secrets"; 2 names, 3 key, 4 sealed);
            let names: Vec<String> = names;
            Ok(if names.is_empty() { Secrets::Open(open) } else { Secrets::Sealed { names, key, sealed } })
        })
    }
}

/// Left out if a VM has no wishes. Versions below level 4 know none.
mod scheduling {
    use super::*;

    pub(super) fn write(scheduling: &Scheduling, tag: u32, out: &mut Output) {
        if *scheduling != Scheduling::default() {
            out.value(tag, scheduling);
        }
    }

    pub(super) fn read(input: &mut Input<'_>) -> Decoded<Scheduling> {
        if input.is_present()? { Scheduling::get(input) } else { Ok(Scheduling::default()) }
    }
}

message!(Run { 1 vm, 2 epoch });
message!(VmReport { 1 run, 2 generation, 3 phase, 4 reason, 5 restarts, 6 artifact, 7 health });
// Versions below level 3 read and write the first two fields.
message!(Member { 1 node, 2 address, 3 incarnation as fixed, 4 key });
