//! VMs as text for people.

use super::{Output, Show, age, memory, or_dash, phase_color, times, trimmed};
use crate::cli::view::{Created, Event, Vm, VmDetail, VmList};

/// A column of the list: its title, whether the short list has it, and its cells.
type Column<'a> = (&'a str, bool, &'a dyn Fn(&Vm) -> String);

impl Show for VmList {
    fn table(&self, output: Output) -> String {
        if self.vms.is_empty() {
            return "There are no VMs.\n".into();
        }
        let any = |has: fn(&Vm) -> bool| self.vms.iter().any(has);
        let columns: [Column<'_>; 15] = [
            ("NAME", true, &|vm| vm.name.clone()),
            ("PHASE", true, &|vm| vm.phase.clone()),
            ("HEALTH", any(|vm| vm.health.is_some()), &|vm| or_dash(vm.health.as_ref())),
            ("ROLLOUT", any(|vm| vm.rollout.is_some()), &|vm| or_dash(vm.rollout)),
            ("WANTED", any(|vm| vm.deleting), &|vm| if vm.deleting { "deleted" } else { vm.wanted }.into()),
            ("NODE", true, &|vm| or_dash(vm.node)),
            ("ADDRESS", any(|vm| vm.address.is_some()), &|vm| or_dash(vm.address.as_ref())),
            ("VCPUS", false, &|vm| vm.spec.vcpus.to_string()),
            ("MEMORY", false, &|vm| memory(vm.spec.memory_mib)),
            ("HYPERVISOR", false, &|vm| vm.spec.hypervisor.clone()),
            ("PORTS", false, &|vm| joined(vm.spec.ports.iter().map(ToString::to_string))),
            ("LABELS", false, &|vm| {
                joined(vm.spec.labels.iter().map(|(key, value)| format!("{key}={value}")))
            }),
            ("RESTARTS", true, &|vm| vm.restarts.to_string()),
            ("SINCE", true, &|vm| age(output.now_ms.saturating_sub(vm.since_ms))),
            ("REASON", true, &|vm| vm.reason.clone()),
        ];
        let columns = columns.iter().filter(|(_, is_short, _)| *is_short || output.is_wide());
        let mut table = output.new_table(&columns.clone().map(|(title, ..)| *title).collect::<Vec<_>>());
        for vm in &self.vms {
            table.add_row(columns.clone().map(|(title, _, text)| {
                let text = text(vm);
                let color = phase_color(&text).filter(|_| ["PHASE", "HEALTH", "ROLLOUT"].contains(title));
                output.cell(text, color, false)
            }));
        }
        trimmed(&table)
    }
}

fn joined(items: impl Iterator<Item = String>) -> String {
    or_dash(items.reduce(|all, item| format!("{all},{item}")))
}

impl Vm {
    /// The keys and values that `vm status` and `why` share.
    pub(in crate::cli) fn guest_lines(&self) -> impl Iterator<Item = (&'static str, String)> {
        let rollout = self.rollout.map(|step| match step {
            "waiting" => "it keeps its old spec until its turn in the group",
            "restarting" => "it stops, and starts with its new spec",
            "verifying" => "it has its new spec; the group waits until it is healthy",
            "failed" => "it has failed with its new spec; update or stop it before others of its group",
            _ => "it keeps its old spec, because the roll-out has stopped; apply the file again",
        });
        let name = &self.name;
        let lines = [
            ("check", self.spec.wait.clone()),
            ("roll-out", rollout.map(String::from)),
            ("paused", self.paused.then(|| format!("on request, until \"blixard vm resume {name}\""))),
            ("address", self.address.as_ref().map(|address| format!("{address} ({name}.internal)"))),
        ];
        lines.into_iter().filter_map(|(key, value)| Some((key, value?)))
    }
}

impl Show for Vm {
    fn table(&self, output: Output) -> String {
        let mut text = format!("{}: {}", self.name, self.phase);
        if let Some(node) = self.node {
            text += &format!(" on node {node}");
        }
        text += &format!(" for {}", age(output.now_ms.saturating_sub(self.since_ms)));
        text.extend(self.health.iter().map(|health| format!(", {health}")));
        text.extend(self.rollout.map(|step| format!(", roll-out {step}")));
        if self.deleting {
            text += ", being deleted";
        } else if self.wanted != self.phase && !self.paused {
            text += &format!(", wanted {}", self.wanted);
        }
        if self.restarts > 0 {
            text += &format!(", restarted {}", times(self.restarts));
        }
        if !self.reason.is_empty() {
            text += &format!(": {}", self.reason);
        }
        text + "\n"
    }
}

impl Show for Created {
    fn table(&self, _: Output) -> String {
        format!("{}: created, not started\n", self.0.name)
    }
}

impl Show for VmDetail {
    fn table(&self, output: Output) -> String {
        let vm = &self.vm;
        let spec = &vm.spec;
        let mut text = vm.table(output);
        let mut line = |key: &str, value: &str| text += &format!("  {key:<12}{value}\n");
        if vm.node.is_none()
            && let Some(node) = vm.last_node
        {
            line("last host", &format!("node {node}"));
        }
        for (key, event) in [("last end", &self.last_end), ("last freeze", &self.last_freeze)] {
            if let Some(Event { at, reason, .. }) = event {
                line(key, &format!("{at}: {reason}"));
            }
        }
        vm.guest_lines().for_each(|(key, value)| line(key, &value));
        let vcpus = if spec.vcpus == 1 { "vCPU" } else { "vCPUs" };
        line("needs", &format!("{} {vcpus}, {}", spec.vcpus, memory(spec.memory_mib)));
        if let Some(mib) = spec.balloon_mib {
            line("balloon", &memory(mib));
        }
        line("hypervisor", &spec.hypervisor);
        line("restart", spec.restart);
        match (vm.volumes_on, spec.local_volume) {
            (Some(node), _) => line("failover", &format!("wait (its volumes are on node {node})")),
            (None, true) => line("failover", "wait (it has a local volume)"),
            (None, false) => line("failover", spec.failover),
        }
        match spec.on_isolation {
            "run" => line("if cut off", "it runs on"),
            "stop" => line("if cut off", "it stops, and starts again afterwards"),
            _ => {}
        }
        for (key, value) in self.storage.lines(&vm.name, output) {
            line(key, &value);
        }
        for (key, value) in &spec.requires {
            line("requires", &format!("{key}={value}"));
        }
        for (key, value) in &spec.labels {
            line("label", &format!("{key}={value}"));
        }
        if spec.priority != 0 {
            line("priority", &spec.priority.to_string());
        }
        for (key, label) in [("spread over", &spec.spread), ("apart by", &spec.anti_affinity)] {
            if !label.is_empty() {
                line(key, label);
            }
        }
        for port in &spec.ports {
            line("port", &port.to_string());
        }
        for secret in &spec.secrets {
            line("secret", secret);
        }
        if let Some(artifact) = &vm.artifact {
            line("artifact", artifact);
        }
        if let Some(epoch) = vm.epoch {
            line("epoch", &epoch.to_string());
        }
        let behind = if vm.observed_generation < vm.generation { ", not acted on yet" } else { "" };
        line("generation", &format!("{}{behind}", vm.generation));
        text
    }
}
