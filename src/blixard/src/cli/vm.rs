//! `blixard vm …`

use std::time::Duration;

use blixard_node::error::RequestError;
use blixard_node::ids::{Epoch, NodeId};
use blixard_node::level::Level;
use blixard_node::request::{ClusterView, MemberView, VmView};
use blixard_node::spec::{Phase, VmName, Wanted};
use blixard_node::state::live_moves::{MOVING, NOT_MOVED};
use blixard_node::state::scheduler::backend_label;
use blixard_proto::v1;
use blixard_proto::v1::vm_service_client::VmServiceClient;
use tokio::time::sleep;

use super::args::{Change, Name, Source, VmCommand};
use super::client::{Client, Written};
use super::error::{CliError, Exit};
use super::image_pins::Pins;
use super::output::Output;
use super::plan::Step;
use super::selection::Names;
use super::{console, edit, events, inspect, logs, move_volumes, ports, source, update, view};

/// The first and the longest pause between two looks at a VM while a command waits.
const POLL_MIN: Duration = Duration::from_millis(50);
const POLL_MAX: Duration = Duration::from_millis(500);

/// The state that a command waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Goal {
    Running,
    Stopped,
    Deleted {
        keep_volumes: bool,
    },
    /// It runs on the host `to`. Without that, it runs on any host but `from`.
    Moved {
        from: Option<NodeId>,
        to: Option<NodeId>,
        /// Without a restart.
        live: bool,
        /// The limit for a copy of its volumes, in bytes per second.
        speed: Option<u64>,
    },
    Restarted,
    Paused,
    Resumed,
}

impl Goal {
    fn is_running(self) -> bool {
        matches!(self, Self::Running | Self::Moved { .. } | Self::Restarted)
    }

    fn is_deleted(self) -> bool {
        matches!(self, Self::Deleted { .. })
    }

    /// The first half of the error if the time is over.
    fn missed(self, name: &str) -> String {
        match self {
            Self::Running | Self::Moved { .. } | Self::Restarted | Self::Resumed => {
                format!("VM \"{name}\" does not run")
            }
            Self::Paused => format!("VM \"{name}\" is not paused"),
            Self::Stopped => format!("VM \"{name}\" has not stopped"),
            Self::Deleted { .. } => format!("VM \"{name}\" is not deleted"),
        }
    }
}

/// The selection of a command that needs the names of its VMs, and whether old ones will do.
fn selection(command: &mut VmCommand) -> Option<(&mut Names, bool)> {
    match command {
        VmCommand::Start(change)
        | VmCommand::Stop(change)
        | VmCommand::Restart(change)
        | VmCommand::Pause(change)
        | VmCommand::Resume(change)
        | VmCommand::Move { change, .. }
        | VmCommand::Delete { change, .. } => Some((&mut change.names, false)),
        VmCommand::Wait(args) => Some((&mut args.names, false)),
        VmCommand::Status(query) => Some((&mut query.names, query.stale)),
        VmCommand::Events { query, .. } | VmCommand::Ports(query) => {
            (!query.names.is_everything()).then_some((&mut query.names, query.stale))
        }
        _ => None,
    }
}

