//! Leases: an agent gives its hypervisor no deadline beyond the lease that a leader granted, and no VM
//! outlives its deadline by more than the kill grace.

use std::collections::{BTreeMap, BTreeSet};

use blixard_node::hypervisor::Run;
use blixard_node::ids::{NodeId, Revision, VmId};
use blixard_node::time::{Duration, Time};

use super::Finding;
use super::single_run::SingleRun;
use crate::backends::hypervisor::Fact;
use crate::trace::wording::span;

#[derive(Debug)]
pub(super) struct Leases {
    kill_grace: Duration,
    /// The latest lease end that each host has learned since it booted, on its own clock.
    granted: BTreeMap<NodeId, Time>,
    /// Suspended hosts. Their VMs do not execute, so their deadlines are checked when the hosts resume.
    frozen: BTreeSet<NodeId>,
    /// Frozen runs. They may end at any time.
    frozen_runs: BTreeSet<(NodeId, Run)>,
}

impl Leases {
    pub(super) fn new(kill_grace: Duration) -> Self {
        Self { kill_grace, granted: BTreeMap::new(), frozen: BTreeSet::new(), frozen_runs: BTreeSet::new() }
    }

    pub(super) fn granted(&mut self, host: NodeId, sent: Time, ttl: Duration) {
        let end = self.granted.entry(host).or_default();
        *end = (*end).max(sent + ttl);
    }

    /// Checks a host that is marked lost when its own clock shows `local`.
    pub(super) fn has_ended(&self, host: NodeId, local: Time) -> Result<(), Finding> {
        let Some(end) = self.granted.get(&host).map(|end| *end + self.kill_grace).filter(|end| local < *end)
        else {
            return Ok(());
        };
        let message = format!(
            "host {} was marked lost {} before its VMs had to be frozen",
            host.0,
            span(end.0 - local.0)
        );
        Err(Finding::new("leases", message).nodes([host]))
    }

    pub(super) fn take(&mut self, host: NodeId, fact: &Fact) -> Result<(), Finding> {
        match *fact {
            Fact::DeadlineRaised { deadline } => {
                let granted = self.granted.get(&host).copied().unwrap_or_default();
                if deadline <= granted {
                    return Ok(());
                }
                let late = match granted {
                    Time(0) => "without a lease".into(),
                    _ => format!("{} after the end of its lease", span(deadline.0 - granted.0)),
                };
                let message = format!("the agent of host {} set a deadline {late}", host.0);
                Err(Finding::new("leases", message).nodes([host]))
            }
            Fact::RunStarted { run, local, deadline, .. } if local >= deadline => {
                let late = span(local.0 - deadline.0);
                let message = format!("started on host {}, {late} after the end of its lease", host.0);
                Err(Finding::new("leases", message).nodes([host]).vm(run.vm))
            }
            Fact::RunThawed { run, local, deadline } => {
                self.frozen_runs.remove(&(host, run));
                if local < deadline {
                    return Ok(());
                }
                let message = format!("continued on host {} without a lease", host.0);
                Err(Finding::new("leases", message).nodes([host]).vm(run.vm))
            }
            Fact::RunEnded { run, .. } if self.frozen_runs.remove(&(host, run)) => Ok(()),
            Fact::RunFrozen { run, local, deadline } | Fact::RunEnded { run, local, deadline }
                if local > deadline + self.kill_grace && !self.frozen.contains(&host) =>
            {
                let (late, grace) = (span(local.0 - deadline.0), span(self.kill_grace.0));
                let message = format!(
                    "ran on host {} until {late} after the end of its lease, but at most {grace} are allowed",
                    host.0
                );
                Err(Finding::new("leases", message).nodes([host]).vm(run.vm))
            }
            Fact::Rebooted => {
                self.granted.remove(&host);
                self.frozen.remove(&host);
                Ok(())
            }
            Fact::Frozen => {
                self.frozen.insert(host);
                Ok(())
            }
            Fact::Thawed => {
                self.frozen.remove(&host);
                Ok(())
            }
            Fact::RunFrozen { run, .. } => {
                self.frozen_runs.insert((host, run));
                Ok(())
            }
            Fact::RunStarted { .. }
            | Fact::RunEnded { .. }
            | Fact::WrongSecrets { .. }
            | Fact::Executes { .. }
            | Fact::Boots { .. }
            | Fact::Purged { .. }
            | Fact::UsesVolumes { .. }
            | Fact::Ordered { .. } => Ok(()),
        }
    }
}

