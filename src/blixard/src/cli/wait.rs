//! `blixard wait`, and the waiting of commands that start VMs or roll them out.

use std::collections::BTreeMap;
use std::time::Duration;

use blixard_node::error::RequestError;
use blixard_node::ids::VmId;
use blixard_node::request::VmView;
use blixard_node::spec::{Health, Phase, RestartPolicy, VmName, Wanted};
use blixard_node::state::RolloutStep;
use blixard_proto::v1::ListVmsRequest;
use clap::{Args, ValueEnum};
use tokio::time::{Instant, sleep};

use super::client::Client;
use super::error::{CliError, Exit};
use super::output::Output;
use super::plan::{has_exited, rollout_step};
use super::selection::Names;
use super::vm::{self, Restarts, check_name};
use super::{inspect, view};

/// The shortest and the longest pause between two looks at the VMs.
const POLL_MIN: Duration = Duration::from_millis(20);
const POLL_MAX: Duration = Duration::from_secs(1);
/// The most VMs that are requested and reported one by one.
pub(super) const FEW: usize = 16;
/// How long busy VMs extend the default timeout if none of them finishes.
const BUSY_MAX: Duration = Duration::from_secs(3_600);

/// Arguments of `blixard wait`.
#[derive(Args, Clone, Debug)]
pub(super) struct WaitArgs {
    #[command(flatten)]
    pub(super) names: Names,
    /// State to wait for
    #[arg(long = "for", value_name = "STATE", value_enum, default_value = "healthy")]
    until: Until,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Until {
    /// It runs, passes its health check if it has one, and its roll-out is over
    Healthy,
    Running,
    Paused,
    /// It is stopped, or has exited
    Stopped,
    Deleted,
    /// Healthy at the first attempt.
    #[value(skip)]
    Ready,
    /// Its host has acted on the change.
    #[value(skip)]
    Observed,
}

/// A VM that a command waits for.
pub(super) struct Watch {
    name: VmName,
    until: Until,
    /// The generation of the command's change.
    generation: u64,
    /// The VM before the change, or at the first look.
    first: Option<(VmId, Restarts)>,
    /// The newest state in words.
    state: String,
}

/// The end of the wait for a VM.
pub(super) struct Waited {
    pub(super) name: VmName,
    pub(super) vm: Option<VmView>,
    pub(super) result: Result<(), CliError>,
}

pub(super) async fn run(args: &WaitArgs, client: &mut Client, output: Output) -> Exit {
    let watch = |name: &String| Ok(Watch::new(check_name(name)?, args.until, 0, None));
    let watches = match args.names.all().iter().map(watch).collect() {
        Ok(watches) => watches,
        Err(error) => return vm::fail(output, &error, None),
    };
    let (mut vms, mut failures) = (Vec::new(), Vec::new());
    for Waited { name, vm, result } in follow(client, output, watches).await {
        match result {
            Ok(()) => vms.extend(vm.as_ref().map(view::Vm::from)),
            Err(error) => failures.push((name, error)),
        }
    }
    output.now().show_each(&vms);
    report(output, &failures)
}

/// Prints the first failures, and returns the exit code.
pub(super) fn report(output: Output, failures: &[(VmName, CliError)]) -> Exit {
    failures.iter().take(FEW).for_each(|(name, error)| output.fail(error, Some(name.as_str())));
    if failures.len() > FEW {
        output.progress(&format!("{} more VMs have errors. Run \"blixard vm list\".", failures.len() - FEW));
    }
    failures.first().map_or(Exit::Ok, |(_, error)| error.exit())
}

pub(super) async fn follow_one(
    client: &mut Client,
    output: Output,
    watch: Watch,
) -> Result<Option<VmView>, CliError> {
    let waited = follow(client, output, vec![watch]).await.pop();
    waited.map_or(Ok(None), |Waited { vm, result, .. }| result.map(|()| vm))
}

/// Waits until each VM has reached its state or cannot, and reports the progress.
pub(super) async fn follow(client: &mut Client, output: Output, mut open: Vec<Watch>) -> Vec<Waited> {
    let (total, mut ended) = (open.len(), Vec::new());
    let (mut advanced, mut counted) = (Instant::now(), (Instant::now(), 0));
    while !open.is_empty() {
        let (asked, before) = (Instant::now(), ended.len());
        let mut vms = match look(client, &open).await {
            Ok(vms) => vms,
            Err(error) => {
                ended.extend(open.into_iter().map(|watch| watch.interrupted(&error)));
                break;
            }
        };
        if advanced.elapsed() < BUSY_MAX && are_busy(&open, &vms) {
            client.note_progress();
        }
        let is_late = client.time_left().is_zero();
        open.retain_mut(|watch| {
            let vm = vms.remove(&watch.name).filter(|vm| watch.recognizes(vm));
            let result = watch.verdict(vm.as_ref());
            if let Some(vm) = vm.as_ref().filter(|_| result.is_none()) {
                watch.note(vm, if total <= FEW || holds_group(vm) { output } else { output.quiet() });
            }
            let result = result.or_else(|| is_late.then(|| Err(watch.late(vm.as_ref()))));
            let Some(result) = result else { return true };
            ended.push(Waited { name: watch.name.clone(), vm, result });
            false
        });
        if ended.len() > before {
            advanced = Instant::now();
            client.note_progress();
        }
        if total > FEW && ended.len() > counted.1 && counted.0.elapsed() >= POLL_MAX {
            counted = (Instant::now(), ended.len());
            output.progress(&format!("{} of {total} VMs are done", ended.len()));
        }
        if !open.is_empty() {
            // The pause grows with the leader's work for a look, and slowly with the length of the wait.
            let pause = (asked.elapsed() * 4).max(advanced.elapsed() / 1_000);
            sleep(pause.clamp(POLL_MIN, POLL_MAX).min(client.time_left())).await;
        }
    }
    ended.sort_by(|a, b| a.name.cmp(&b.name));
    explain_rollouts(client, &mut ended).await;
    ended
}

async fn look(client: &mut Client, open: &[Watch]) -> Result<BTreeMap<VmName, VmView>, CliError> {
    let mut vms = Vec::new();
    if open.len() > FEW {
        vms = client.list(ListVmsRequest { without_payloads: true, ..Default::default() }, |vm| vm).await?.1;
    } else {
        for watch in open {
            vms.extend(client.find(watch.name.as_str()).await?);
        }
    }
    Ok(vms.into_iter().map(|vm| (vm.name.clone(), vm)).collect())
}

fn holds_group(vm: &VmView) -> bool {
    vm.rollout.as_ref().is_some_and(|rollout| rollout.step.holds_group() && !rollout.group.is_empty())
}

fn is_booting(vm: &VmView) -> bool {
    vm.phase == Phase::Running && vm.spec.has_health() && vm.health.is_none()
}

/// Whether a host does work for these VMs that has a time limit of its own.
fn are_busy(open: &[Watch], vms: &BTreeMap<VmName, VmView>) -> bool {
    let mut open = open.iter().filter_map(|watch| Some((watch, vms.get(&watch.name)?)));
    let wait_for_others = open.clone().all(|(_, vm)| rollout_step(vm) == Some(RolloutStep::Waiting));
    wait_for_others
        || open.any(|(watch, vm)| {
            (is_booting(vm) || matches!(vm.phase, Phase::Preparing | Phase::Starting))
                && watch.restarts(vm) <= 1
        })
}

/// Adds the cause and the cancelled VMs to the error of each failed roll-out. Those need no errors then.
async fn explain_rollouts(client: &mut Client, ended: &mut Vec<Waited>) {
    let group = |waited: &Waited| Some(waited.vm.as_ref()?.rollout.as_ref()?.group.clone());
    let is_cancelled = |waited: &mut Waited| matches!(waited.result, Err(CliError::RolloutCancelled { .. }));
    let mut others: Vec<Waited> = ended.extract_if(.., is_cancelled).collect();
    for waited in &mut *ended {
        let own = group(waited);
        let Err(CliError::RolloutFailed { name, cause, cancelled }) = &mut waited.result else { continue };
        cancelled
            .extend(others.extract_if(.., |other| group(other) == own).map(|other| other.name.to_string()));
        if cause.is_empty() {
            let last_end = inspect::detail(client, name, false).await.ok().and_then(|vm| vm.last_end);
            *cause = last_end.map_or_else(|| "it has restarted".into(), |event| event.reason);
        }
    }
    ended.extend(others);
}

impl Watch {
    pub(super) fn new(name: VmName, until: Until, generation: u64, before: Option<&VmView>) -> Self {
        let first = before.map(|vm| (vm.id, Restarts::before_start(vm)));
        Self { name, until, generation, first, state: String::new() }
    }