pub(super) async fn run(mut command: VmCommand, mut client: Client, mut output: Output, wait: bool) -> Exit {
    let client = &mut client;
    if let Some((names, stale)) = selection(&mut command).filter(|(names, _)| names.is_search()) {
        output = output.listing();
        if let Err(error) = names.search(client, stale).await {
            return fail(output, &error, None);
        }
    }
    let (name, result) = match &command {
        VmCommand::Create { name, source } => (name.get(), create(client, output, name, source).await),
        VmCommand::Update(args) => (args.name.get(), update::run(args, client, output, wait).await),
        VmCommand::Edit(name) => (name.get(), edit::run(name, client, output, wait).await),
        VmCommand::Run(args) => (Some(&*args.name), super::run::run(args, client, output, wait).await),
        VmCommand::Wait(args) => return super::wait::run(args, client, output).await,
        VmCommand::Pause(change) => return apply(client, output, change, Goal::Paused, wait).await,
        VmCommand::Resume(change) => return apply(client, output, change, Goal::Resumed, wait).await,
        VmCommand::Start(change) => return apply(client, output, change, Goal::Running, wait).await,
        VmCommand::Stop(change) => return apply(client, output, change, Goal::Stopped, wait).await,
        VmCommand::Move { change, to, live, speed } => {
            if *live && let Err(error) = check_live_moves(client).await {
                return fail(output, &error, None);
            }
            let goal = Goal::Moved { from: None, to: *to, live: *live, speed: *speed };
            return apply(client, output, change, goal, wait).await;
        }
        VmCommand::Restart(change) => return apply(client, output, change, Goal::Restarted, wait).await,
        VmCommand::Delete { change, keep_volumes } => {
            let goal = Goal::Deleted { keep_volumes: *keep_volumes };
            return apply(client, output, change, goal, wait).await;
        }
        VmCommand::List(query) => {
            (None, inspect::list(client, output, query).await.map_err(|error| error.of_read(query.stale)))
        }
        VmCommand::Status(query) => return inspect::status(client, output, query).await,
        VmCommand::Events { query, follow } => {
            let result = events::run(query, query.names.is_everything(), *follow, client, output).await;
            (None, result.map_err(|error| error.of_read(query.stale)))
        }
        VmCommand::Ports(query) => {
            (None, ports::run(query, client, output).await.map_err(|error| error.of_read(query.stale)))
        }
        VmCommand::Logs(args) => {
            (args.vm.get(), logs::run(args, client, output).await.map_err(|error| error.of_read(args.stale)))
        }
        VmCommand::Exec(_) => unreachable!("it has exit codes of its own"),
        VmCommand::Console(args) => {
            let result = console::run(args, client, output).await;
            (args.vm.get(), result.map_err(|error| error.of_read(args.stale)))
        }
    };
    match result {
        Ok(()) => Exit::Ok,
        Err(error) => fail(output, &error, name),
    }
}

pub(super) fn fail(output: Output, error: &CliError, name: Option<&str>) -> Exit {
    output.fail(error, name);
    error.exit()
}

/// The exit code of a command for several VMs: that of the first failure.
pub(super) fn first(before: Exit, now: Exit) -> Exit {
    if before == Exit::Ok { now } else { before }
}

async fn create(client: &mut Client, output: Output, name: &Name, source: &Source) -> Result<(), CliError> {
    let (name, mut spec) = source::read(source, name.get().map(str::to_owned))?;
    source::warn_of_path(&spec, output);
    let folder = source::folder_of(source.config.as_deref())?;
    Pins::new(false).pin(client, output, &mut spec, None, &folder).await?;
    Step::create(name.clone(), spec, false)?.send_spec(client, output).await?;
    let vm = client.get(name.as_str(), false).await?;
    output.show(&view::Created(view::Vm::from(&vm)));
    if let Ok(cluster) = client.status(false).await
        && let Some(warning) = missing_hypervisor(&vm.spec.hypervisor, &cluster)
    {
        output.progress(&warning);
    }
    Ok(())
}

/// A warning if no host offers a VM's hypervisor. The VM can start once a host does.
pub(super) fn missing_hypervisor(name: &str, cluster: &ClusterView) -> Option<String> {
    let label = backend_label(name);
    let offers = |member: &MemberView| member.labels.get(&label).is_some_and(|value| value == "true");
    if cluster.members.iter().any(offers) {
        return None;
    }
    let hosts = cluster.members.iter().take(RequestError::HOSTS_MAX);
    let hosts: Vec<String> = hosts.map(|member| format!("node {}", member.node.0)).collect();
    let fix = if name == "process" {
        "A daemon that runs as root offers it only with --allow-process. Add that"
    } else {
        "Run \"blixard doctor\" to see what is missing"
    };
    let hosts = hosts.join(", ");
    Some(format!(
        "No host offers the hypervisor {name}, so the VM cannot start yet. {fix} on one of: {hosts}."
    ))
}

