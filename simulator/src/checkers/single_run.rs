//! Single run: a VM never runs twice at the same time, on two hosts or on one.
//!
//! A VM on a suspended host does not execute. A VM whose daemon is paused, unreachable or dead does.

use std::collections::{BTreeMap, BTreeSet};

use blixard_node::hypervisor::Run;
use blixard_node::ids::{NodeId, Revision, VmId};
use blixard_node::time::Time;

use super::Finding;
use crate::backends::hypervisor::{Fact, Truth};

#[derive(Debug, Default)]
pub(super) struct SingleRun {
    alive: BTreeMap<VmId, Vec<Alive>>,
    frozen: BTreeSet<NodeId>,
    starts: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Alive {
    pub(super) host: NodeId,
    pub(super) run: Run,
    pub(super) since: Time,
    /// It does not execute, because its deadline has passed.
    pub(super) frozen: bool,
}

impl SingleRun {
    pub(super) fn take(&mut self, truth: &Truth) -> Result<(), Finding> {
        let host = truth.host;
        match truth.fact {
            Fact::RunStarted { run, .. } => {
                self.starts += 1;
                let runs = self.alive.entry(run.vm).or_default();
                runs.push(Alive { host, run, since: truth.at, frozen: false });
                self.at_most_one(run.vm)
            }
            Fact::RunEnded { run, .. } => {
                if let Some(runs) = self.alive.get_mut(&run.vm) {
                    runs.retain(|alive| alive.host != host || alive.run != run);
                    if runs.is_empty() {
                        self.alive.remove(&run.vm);
                    }
                }
                Ok(())
            }
            Fact::RunFrozen { run, .. } => self.set_frozen(host, run, true),
            Fact::RunThawed { run, .. } => self.set_frozen(host, run, false),
            Fact::Frozen => {
                self.frozen.insert(host);
                Ok(())
            }
            Fact::Rebooted => {
                self.frozen.remove(&host);
                Ok(())
            }
            Fact::Thawed => {
                self.frozen.remove(&host);
                let vms: Vec<VmId> = self.on(host).map(|alive| alive.run.vm).collect();
                vms.into_iter().try_for_each(|vm| self.at_most_one(vm))
            }
            Fact::Purged { run } => match self.on(host).find(|alive| alive.run.vm == run.vm) {
                Some(_) => {
                    let message = format!("was running on host {} when that host removed its data", host.0);
                    Err(Finding::new("single-run", message).nodes([host]).vm(run.vm))
                }
                None => Ok(()),
            },
            Fact::DeadlineRaised { .. }
            | Fact::Executes { .. }
            | Fact::Boots { .. }
            | Fact::UsesVolumes { .. }
            | Fact::WrongSecrets { .. }
            | Fact::Ordered { .. } => Ok(()),
        }
    }

    fn set_frozen(&mut self, host: NodeId, run: Run, frozen: bool) -> Result<(), Finding> {
        let runs = self.alive.get_mut(&run.vm).into_iter().flatten();
        for alive in runs.filter(|alive| alive.host == host && alive.run == run) {
            alive.frozen = frozen;
        }
        self.at_most_one(run.vm)
    }

    /// All runs that are alive, also frozen ones and those on suspended hosts.
    pub(super) fn alive(&self) -> impl Iterator<Item = &Alive> {
        self.alive.values().flatten()
    }

    /// Runs that are alive on `host`.
    pub(super) fn on(&self, host: NodeId) -> impl Iterator<Item = &Alive> {
        self.alive().filter(move |alive| alive.host == host)
    }

    pub(super) fn is_frozen(&self, host: NodeId) -> bool {
        self.frozen.contains(&host)
    }

    fn executes(&self, alive: &Alive) -> bool {
        !alive.frozen && !self.is_frozen(alive.host)
    }

    /// Whether a run is alive on `host`, and not frozen.
    pub(super) fn runs(&self, host: NodeId, run: Run) -> bool {
        let mut runs = self.alive.get(&run.vm).into_iter().flatten();
        runs.any(|alive| alive.host == host && alive.run == run && !alive.frozen)
    }