    /// Whether this is the awaited VM, and not a later one with its name.
    fn recognizes(&mut self, vm: &VmView) -> bool {
        let is_new = self.until == Until::Ready;
        let restarts = if is_new { Restarts::default() } else { Restarts::before_start(vm) };
        self.first.get_or_insert((vm.id, restarts)).0 == vm.id
    }

    fn restarts(&self, vm: &VmView) -> u32 {
        self.first.filter(|_| vm.assigned.is_some()).map_or(0, |(_, restarts)| restarts.since(vm))
    }

    fn changed(&self, how: &'static str) -> CliError {
        CliError::ChangedMeanwhile { name: self.name.to_string(), how }
    }

    /// Whether the VM has reached its state, or can no longer reach it. None if it still may.
    fn verdict(&self, vm: Option<&VmView>) -> Option<Result<(), CliError>> {
        let Some(vm) = vm else {
            return Some(match (self.until, self.first) {
                (Until::Deleted, _) => Ok(()),
                (_, None) => Err(RequestError::VmNotFound { name: self.name.clone() }.into()),
                (_, Some(_)) => Err(self.changed("was deleted")),
            });
        };
        let is_in = |phase, wanted| {
            (vm.phase, vm.wanted) == (phase, wanted) && vm.observed_generation == vm.generation
        };
        let runs = is_in(Phase::Running, Wanted::Running);
        let is_reached = match self.until {
            Until::Deleted => false,
            Until::Observed => vm.observed_generation.0 >= self.generation,
            Until::Stopped => is_in(Phase::Stopped, Wanted::Stopped) || has_exited(vm),
            Until::Paused => vm.phase == Phase::Paused,
            Until::Running => runs,
            Until::Healthy | Until::Ready => {
                if let Some(error) = self.failure(vm) {
                    return Some(Err(error));
                }
                let passes = vm.health == Some(Health::Healthy) || !vm.spec.has_health();
                vm.rollout.is_none() && (runs && passes || self.has_finished(vm))
            }
        };
        is_reached.then_some(Ok(()))
    }