/// An older member would ignore that a VM shall move while it runs, and restart it.
async fn check_live_moves(client: &mut Client) -> Result<(), CliError> {
    let level = client.status(false).await?.level;
    if level >= Level::LIVE_MOVES {
        return Ok(());
    }
    let needed = Level::LIVE_MOVES.0;
    let reason = format!(
        "--live needs feature level {needed}, and the cluster has level {}: upgrade all hosts first",
        level.0
    );
    Err(CliError::Usage(reason))
}

pub(super) fn check_name(name: &str) -> Result<VmName, CliError> {
    VmName::new(name).map_err(|error| CliError::Usage(error.to_string()))
}

/// Sends the change for every VM, then waits for each.
async fn apply(client: &mut Client, output: Output, change: &Change, goal: Goal, wait: bool) -> Exit {
    let names = change.names.all();
    if change.generation.is_some() && names.len() > 1 {
        let usage = "--generation belongs to a single VM: give one name".into();
        return fail(output, &CliError::Usage(usage), None);
    }
    let mut exit = Exit::Ok;
    let mut accepted = Vec::new();
    let (mut vms, mut changes) = (Vec::new(), Vec::new());
    for name in names {
        if let Goal::Moved { to, live: false, speed, .. } = goal
            && let Some(moved) =
                move_volumes::run(client, output, (&name, change.generation), to, speed).await.transpose()
        {
            match moved {
                Ok(vm) => vms.push(view::Vm::from(&vm)),
                Err(error) => exit = first(exit, fail(output, &error, Some(&name))),
            }
            client.restart_timeout();
            continue;
        }
        let mut goal = goal;
        match begin(client, output, (&name, change.generation), &mut goal, wait).await {
            Ok((written, restarts)) => {
                client.note_progress();
                accepted.push((name, goal, written, restarts));
            }
            Err(error) => exit = first(exit, fail(output, &error, Some(&name))),
        }
    }
    for (name, goal, Written { revision, generation }, restarts) in accepted {
        let waited = if wait { wait_for(client, output, &name, generation, goal).await } else { Ok(None) };
        if waited.is_ok() {
            client.note_progress();
        }
        match waited {
            Ok(Some(vm)) if goal == Goal::Running && restarts.since(&vm) > 0 => {
                let error = CliError::VmRestarted { restarts: restarts.since(&vm), name: name.clone() };
                exit = first(exit, fail(output, &error, Some(&name)));
            }
            Ok(Some(vm)) => vms.push(view::Vm::from(&vm)),
            Ok(None) => changes.push(view::Change { name, revision, generation, deleted: wait }),
            Err(error) => exit = first(exit, fail(output, &error, Some(&name))),
        }
    }
    if !vms.is_empty() || changes.is_empty() {
        output.show_each(&vms);
    }
    if !changes.is_empty() {
        output.show_each(&changes);
    }
    exit
}