    /// The runs that execute on `host`.
    pub(super) fn executing_on(&self, host: NodeId) -> impl Iterator<Item = &Alive> {
        self.on(host).filter(|alive| self.executes(alive))
    }

    /// The number of runs so far.
    pub(super) fn starts(&self) -> u64 {
        self.starts
    }

    fn at_most_one(&self, vm: VmId) -> Result<(), Finding> {
        let Some(runs) = self.alive.get(&vm) else { return Ok(()) };
        let mut executing = runs.iter().filter(|alive| self.executes(alive));
        let (Some(first), Some(second)) = (executing.next(), executing.next()) else { return Ok(()) };
        let show = |Alive { host, run, since, .. }: &Alive| {
            format!("on host {} since {since:?} (epoch {})", host.0, run.epoch.0)
        };
        let message = format!("runs twice: {}, and {}", show(first), show(second));
        Err(Finding::new("single-run", message).nodes([first.host, second.host]).vm(vm))
    }
}

/// A VM was removed from its host, because it was confirmed to have stopped, it moved while it ran, or the
/// host was marked lost. No run may be alive there, except frozen ones in the last two cases.
pub(super) fn freed(
    (vm, host, may_be_frozen): (VmId, NodeId, bool),
    revision: Revision,
    runs: &SingleRun,
) -> Result<(), Finding> {
    let counts = |alive: &&Alive| !(runs.is_frozen(host) || may_be_frozen && alive.frozen);
    let mut there = runs.on(host).filter(|alive| alive.run.vm == vm).filter(counts);
    let Some(Alive { since, .. }) = there.next() else { return Ok(()) };
    let message = format!(
        "has run on host {} since {since:?}, but entry {} records that it stopped there",
        host.0, revision.0
    );
    Err(Finding::new("confirmation", message).nodes([host]).vm(vm).index(revision.0))
}

#[cfg(test)]
mod tests {
    use blixard_node::ids::Epoch;
    use blixard_node::spec::Resources;

    use super::*;

    fn run(epoch: u64) -> Run {
        Run { vm: VmId(7), epoch: Epoch(epoch) }
    }

    fn truth(at: u64, host: u64, fact: Fact) -> Truth {
        Truth { at: Time(at), host: NodeId(host), fact }
    }

    fn started(at: u64, host: u64, epoch: u64) -> Truth {
        let (local, deadline) = (Time(at), Time(at + 100));
        let resources = Resources::default();
        truth(at, host, Fact::RunStarted { run: run(epoch), resources, local, deadline })
    }

    fn frozen(at: u64, host: u64, epoch: u64) -> Truth {
        let (local, deadline) = (Time(at), Time(at));
        truth(at, host, Fact::RunFrozen { run: run(epoch), local, deadline })
    }

    fn thawed(at: u64, host: u64, epoch: u64) -> Truth {
        let (local, deadline) = (Time(at), Time(at + 100));
        truth(at, host, Fact::RunThawed { run: run(epoch), local, deadline })
    }

    fn ended(at: u64, host: u64, epoch: u64) -> Truth {
        let (local, deadline) = (Time(at), Time(at));
        truth(at, host, Fact::RunEnded { run: run(epoch), local, deadline })
    }

    fn feed(truths: &[Truth]) -> Result<(), Finding> {
        let mut checker = SingleRun::default();
        truths.iter().try_for_each(|truth| checker.take(truth))
    }

    #[test]
    fn consecutive_runs_pass() {
        assert_eq!(feed(&[started(1, 1, 1), ended(2, 1, 1), started(2, 2, 2), ended(9, 2, 2)]), Ok(()));
    }

    #[test]
    fn runs_on_two_hosts_are_reported() {
        let finding = feed(&[started(1, 1, 1), started(2, 2, 2)]).unwrap_err();
        assert_eq!(finding.property, "single-run");
        assert_eq!(
            finding.message,
            "runs twice: on host 1 since 0.000000s (epoch 1), and on host 2 since 0.000000s (epoch 2)"
        );
    }