    /// Whether a VM that was started has done its work. With this policy, only a clean end is final.
    fn has_finished(&self, vm: &VmView) -> bool {
        let is_job = vm.spec.restart == RestartPolicy::OnFailure && !vm.spec.has_health();
        self.until == Until::Ready && is_job && has_exited(vm)
    }

    /// The reason to wait no longer for a healthy VM.
    fn failure(&self, vm: &VmView) -> Option<CliError> {
        let (name, reason) = (self.name.to_string(), vm.reason.clone());
        let is_strict = self.until == Until::Ready;
        Some(match rollout_step(vm) {
            Some(RolloutStep::Failed) => {
                CliError::RolloutFailed { name, cause: reason, cancelled: Vec::new() }
            }
            Some(RolloutStep::Cancelled) => CliError::RolloutCancelled { name },
            _ if vm.deleting => self.changed("is being deleted"),
            _ if is_strict && vm.wanted == Wanted::Stopped => self.changed("was stopped"),
            Some(_) => return None,
            None if has_exited(vm) && !self.has_finished(vm) => CliError::VmExited { name, reason },
            None if !is_strict || vm.observed_generation.0 < self.generation => return None,
            None if vm.phase == Phase::Failed => CliError::VmFailed { name, reason },
            None if vm.health == Some(Health::Unhealthy) => CliError::Unhealthy { name, reason },
            None if self.restarts(vm) > 0 => CliError::VmRestarted { name, restarts: self.restarts(vm) },
            None => return None,
        })
    }

    /// Reports a new state.
    fn note(&mut self, vm: &VmView, output: Output) {
        let mut state = vm::describe(vm, self.generation);
        if rollout_step(vm) == Some(RolloutStep::Waiting) {
            state = "waiting for its turn in the roll-out".into();
        } else if is_booting(vm) {
            let check = vm.spec.health.as_ref().map_or("it to keep running", |health| &health.check);
            state += &format!(", waiting for {check}");
        }
        if state != self.state {
            output.progress(&format!("{}: {state}", self.name));
            self.state = state;
        }
    }

    /// The error when the time is over.
    fn late(&self, vm: Option<&VmView>) -> CliError {
        let unplaced = vm.filter(|vm| vm.phase == Phase::Pending && vm.assigned.is_none());
        let goal = match (self.until, unplaced) {
            (Until::Ready, Some(vm)) => return CliError::NoRoomYet { reason: vm.reason.clone() },
            (Until::Healthy | Until::Ready, _) => "healthy",
            (Until::Running, _) => "running",
            (Until::Paused, _) => "paused",
            (Until::Stopped, _) => "stopped",
            (Until::Deleted, _) => "deleted",
            (Until::Observed, _) => "updated",
        };
        CliError::Pending { what: format!("VM \"{}\" is not {goal}", self.name), state: self.state.clone() }
    }

    /// The end if the cluster does not answer. That does not mean that a change has failed.
    fn interrupted(mut self, error: &CliError) -> Waited {
        let is_pending = error.exit() == Exit::Unavailable && self.generation > 0;
        self.state = format!("unknown ({error})");
        let error = if is_pending { self.late(None) } else { error.clone() };
        Waited { name: self.name, vm: None, result: Err(error) }
    }
}