/// Sends the change. Before a start, it also counts the VM's restarts so far. Before a move, it adds the
/// VM's host to the goal.
async fn begin(
    client: &mut Client,
    output: Output,
    (name, generation): (&str, Option<u64>),
    goal: &mut Goal,
    wait: bool,
) -> Result<(Written, Restarts), CliError> {
    if let Goal::Moved { from, to, live, .. } = goal {
        let vm = client.get(check_name(name)?.as_str(), false).await?;
        let vm = if *live { ready_for_live_move(client, output, vm, wait).await? } else { vm };
        *from = vm.assigned.map(|(node, _)| node);
        // With --live, the VM may be moving already. Otherwise, each move makes a new generation.
        let must_change = !*live && vm.wanted == Wanted::Running && (to.is_none() || to != from);
        let written = send(client, name, generation, *goal).await?;
        if !wait && must_change && written.generation == vm.generation.0 {
            return Err(CliError::WrongState(format!(
                "VM \"{name}\" was not moved, because it is {}. Run the command again when it runs.",
                describe(&vm, 0)
            )));
        }
        return Ok((written, Restarts::default()));
    }
    let mut goal = *goal;
    let mut restarts = Restarts::default();
    if wait && goal == Goal::Running {
        restarts = Restarts::before_start(&client.get(check_name(name)?.as_str(), false).await?);
    }
    if goal == Goal::Restarted {
        let vm = client.get(check_name(name)?.as_str(), false).await?;
        if vm.wanted == Wanted::Stopped || vm.phase == Phase::Exited {
            goal = Goal::Running;
        }
    }
    Ok((send(client, name, generation, goal).await?, restarts))
}

/// Waits for a VM that is about to run. Until it runs, the cluster would ignore a live move.
async fn ready_for_live_move(
    client: &mut Client,
    output: Output,
    vm: VmView,
    wait: bool,
) -> Result<VmView, CliError> {
    let name = &vm.name;
    if vm.paused {
        return Err(paused_error(name));
    }
    if vm.phase == Phase::Running || vm.wanted == Wanted::Stopped {
        return Ok(vm);
    }
    if !wait {
        return Err(CliError::WrongState(format!(
            "VM \"{name}\" is {}: only a running VM can move with --live. Leave out --no-wait to wait for it.",
            vm.phase
        )));
    }
    let running = wait_for(client, output, name.as_str(), vm.generation.0, Goal::Running).await?;
    client.note_progress();
    Ok(running.unwrap_or(vm))
}

fn paused_error(name: &VmName) -> CliError {
    CliError::WrongState(format!("VM \"{name}\" is paused. Run \"blixard vm resume {name}\"."))
}

/// The restarts of a VM that `vm start` has not caused. Hosts count restarts in each epoch.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Restarts {
    epoch: Option<Epoch>,
    count: u32,
}

impl Restarts {
    pub(super) fn before_start(vm: &VmView) -> Self {
        // If the VM is still assigned, its host counts the new start as one more restart.
        let is_new_start = vm.wanted == Wanted::Stopped || vm.phase == Phase::Exited;
        let count = vm.restarts + u32::from(is_new_start);
        Self { epoch: vm.assigned.map(|(_, epoch)| epoch), count }
    }

    /// The number of restarts since the command began.
    pub(super) fn since(self, vm: &VmView) -> u32 {
        let epoch = vm.assigned.map(|(_, epoch)| epoch);
        if epoch == self.epoch { vm.restarts.saturating_sub(self.count) } else { vm.restarts }
    }
}

pub(super) async fn send(
    client: &mut Client,
    name: &str,
    generation: Option<u64>,
    goal: Goal,
) -> Result<Written, CliError> {
    let name = check_name(name)?.to_string();
    client
        .write(|channel, id| {
            let (id, name) = (Some(id), name.clone());
            async move {
                let mut service = VmServiceClient::new(channel);
                match goal {
                    Goal::Running => service.start(v1::ChangeVmRequest { id, name, generation }).await,
                    Goal::Stopped => service.stop(v1::ChangeVmRequest { id, name, generation }).await,
                    Goal::Paused => service.pause(v1::ChangeVmRequest { id, name, generation }).await,
                    Goal::Resumed => service.resume(v1::ChangeVmRequest { id, name, generation }).await,
                    Goal::Moved { to, live, .. } => {
                        let to = to.map(|node| node.0);
                        let request = v1::MoveVmRequest { id, name, generation, to, live, restart: false };
                        service.move_vm(request).await
                    }
                    Goal::Restarted => {
                        let (to, restart, live) = (None, true, false);
                        let request = v1::MoveVmRequest { id, name, generation, to, restart, live };
                        service.move_vm(request).await
                    }
                    Goal::Deleted { keep_volumes } => {
                        service.delete(v1::DeleteVmRequest { id, name, generation, keep_volumes }).await
                    }
                }
            }
        })
        .await
}

