//! Specs as VM files. Reading such a file gives the same spec again.

use blixard_node::spec::{FailoverPolicy, RestartPolicy, Scheduling, VmSpec};
use serde::{Serialize, Serializer};
use toml::{Table, Value};

use super::{VmFile, keep, pools};
use crate::cli::{output, view};

/// The keys of a VM, in the order in which people write them.
struct Keys<'a>(Vec<(&'a str, Option<Value>)>);

impl Serialize for Keys<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.0.iter().filter_map(|(key, value)| Some((key, value.as_ref()?))))
    }
}

#[derive(Serialize)]
struct Several<'a> {
    vm: Vec<Keys<'a>>,
}

/// The text of a file with these VMs. Their secrets keep their current values.
///
/// # Errors
///
/// The payload of a VM is not TOML.
pub fn print(vms: &[VmFile]) -> Result<String, String> {
    let text = match vms {
        [vm] => toml::to_string(&keys(vm)?),
        _ => toml::to_string(&Several { vm: vms.iter().map(keys).collect::<Result<_, _>>()? }),
    };
    text.map_err(|error| error.to_string())
}

fn keys(vm: &VmFile) -> Result<Keys<'_>, String> {
    // Names each field, so that a new one cannot be forgotten here.
    let VmSpec {
        resources,
        requires,
        restart,
        failover,
        local_volume,
        hypervisor,
        payload,
        ports,
        secrets: _,
        on_isolation,
        scheduling: Scheduling { labels, priority, spread, anti_affinity },
        health: _,
        balloon_mib,
        private_network: _,
    } = &vm.spec;
    let shown = view::Spec::from(&vm.spec);
    let name = vm.name.as_deref().unwrap_or_default();
    let mut table: Table =
        payload.parse().map_err(|error| format!("the payload of VM {name:?} is not TOML: {error}"))?;
    let mut requires = requires.clone();
    for pool in pools(hypervisor, payload) {
        requires.remove(&pools::label(&pool));
    }
    let port = |port| view::Port::from(port).to_string().trim_end_matches("/tcp").to_owned();
    let ports: Vec<String> = ports.iter().map(port).collect();
    let secrets: Table = shown.secrets.into_iter().map(|name| (name, keep())).collect();
    Ok(Keys(vec![
        ("name", unless(name.is_empty(), name)),
        ("start", unless(vm.start, false)),
        ("vcpus", Some(resources.vcpus.into())),
        ("memory", Some(output::memory(resources.memory_mib).into())),
        ("balloon", balloon_mib.map(|mib| output::memory(mib).into())),
        ("ports", unless(ports.is_empty(), ports)),
        ("wait", shown.wait.map(Value::from)),
        ("boot_timeout", shown.boot_timeout.map(Value::from)),
        ("unhealthy_after", shown.unhealthy_after.map(Value::from)),
        ("restart", unless(*restart == RestartPolicy::default(), shown.restart)),
        ("failover", unless(*failover == FailoverPolicy::default(), shown.failover)),
        ("on_isolation", unless(on_isolation.is_none(), shown.on_isolation)),
        ("local_volume", unless(!local_volume, true)),
        ("priority", unless(*priority == 0, *priority)),
        ("spread", unless(spread.is_empty(), spread.as_str())),
        ("anti_affinity", unless(anti_affinity.is_empty(), anti_affinity.as_str())),
        ("labels", unless(labels.is_empty(), labels.clone())),
        ("requires", unless(requires.is_empty(), requires)),
        ("secrets", unless(secrets.is_empty(), secrets)),
        ("snapshots", table.remove("snapshots")),
        (hypervisor, Some(table.into())),
    ]))
}

fn unless(is_default: bool, value: impl Into<Value>) -> Option<Value> {
    (!is_default).then(|| value.into())
}
