//! The hypervisor of the test cluster. It starts and stops VMs at once, and kills them at their deadlines.

use super::{Cluster, LATENCY};
use crate::prelude::*;

/// The payload of VMs that have volumes.
pub(crate) const WITH_VOLUMES: &str = "disk";

/// Behaviour of all guests.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Guests {
    Normal,
    /// The hypervisor cannot ask guests to power off.
    WithoutPowerOff,
    /// Guests run but never report that they are ready.
    NeverReady,
}

impl Cluster {
    pub(super) fn perform_hypervisor_request(&mut self, id: u64, op: OpId, request: HypervisorRequest) {
        let now = self.now;
        let delay = if request == HypervisorRequest::List { self.list_delay } else { LATENCY };
        let guests = self.guests;
        let runs = &mut self.machines.get_mut(&id).unwrap().runs;
        let result = match request {
            HypervisorRequest::Stop { .. } if guests == Guests::WithoutPowerOff => {
                Err(HypervisorError::Unsupported { what: "ask its guest to power off".into() })
            }
            HypervisorRequest::Prepare { spec, .. } => {
                let keeps_volumes = spec.payload == WITH_VOLUMES;
                Ok(Done::Prepared { artifact: None, keeps_volumes })
            }
            HypervisorRequest::Start { run, deadline, .. } => {
                match runs.keys().find(|other| other.vm == run.vm) {
                    Some(other) => Err(HypervisorError::AlreadyRunning { epoch: other.epoch }),
                    None if deadline <= now => Err(HypervisorError::DeadlinePassed),
                    None => {
                        runs.insert(run, deadline);
                        self.log_run(id, run, "started");
                        if guests == Guests::NeverReady {
                            return;
                        }
                        Ok(Done::Started)
                    }
                }
            }
            HypervisorRequest::Stop { run, .. } | HypervisorRequest::Kill { run } => {
                if runs.remove(&run).is_some() {
                    self.log_run(id, run, "stopped");
                }
                Ok(Done::Stopped)
            }
            HypervisorRequest::Receive { run, deadline, .. } => {
                runs.insert(run, deadline);
                self.receivers.insert(run, (id, op));
                return self.send_memory(run);
            }
            HypervisorRequest::Send { run, epoch, .. } => {
                self.senders.insert(Run { epoch, ..run }, (id, op));
                return self.send_memory(Run { epoch, ..run });
            }
            HypervisorRequest::Resume { run } => {
                self.log_run(id, run, "continues");
                Ok(Done::Resumed)
            }
            HypervisorRequest::Pause { .. } => unreachable!("the node pauses no VMs"),
            HypervisorRequest::Purge { .. } if self.purges_hang => return,
            HypervisorRequest::Purge { run, .. } => {
                assert!(!runs.keys().any(|other| other.vm == run.vm), "purged a running VM");
                self.log_run(id, run, "purged");
                Ok(Done::Purged)
            }
            HypervisorRequest::Extend { runs: extended, deadline, .. } => {
                for run in extended {
                    runs.entry(run).and_modify(|old| *old = (*old).max(deadline));
                }
                return;
            }
            HypervisorRequest::List => {
                let is_ready = |run: &Run| guests != Guests::NeverReady && !self.receivers.contains_key(run);
                let state = |run: &Run| if is_ready(run) { RunState::Running } else { RunState::Starting };
                let view = |run: &Run| RunView { run: *run, state: state(run) };
                Ok(Done::Listed(runs.keys().map(view).collect()))
            }
        };
        self.post(now + delay, id, Input::HypervisorDone { op, result });
    }

    /// Moves the memory of a VM as soon as both hosts are ready.
    fn send_memory(&mut self, run: Run) {
        let (Some((from, sent)), Some((to, received))) = (self.senders.get(&run), self.receivers.get(&run))
        else {
            return;
        };
        let done = [(*from, *sent, Done::Sent), (*to, *received, Done::Received)];
        self.receivers.remove(&run);
        for (host, op, done) in done {
            self.post(self.now + LATENCY, host, Input::HypervisorDone { op, result: Ok(done) });
        }
    }

    pub(super) fn kill_overdue(&mut self) {
        let now = self.now;
        let mut killed = Vec::new();
        for (id, machine) in &mut self.machines {
            let overdue = machine.runs.extract_if(.., |_, deadline| *deadline <= now);
            killed.extend(overdue.map(|(run, _)| (*id, run)));
        }
        for (id, run) in killed {
            self.log_run(id, run, "killed at its deadline");
            let event = VmEvent::Exited { exit: Exit::DeadlinePassed, reason: String::new() };
            self.post(now + LATENCY, id, Input::HypervisorEvent { run, event });
        }
    }

    /// All running VMs with their hosts.
    pub(crate) fn running(&self) -> Vec<(u64, Run)> {
        self.machines.iter().flat_map(|(id, machine)| machine.runs.keys().map(|run| (*id, *run))).collect()
    }
}