/// Changes a VM, and waits until it has reached the goal.
pub(super) async fn reach(
    client: &mut Client,
    output: Output,
    name: &str,
    goal: Goal,
) -> Result<VmView, CliError> {
    reach_from(client, output, (name, None), goal).await
}

/// The same, but refused if the VM was changed since the given generation.
pub(super) async fn reach_from(
    client: &mut Client,
    output: Output,
    (name, generation): (&str, Option<u64>),
    goal: Goal,
) -> Result<VmView, CliError> {
    client.restart_timeout();
    let written = send(client, name, generation, goal).await?;
    wait_for(client, output, name, written.generation, goal).await?;
    client.get(name, false).await
}

/// Moves a VM while it runs. If that is not possible, it restarts on the other host.
pub(super) async fn move_gently(
    client: &mut Client,
    output: Output,
    vm: &VmView,
    to: NodeId,
) -> Result<VmView, CliError> {
    let name = vm.name.as_str();
    let goal = |live| Goal::Moved { from: None, to: Some(to), live, speed: None };
    if vm.spec.hypervisor == "qemu" {
        match reach(client, output, name, goal(true)).await {
            Err(error @ CliError::NotMoved { .. }) => output.progress(&error.to_string()),
            moved => return moved,
        }
    }
    client.restart_timeout();
    if let Some(moved) = move_volumes::run(client, output, (name, None), Some(to), None).await? {
        return Ok(moved);
    }
    reach(client, output, name, goal(false)).await
}

/// Waits until a VM has reached the goal, and reports its state meanwhile. Returns the VM, or none
/// if it is deleted.
async fn wait_for(
    client: &mut Client,
    output: Output,
    name: &str,
    generation: u64,
    goal: Goal,
) -> Result<Option<VmView>, CliError> {
    let changed = |how| CliError::ChangedMeanwhile { name: name.to_owned(), how };
    let mut reported = String::new();
    let mut poll = POLL_MIN;
    let mut id = None;
    loop {
        let vm = match client.get(name, false).await {
            Ok(vm) => vm,
            Err(CliError::Request(error)) if matches!(*error, RequestError::VmNotFound { .. }) => {
                return if goal.is_deleted() { Ok(None) } else { Err(changed("was deleted")) };
            }
            // The cluster has accepted the change, so a lost connection does not mean that it
            // failed.
            Err(error) if error.exit() == Exit::Unavailable && !reported.is_empty() => {
                let state = format!("unknown ({error}); the last known one was {reported}");
                return Err(CliError::Pending { what: goal.missed(name), state });
            }
            Err(error) => return Err(error),
        };
        // A new VM with the same name: the old one is deleted.
        if *id.get_or_insert(vm.id) != vm.id || (goal.is_deleted() && !vm.deleting) {
            return if goal.is_deleted() { Ok(None) } else { Err(changed("was deleted and created again")) };
        }
        // Others may have started and stopped the VM since. Its host can still act on that start.
        let may_start = goal == Goal::Stopped && vm.assigned.is_some();
        let generation = if may_start { vm.generation.0 } else { generation };
        if let Some(outcome) = outcome(&vm, generation, goal) {
            return outcome.map(|()| Some(vm));
        }
        let state = describe(&vm, generation);
        if vm.reason.starts_with(MOVING) {
            // Copying the memory and the disks takes as long as it takes.
            client.restart_timeout();
        }
        if client.time_left().is_zero() && goal.is_running() && vm.assigned.is_none() {
            return Err(CliError::NoRoomYet { reason: vm.reason });
        }
        if client.time_left().is_zero() {
            return Err(CliError::Pending { what: goal.missed(name), state });
        }
        if state != reported {
            output.progress(&format!("{name}: {state}"));
            reported = state;
        }
        sleep(poll.min(client.time_left())).await;
        poll = (poll * 3 / 2).min(POLL_MAX);
    }
}