    #[test]
    fn vm_that_counts_as_stopped_must_not_run() {
        let mut checker = SingleRun::default();
        checker.take(&started(1, 1, 1)).expect("one run");
        let freed = |host: u64, is_lost, checker: &SingleRun| {
            super::freed((VmId(7), NodeId(host), is_lost), Revision(9), checker)
        };
        assert_eq!(freed(1, false, &checker).unwrap_err().property, "confirmation");
        assert_eq!(freed(1, true, &checker).unwrap_err().property, "confirmation");
        assert_eq!(freed(2, false, &checker), Ok(()));
        checker.take(&frozen(2, 1, 1)).expect("none");
        assert_eq!(freed(1, false, &checker).unwrap_err().property, "confirmation", "it may continue");
        assert_eq!(freed(1, true, &checker), Ok(()), "its host is lost");
        checker.take(&ended(3, 1, 1)).expect("none");
        assert_eq!(freed(1, false, &checker), Ok(()));
    }

    #[test]
    fn frozen_vm_may_run_elsewhere_but_must_not_continue_then() {
        let moved = [started(1, 1, 1), frozen(2, 1, 1), started(3, 2, 2)];
        assert_eq!(feed(&moved), Ok(()));
        assert_eq!(feed(&[&moved[..], &[ended(4, 1, 1)]].concat()), Ok(()));
        assert_eq!(feed(&[&moved[..2], &[thawed(4, 1, 1)]].concat()), Ok(()));
        assert_eq!(feed(&[&moved[..], &[thawed(4, 1, 1)]].concat()).unwrap_err().property, "single-run");
    }

    #[test]
    fn two_runs_on_one_host_are_reported() {
        assert_eq!(feed(&[started(1, 1, 1), started(2, 1, 2)]).unwrap_err().property, "single-run");
    }

    #[test]
    fn another_hosts_end_is_not_this_runs_end() {
        assert!(feed(&[started(1, 1, 1), ended(2, 2, 1), started(3, 2, 2)]).is_err());
    }

    #[test]
    fn resumed_host_must_not_bring_a_second_run() {
        let asleep = [started(1, 1, 1), truth(2, 1, Fact::Frozen), started(3, 2, 2)];
        assert_eq!(feed(&asleep), Ok(()));
        let woken = [asleep.as_slice(), &[truth(4, 1, Fact::Thawed)]].concat();
        assert_eq!(feed(&woken).unwrap_err().property, "single-run");
        let expired = [asleep.as_slice(), &[ended(4, 1, 1), truth(4, 1, Fact::Thawed)]].concat();
        assert_eq!(feed(&expired), Ok(()));
    }

    #[test]
    fn running_vm_must_not_be_purged() {
        let purged = |at, host| truth(at, host, Fact::Purged { run: run(1) });
        let finding = feed(&[started(1, 1, 2), purged(2, 1)]).unwrap_err();
        assert_eq!(finding.property, "single-run");
        assert_eq!(finding.message, "was running on host 1 when that host removed its data");
        assert_eq!(feed(&[started(1, 1, 2), purged(2, 2)]), Ok(()), "another host");
        assert_eq!(feed(&[started(1, 1, 2), ended(2, 1, 2), purged(2, 1)]), Ok(()));
    }

    #[test]
    fn reboot_ends_a_suspension() {
        let mut checker = SingleRun::default();
        for truth in [truth(1, 1, Fact::Frozen), truth(2, 1, Fact::Rebooted), started(3, 1, 1)] {
            assert_eq!(checker.take(&truth), Ok(()));
        }
        assert!(!checker.is_frozen(NodeId(1)));
        assert!(checker.take(&started(4, 2, 2)).is_err());
    }

    #[test]
    fn another_vm_is_no_second_run() {
        let other = Fact::RunStarted {
            run: Run { vm: VmId(8), epoch: Epoch(1) },
            resources: Resources::default(),
            local: Time(1),
            deadline: Time(9),
        };
        assert_eq!(feed(&[started(1, 1, 1), truth(2, 2, other)]), Ok(()));
        assert!(feed(&[started(1, 1, 1), ended(2, 1, 2), started(3, 2, 2)]).is_err(), "another run's end");
    }
}
