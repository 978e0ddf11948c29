//! The requests of `blixard apply`, in their order.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use blixard_node::request::VmView;
use blixard_node::spec::VmName;
use blixard_node::state::RolloutStep;

use super::Plan;
use crate::cli::client::Client;
use crate::cli::error::{CliError, Exit};
use crate::cli::output::Output;
use crate::cli::plan::{Step, rollout_step};
use crate::cli::vm::{self, Goal};
use crate::cli::wait::{self, Until, Watch};

struct Sender<'a> {
    client: &'a mut Client,
    output: Output,
    watches: Vec<Watch>,
    failures: Vec<(VmName, CliError)>,
}

/// Sends all changes, and then waits. The leader needs no client for the rest.
pub(super) async fn run(plan: Plan, client: &mut Client, output: Output, wait: bool) -> Exit {
    let Plan { mut steps, pruned, keep_volumes } = plan;
    let mut sender = Sender { client, output, watches: Vec::new(), failures: Vec::new() };
    sender.revive(&mut steps).await;
    // A group accepts no other update until its failed VM has one.
    let has_failed =
        |step: &mut Step| step.before.as_ref().and_then(rollout_step) == Some(RolloutStep::Failed);
    let failed = steps.extract_if(.., has_failed).collect();
    // The first update that arrives has the first turn. The leader takes the others by name.
    let mut groups = BTreeSet::new();
    let is_first = |step: &mut Step| rolls_out_in(step).is_some_and(|group| groups.insert(group));
    let first = steps.extract_if(.., is_first).collect();
    let mut sent = Vec::new();
    for steps in [failed, first, steps] {
        sent.extend(sender.send_specs(steps).await);
    }
    sender.start(sent).await;
    if sender.failures.is_empty() {
        sender.delete(&pruned, keep_volumes).await;
    } else if !pruned.is_empty() {
        output.progress("No VM was deleted, because other changes have failed.");
    }
    if wait {
        sender.follow().await;
    }
    wait::report(output, &sender.failures)
}

/// The group in which a VM takes a turn to restart.
pub(super) fn rolls_out_in(step: &Step) -> Option<String> {
    step.spec.group().filter(|_| !step.restart.is_empty()).map(String::from)
}

impl Sender<'_> {
    /// Starts the exited VMs of groups, and waits for each. The leader has no roll-out for such a VM, so
    /// its failure would not protect the others.
    async fn revive(&mut self, steps: &mut Vec<Step>) {
        let is_next = |step: &Step| step.has_exited() && step.starts && step.spec.group().is_some();
        while let Some(place) = steps.iter().position(is_next) {
            let step = steps.remove(place);
            let (group, failures) = (step.spec.group().map(String::from), self.failures.len());
            let sent = self.send_specs(vec![step]).await;
            self.start(sent).await;
            self.follow().await;
            if self.failures.len() > failures {
                for Step { name, .. } in steps.extract_if(.., |step| rolls_out_in(step) == group) {
                    let error = CliError::RolloutCancelled { name: name.to_string() };
                    self.failures.push((name, error));
                }
            }
        }
    }

    /// Returns the steps that the cluster has accepted.
    async fn send_specs(&mut self, mut steps: Vec<Step>) -> Vec<Step> {
        let output = self.output;
        let send = async |client: &mut Client, step: &mut Step| step.send_spec(client, output).await;
        let results = self.client.each(steps.iter_mut().collect(), send).await;
        let mut accepted = Vec::new();
        for (step, result) in steps.into_iter().zip(results) {
            match result {
                Ok(()) => accepted.push(step),
                Err(error) => self.failures.push((step.name, error)),
            }
        }
        accepted
    }

    /// Sends one start at a time. The leader would choose the same host for all that arrive together.
    async fn start(&mut self, mut steps: Vec<Step>) {
        steps.sort_by_key(|step| Reverse(step.spec.scheduling.priority));
        let count = steps.iter().filter(|step| step.starts).count();
        if count > wait::FEW {
            self.output.progress(&format!("starting {count} VMs"));
        }
        for mut step in steps {
            let Err(error) = step.send_start(self.client).await else {
                self.client.note_progress();
                self.watches.extend(step.watch(true));
                continue;
            };
            let is_outage = error.exit() == Exit::Unavailable;
            self.failures.push((step.name, error));
            if is_outage {
                return self.output.progress("Some VMs may not be started. Run the command again.");
            }
        }
    }

    async fn delete(&mut self, vms: &[VmView], keep_volumes: bool) {
        let send = async |client: &mut Client, vm: &VmView| {
            vm::send(client, vm.name.as_str(), Some(vm.generation.0), Goal::Deleted { keep_volumes }).await
        };
        for (vm, result) in vms.iter().zip(self.client.each(vms.iter().collect(), send).await) {
            let name = vm.name.clone();
            match result {
                Ok(written) => {
                    self.watches.push(Watch::new(name, Until::Deleted, written.generation, Some(vm)));
                }
                Err(error) => self.failures.push((name, error)),
            }
        }
    }

    async fn follow(&mut self) {
        let ended = wait::follow(self.client, self.output, std::mem::take(&mut self.watches)).await;
        self.failures
            .extend(ended.into_iter().filter_map(|waited| Some((waited.name, waited.result.err()?))));
    }
}