/// Whether a VM has reached the goal, or can no longer reach it. None if it still may.
fn outcome(vm: &VmView, generation: u64, goal: Goal) -> Option<Result<(), CliError>> {
    if matches!(goal, Goal::Moved { .. } | Goal::Restarted) && vm.wanted == Wanted::Stopped && !vm.deleting {
        return Some(Ok(())); // Only running VMs move.
    }
    let name = &vm.name;
    let refuse = |reason| Some(Err(CliError::WrongState(reason)));
    match goal {
        Goal::Paused if !vm.paused => {
            return refuse(format!("VM \"{name}\" is {}: only a running VM can be paused.", vm.phase));
        }
        Goal::Running if vm.paused => return Some(Err(paused_error(name))),
        Goal::Paused | Goal::Resumed => {
            let is_reached = (vm.phase == Phase::Paused) == (goal == Goal::Paused);
            return (is_reached && vm.observed_generation.0 >= generation).then_some(Ok(()));
        }
        _ => {}
    }
    let wanted = if goal.is_running() { Wanted::Running } else { Wanted::Stopped };
    if !goal.is_deleted() && (vm.wanted != wanted || vm.deleting) {
        let how = match (vm.deleting, vm.wanted) {
            (true, _) => "is being deleted",
            (false, Wanted::Running) => "was started again",
            (false, Wanted::Stopped) => "was stopped",
        };
        return Some(Err(CliError::ChangedMeanwhile { name: vm.name.to_string(), how }));
    }
    if vm.observed_generation.0 < generation {
        return None;
    }
    match (goal, vm.phase) {
        (Goal::Stopped, Phase::Stopped) => Some(Ok(())),
        (Goal::Moved { live: true, .. }, Phase::Running) if vm.reason.starts_with(MOVING) => None,
        (Goal::Moved { live: true, to, .. }, Phase::Running)
            if vm.reason.starts_with(NOT_MOVED) && to != vm.assigned.map(|(node, _)| node) =>
        {
            Some(Err(CliError::NotMoved { name: vm.name.to_string(), reason: vm.reason.clone() }))
        }
        (Goal::Moved { from, to, .. }, Phase::Running) => {
            let (host, _) = vm.assigned?;
            if to.map_or(from != Some(host), |to| to == host) {
                return Some(Ok(()));
            }
            refuse(format!(
                "VM \"{name}\" did not move as requested: it runs on node {}. It was not running yet, or \
                 something interrupted the move. Run the command again.",
                host.0
            ))
        }
        (_, Phase::Running) if goal.is_running() => Some(Ok(())),
        (_, Phase::Failed) if goal.is_running() => {
            Some(Err(CliError::VmFailed { name: vm.name.to_string(), reason: vm.reason.clone() }))
        }
        (_, Phase::Exited) if goal.is_running() => {
            Some(Err(CliError::VmExited { name: vm.name.to_string(), reason: vm.reason.clone() }))
        }
        _ => None,
    }
}

/// The state of a VM in words, such as `preparing on node 2 (building the image)`.
pub(super) fn describe(vm: &VmView, generation: u64) -> String {
    let host = vm.assigned.map(|(node, _)| format!(" on node {}", node.0)).unwrap_or_default();
    if vm.observed_generation.0 < generation && vm.reason.is_empty() {
        return match vm.assigned {
            Some((node, _)) => format!("waiting for node {} to act on it", node.0),
            None => "pending".into(),
        };
    }
    let why = if vm.reason.is_empty() { String::new() } else { format!(" ({})", vm.reason) };
    format!("{}{host}{why}", vm.phase)
}
