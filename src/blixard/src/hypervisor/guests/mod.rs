//! The inside of VMs: their first boot, and the ways in which their host reaches them.

#[cfg(not(madsim))]
pub mod access;
pub(crate) mod agent;
pub mod cloud_init;
pub mod gateway;
#[cfg(not(madsim))]
pub mod health;
pub mod identity;
#[cfg(not(madsim))]
pub(crate) mod upkeep;

use blixard_node::spec::{Check, HealthCheck, VmSpec};

use super::qemu::QemuSpec;

/// Refuses the parts of a spec that its hypervisor cannot provide.
pub fn check(spec: &VmSpec) -> Result<(), String> {
    let (hypervisor, check) = (&*spec.hypervisor, spec.health.as_ref().and_then(HealthCheck::parse));
    if hypervisor == "qemu" {
        return check_qemu(spec, check);
    }
    if spec.balloon_mib.is_some() {
        return Err(format!("{hypervisor} has no memory balloon: remove balloon, or use qemu"));
    }
    match (hypervisor, check) {
        ("process", Some(Check::Agent)) => {
            Err("a process has no guest agent: use wait = \"tcp:PORT\"".into())
        }
        ("process", _) | (_, None) => Ok(()),
        _ => Err(format!("{hypervisor} cannot check the health of a guest: remove wait, or use qemu")),
    }
}

fn check_qemu(spec: &VmSpec, check: Option<Check<'_>>) -> Result<(), String> {
    let qemu = QemuSpec::parse(&spec.payload)?;
    let secret = qemu.cloud_init.as_ref().and_then(|init| init.user_data_secret.as_deref());
    if let Some(name) = secret.filter(|name| spec.secrets.names().all(|other| other != *name)) {
        return Err(format!("user_data_secret names {name:?}, which is not in [secrets]: add it there"));
    }
    match check {
        _ if !qemu.network.has_user_nic() && !spec.ports.is_empty() => {
            Err("ports need network = \"user\": set it, or remove the ports".into())
        }
        Some(Check::Agent) if !qemu.guest_agent => Err("wait = \"agent\" needs guest_agent = true".into()),
        Some(check) if check != Check::Agent && !qemu.network.has_user_nic() => {
            Err("wait needs network = \"user\" to reach a port: set it, or use wait = \"agent\"".into())
        }
        _ => Ok(()),
    }
}

/// The beginning of a guest's text, without anything that a terminal would interpret.
fn printable(text: &str) -> String {
    text.chars().take(200).map(|c| if c.is_ascii_graphic() { c } else { ' ' }).collect()
}
