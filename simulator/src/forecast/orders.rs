//! The hypervisors execute the orders of the agents. A start takes about as long as it has in the real cluster.

use blixard_node::hypervisor::{Done, HypervisorError, HypervisorRequest, NO_DEADLINE, Run, RunState};
use blixard_node::ids::{NodeId, OpId};
use blixard_node::input::Input;
use blixard_node::time::{Duration, Time};

use super::world::{World, WorldEvent};
use crate::engine::{Event, NEVER, Simulation};

/// The time of a start, in percent of the measured one.
const START_PERCENT: [u64; 2] = [70, 125];
/// The time in which a guest powers off, and in which a running VM is copied to another host.
const STOP: Duration = Duration::from_secs(1);
const COPY: Duration = Duration::from_secs(2);
/// The time of all other operations.
const QUICK: Duration = Duration::from_millis(1);

/// The end of an operation.
#[derive(Debug)]
pub(super) enum Answer {
    Started(OpId, Run),
    Stopped(OpId, Run),
    Sent(OpId, Run, NodeId),
    Other(OpId, Result<Done, HypervisorError>),
}

impl Simulation<'_, World<'_>> {
    pub(super) fn execute(&mut self, number: usize, op: OpId, request: HypervisorRequest) {
        use HypervisorRequest as R;
        let (now, host) = (self.now.get(), &mut self.hosts[number]);
        let true_at = |local: Time| if local == NO_DEADLINE { NEVER } else { host.clock.true_at(local).0 };
        let (vms, done) = (&mut host.own.vms, |done| (QUICK, Answer::Other(op, Ok(done))));
        let (takes, answer) = match request {
            R::Extend { runs, deadline, .. } => {
                let deadline = true_at(deadline);
                return runs.into_iter().for_each(|run| vms.extend(run, deadline, now));
            }
            R::List => {
                let (life, answer) = (host.life, Answer::Other(op, Ok(Done::Listed(vms.list(now)))));
                return self.push(QUICK, Event::System(WorldEvent::Answer { host: number, life, answer }));
            }
            R::Prepare { artifact, .. } => done(Done::Prepared { artifact, keeps_volumes: false }),
            R::Start { run, .. } if let Some(Run { epoch, .. }) = vms.run_of(run.vm) => {
                (QUICK, Answer::Other(op, Err(HypervisorError::AlreadyRunning { epoch })))
            }
            R::Start { run, deadline, .. } => {
                vms.add(run, RunState::Starting, true_at(deadline), now);
                let percent = host.process_rng.between(START_PERCENT[0], START_PERCENT[1]);
                (Duration(self.system.model.start_of(run.vm).0 / 100 * percent), Answer::Started(op, run))
            }
            R::Receive { run, deadline, .. } => {
                vms.add(run, RunState::Starting, true_at(deadline), now);
                vms.receiving.insert(run.vm, op);
                return;
            }
            R::Send { run, to, .. } => (COPY, Answer::Sent(op, run, to)),
            R::Stop { run, .. } => {
                vms.set_state(run, RunState::Stopping, now);
                (STOP, Answer::Stopped(op, run))
            }
            R::Kill { run } => (QUICK, Answer::Stopped(op, run)),
            R::Pause { run } => {
                vms.set_state(run, RunState::Paused, now);
                done(Done::Paused)
            }
            R::Resume { run } => {
                vms.set_state(run, RunState::Running, now);
                done(Done::Resumed)
            }
            R::Purge { .. } => done(Done::Purged),
        };
        self.system.busy_until = self.system.busy_until.max(now + takes.0);
        let life = host.life;
        self.push(takes, Event::System(WorldEvent::Answer { host: number, life, answer }));
    }

    /// An operation ends. Only the process that has ordered it gets the answer.
    pub(super) fn answer(&mut self, host: usize, life: u32, answer: Answer) {
        let (now, vms) = (self.now.get(), &mut self.hosts[host].own.vms);
        let (op, result) = match answer {
            Answer::Started(op, run) => {
                vms.set_state(run, RunState::Running, now);
                (op, Ok(Done::Started))
            }
            Answer::Stopped(op, run) => {
                vms.end(run, now);
                (op, Ok(Done::Stopped))
            }
            Answer::Sent(op, run, to) => (op, self.finish_move(host, run, to)),
            Answer::Other(op, result) => (op, result),
        };
        if self.hosts[host].life == life {
            self.tell(host, Input::HypervisorDone { op, result });
        }
    }

    /// The last step of a live move: the VM is paused on both hosts.
    fn finish_move(&mut self, from: usize, run: Run, to: NodeId) -> Result<Done, HypervisorError> {
        let now = self.now.get();
        let to = self.system.homes.get(&to).copied().filter(|to| !self.links.is_cut(from, *to));
        let waiting = to.and_then(|to| {
            let vms = &mut self.hosts[to].own.vms;
            Some((to, vms.receiving.remove(&run.vm)?, vms.run_of(run.vm)?))
        });
        let Some((to, op, arriving)) = waiting else {
            return Err(HypervisorError::Start { reason: "the other host does not answer".into() });
        };
        self.hosts[from].own.vms.set_state(run, RunState::Paused, now);
        self.hosts[to].own.vms.set_state(arriving, RunState::Paused, now);
        self.tell(to, Input::HypervisorDone { op, result: Ok(Done::Received) });
        Ok(Done::Sent)
    }
}

/// Whether an order brings a run to life.
pub(super) fn starts(order: &HypervisorRequest, run: Run) -> bool {
    matches!(order, HypervisorRequest::Start { run: own, .. } | HypervisorRequest::Receive { run: own, .. } if *own == run)
}