/// A host was marked lost. Nothing may execute there except pinned VMs, or its VMs could run twice.
pub(super) fn marked_lost(
    host: NodeId,
    revision: Revision,
    runs: &SingleRun,
    is_pinned: impl Fn(VmId) -> bool,
) -> Result<(), Finding> {
    match runs.executing_on(host).find(|alive| !is_pinned(alive.run.vm)) {
        Some(alive) => {
            let message =
                format!("still ran on host {} when that host was marked lost (entry {})", host.0, revision.0);
            Err(Finding::new("leases", message).nodes([host]).vm(alive.run.vm).index(revision.0))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use blixard_node::hypervisor::Run;
    use blixard_node::ids::{Epoch, VmId};
    use blixard_node::spec::Resources;

    use super::*;
    use crate::backends::hypervisor::Truth;

    const HOST: NodeId = NodeId(1);
    const RUN: Run = Run { vm: VmId(1), epoch: Epoch(1) };

    fn checker() -> Leases {
        let mut checker = Leases::new(Duration(10));
        checker.granted(HOST, Time(100), Duration(50));
        checker
    }

    #[test]
    fn deadline_within_the_lease_passes() {
        let mut checker = checker();
        assert_eq!(checker.take(HOST, &Fact::DeadlineRaised { deadline: Time(150) }), Ok(()));
        let started = Fact::RunStarted {
            run: RUN,
            resources: Resources::default(),
            local: Time(149),
            deadline: Time(150),
        };
        assert_eq!(checker.take(HOST, &started), Ok(()));
        let ended = Fact::RunEnded { run: RUN, local: Time(160), deadline: Time(150) };
        assert_eq!(checker.take(HOST, &ended), Ok(()));
    }

    #[test]
    fn deadline_beyond_the_lease_is_reported() {
        let raised = Fact::DeadlineRaised { deadline: Time(151) };
        assert_eq!(checker().take(HOST, &raised).unwrap_err().property, "leases");
        let mut checker = checker();
        assert_eq!(checker.take(HOST, &Fact::Rebooted), Ok(()));
        let old = Fact::DeadlineRaised { deadline: Time(150) };
        assert!(checker.take(HOST, &old).is_err(), "a grant from before the reboot is void");
    }

    #[test]
    fn vm_alive_after_the_grace_is_reported() {
        let ended = Fact::RunEnded { run: RUN, local: Time(161), deadline: Time(150) };
        assert_eq!(checker().take(HOST, &ended).unwrap_err().property, "leases");
        let mut asleep = checker();
        asleep.take(HOST, &Fact::Frozen).expect("no run");
        assert_eq!(asleep.take(HOST, &ended), Ok(()), "it did not execute after its deadline");
        asleep.take(HOST, &Fact::Thawed).expect("no run");
        assert!(asleep.take(HOST, &ended).is_err());
    }

    #[test]
    fn lost_host_with_a_running_vm_is_reported() {
        let mut runs = SingleRun::default();
        assert_eq!(marked_lost(HOST, Revision(5), &runs, |_| false), Ok(()));
        let fact = Fact::RunStarted {
            run: RUN,
            resources: Resources::default(),
            local: Time(1),
            deadline: Time(150),
        };
        runs.take(&Truth { at: Time(1), host: HOST, fact }).expect("one run");
        assert_eq!(marked_lost(HOST, Revision(5), &runs, |_| false).unwrap_err().property, "leases");
        assert_eq!(marked_lost(HOST, Revision(5), &runs, |vm| vm == RUN.vm), Ok(()), "it is pinned");
        assert_eq!(marked_lost(NodeId(2), Revision(5), &runs, |_| false), Ok(()));
        runs.take(&Truth { at: Time(2), host: HOST, fact: Fact::Frozen }).expect("one run");
        assert_eq!(marked_lost(HOST, Revision(5), &runs, |_| false), Ok(()));
    }

    #[test]
    fn messages_name_the_host_and_the_excess() {
        let message = |fact: &Fact| {
            let finding = checker().take(HOST, fact).unwrap_err();
            assert_eq!(finding.property, "leases");
            finding.message
        };
        let (resources, late) = (Resources::default(), Time(151));
        assert_eq!(
            message(&Fact::DeadlineRaised { deadline: late }),
            "the agent of host 1 set a deadline 1 ns after the end of its lease"
        );
        assert_eq!(
            message(&Fact::RunStarted { run: RUN, resources, local: late, deadline: Time(150) }),
            "started on host 1, 1 ns after the end of its lease"
        );
        assert_eq!(
            message(&Fact::RunEnded { run: RUN, local: Time(161), deadline: Time(150) }),
            "ran on host 1 until 11 ns after the end of its lease, but at most 10 ns are allowed"
        );
    }

    #[test]
    fn older_grant_changes_nothing() {
        let mut checker = checker();
        checker.granted(HOST, Time(90), Duration(50));
        assert_eq!(checker.take(HOST, &Fact::DeadlineRaised { deadline: Time(150) }), Ok(()));
        let elsewhere = Fact::DeadlineRaised { deadline: Time(1) };
        assert!(checker.take(NodeId(2), &elsewhere).is_err(), "it never got a lease");
    }

    #[test]
    fn reboot_ends_a_suspension() {
        let mut checker = checker();
        checker.take(HOST, &Fact::Frozen).expect("no run");
        checker.take(HOST, &Fact::Rebooted).expect("no run");
        let ended = Fact::RunEnded { run: RUN, local: Time(161), deadline: Time(150) };
        assert!(checker.take(HOST, &ended).is_err());
    }
}
