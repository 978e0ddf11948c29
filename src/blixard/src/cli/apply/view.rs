//! The plan of `blixard apply`. Scripts read these fields: add new ones, but never rename or remove any.

use serde::Serialize;

use crate::cli::output::{Output, Show};
use crate::cli::plan::Step;
use crate::cli::view::Delta;

const ACTIONS: [&str; 4] = ["create", "update", "start", "delete"];

#[derive(Debug, Serialize)]
pub(super) struct Plan {
    dry_run: bool,
    /// The VMs that change.
    pub(super) vms: Vec<Entry>,
    unchanged: usize,
}

#[derive(Debug, Default, Serialize)]
pub(super) struct Entry {
    name: String,
    /// A word of [`ACTIONS`].
    action: &'static str,
    changes: Vec<Delta>,
    /// The changes for which the VM restarts.
    restart: Vec<&'static str>,
    group: Option<String>,
    starts: bool,
}

impl Plan {
    pub(super) fn new(plan: &super::Plan, dry_run: bool) -> Self {
        let mut vms: Vec<Entry> = plan.steps.iter().filter_map(Entry::new).collect();
        let unchanged = plan.steps.len() - vms.len();
        let names = plan.pruned.iter().map(|vm| vm.name.to_string());
        vms.extend(names.map(|name| Entry { name, action: "delete", ..Entry::default() }));
        Self { dry_run, vms, unchanged }
    }
}

impl Entry {
    fn new(step: &Step) -> Option<Self> {
        let action = match step.before {
            None => "create",
            Some(_) if !step.changes.is_empty() => "update",
            Some(_) if step.starts => "start",
            Some(_) => return None,
        };
        Some(Self {
            name: step.name.to_string(),
            action,
            changes: step.changes.clone(),
            restart: step.restart.clone(),
            group: step.spec.group().map(String::from),
            starts: step.starts,
        })
    }

    fn text(&self, output: Output) -> String {
        let how = match self.action {
            "create" | "update" if self.starts => " and start",
            "update" if self.restart.is_empty() => " without a restart",
            _ => "",
        };
        let mut text = format!("{}: {}{how}\n", self.name, self.action);
        text.extend(self.changes.iter().map(|change| change.table(output)));
        if !self.restart.is_empty() {
            let turn = self.group.as_ref().map(|group| format!(" (one at a time in group {group})"));
            text += &format!("  needs a restart: {}{}\n", self.restart.join(", "), turn.unwrap_or_default());
        }
        text
    }
}

impl Show for Plan {
    fn table(&self, output: Output) -> String {
        if self.vms.is_empty() {
            return "No changes.\n".into();
        }
        let mut text: String = self.vms.iter().map(|vm| vm.text(output)).collect();
        for action in ACTIONS {
            let count = self.vms.iter().filter(|vm| vm.action == action).count();
            text.extend((count > 0).then(|| format!("{count} to {action}, ")));
        }
        text + &format!("{} unchanged\n", self.unchanged)
    }
}
