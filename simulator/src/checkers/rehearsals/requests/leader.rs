//! The real node, with its disk and the checkers of a whole run.

use blixard_node::codec::{decode_command, encode_state};
use blixard_node::command::{Action, Command};
use blixard_node::config::{NodeConfig, Settings};
use blixard_node::effects::{Effects, Event};
use blixard_node::hypervisor::Done;
use blixard_node::ids::{ClusterId, Incarnation, NodeId, Revision};
use blixard_node::input::Input;
use blixard_node::level::Level;
use blixard_node::recovery::SavedState;
use blixard_node::rng::Rng;
use blixard_node::secrets::Reader;
use blixard_node::state::State;
use blixard_node::state::sessions::Answer;
use blixard_node::stored::Stored;
use blixard_node::time::{Duration, Now, Time, WallMs};
use blixard_node::{Node, bootstrap};

use super::super::transcript::run_turn;
use super::super::{CLUSTER, Stage, rules};
use super::{Outcome, hosts, one_of};
use crate::checkers::{Checkers, turns};

const SHORT_QUEUE: usize = 2;

pub(super) struct Leader {
    stage: Stage,
    disk: Stored,
    /// The answers of its hypervisor.
    inbox: Vec<Input>,
    pub(super) checkers: Checkers,
    /// The state at the start of the step, and after each entry since.
    pub(super) states: Vec<State>,
    /// The time of the newest entry.
    pub(super) changed: Time,
}

/// An entry that was applied.
pub(super) struct Entry {
    pub(super) command: Command,
    pub(super) answer: Option<Answer>,
    /// The place of the state before it in [`Leader::states`].
    pub(super) before: usize,
}

impl Leader {
    /// The leader of a cluster with two workers. They may hold the feature level back.
    pub(super) fn new(rng: &mut Rng) -> Outcome<Self> {
        let settings = Settings {
            voters_max: 1,
            answers_max: 1_000,
            changes_max: one_of(rng, &[2, 8]),
            vms_max: one_of(rng, &[2, 3, 3, 9]),
            lease_ttl: Duration::from_secs(rng.between(2, 3)),
            kill_grace: Duration::from_secs(rng.between(1, 2)),
            ..Settings::default()
        };
        let feature_level = if rng.ratio(1, 6) { Level(rng.between(4, 6) as u32) } else { Level::NEWEST };
        let config = config(hosts::VOTERS[0], &settings, rng);
        let mut disk =
            bootstrap(&NodeConfig { feature_level, ..config.clone() }, &settings, CLUSTER, 0).expect("valid");
        let mut state = saved(&disk).state;
        for node in [NodeId(2), NodeId(3)] {
            let host = hosts::spec(node, rng).announcing(feature_level);
            let action = Action::AddHost { node, incarnation: Incarnation(node.0), host };
            state.apply(Revision(1), &Command { at: WallMs(0), by: None, action });
        }
        (state.changes, state.revision) = (Default::default(), Revision(1));
        disk.snapshot.as_mut().expect("a replica").data = encode_state(&state);
        Self::open(config, disk, Now { boot: Time(0), wall: WallMs(1_000) }, rng)
    }

    fn open(config: NodeConfig, disk: Stored, now: Now, rng: &mut Rng) -> Outcome<Self> {
        let mut checkers = Checkers::new(config.lease.kill_grace, config.lease.ttl);
        let node =
            Node::open(config, rng.u64(), disk.clone(), now).map_err(|_| "cannot open its own disk")?;
        checkers.on_open(now.boot, &node);
        let states = node.state().cloned().into_iter().collect();
        let mut leader =
            Self { stage: Stage { node, now }, disk, inbox: Vec::new(), checkers, states, changed: now.boot };
        for _ in 0..100 {
            leader.turn(Duration::from_millis(if leader.is_idle() { 100 } else { 0 }), Vec::new())?;
            if leader.node().is_joined() && leader.node().lease_end().is_some() && leader.is_idle() {
                return Ok(leader);
            }
        }
        Err("does not begin to lead its cluster".into())
    }

    pub(super) fn restarted(&self, rng: &mut Rng) -> Outcome<Self> {
        Self::open(self.node().config().clone(), self.disk.clone(), self.now(), rng)
    }

    /// The leader of a `cluster` that is restored from this one, and whether it has the key for secrets.
    pub(super) fn restored(&self, cluster: ClusterId, rng: &mut Rng) -> Outcome<(Self, bool)> {
        let (state, mut saved) = (self.state(), saved(&self.disk));
        let can_lead = |node: &NodeId| {
            let is_itself =
                state.hosts.get(node).is_none_or(|host| host.spec.key() == Some(hosts::key(*node)));
            is_itself && !state.removed.contains(node)
        };
        let node = Some(hosts::VOTERS[usize::from(rng.ratio(3, 4))]).filter(can_lead).unwrap_or(self.id());
        let operator = one_of(rng, &hosts::OPERATORS);
        let has_key = state.keyring.newest == 0
            || state.keyring.recovery == Some(hosts::key(operator))
            || state.keyring.copies.iter().any(|copy| copy.reader.node == node);
        let opens = saved.open_secrets(&hosts::private_key(operator), Reader { node, key: hosts::key(node) });
        rules(&[(opens != has_key, "opens a backup with a wrong recovery key, or not with the right one")])?;
        let disk = saved.into_new_cluster(node, cluster, rng.u64()).expect("small numbers");
        let leader = Self::open(config(node, &state.settings, rng), disk, self.now(), rng)?;
        let purges = leader.state().vms.values().any(|vm| !vm.purging.is_empty());
        rules(&[(purges, "repeats a deletion after a restore, although a newer VM may have got the name")])?;
        Ok((leader, has_key))
    }

    pub(super) fn node(&self) -> &Node {
        &self.stage.node
    }

    pub(super) fn id(&self) -> NodeId {
        self.node().id()
    }

    pub(super) fn now(&self) -> Now {
        self.stage.now
    }

    pub(super) fn set_wall(&mut self, wall: WallMs) {
        self.stage.now.wall = wall;
    }

    pub(super) fn state(&self) -> &State {
        self.states.last().expect("a replica")
    }

    pub(super) fn has_short_queue(&self) -> bool {
        self.node().config().limits.requests_max == SHORT_QUEUE
    }

    /// Whether nothing happens before time passes.
    pub(super) fn is_idle(&self) -> bool {
        self.inbox.is_empty() && self.node().deadline().is_none_or(|due| due > self.now().boot)
    }

    pub(super) fn turn(&mut self, after: Duration, mut inputs: Vec<Input>) -> Outcome<(Effects, Vec<Entry>)> {
        let (Stage { node, now }, mut out) = (&mut self.stage, Effects::default());
        *now = Now { boot: now.boot + after, wall: WallMs(now.wall.0 + after.as_millis()) };
        inputs.append(&mut self.inbox);
        run_turn(node, *now, inputs, &mut out);
        turns::apply(&mut self.disk, &out.writes);
        let listed =
            |(op, _): &(_, _)| Input::HypervisorDone { op: *op, result: Ok(Done::Listed(Vec::new())) };
        self.inbox.extend(out.hypervisor.iter().map(listed));
        self.checkers.on_turn(now.boot, &*node, &out.events);
        if let Some(found) =
            self.checkers.violation().cloned().or_else(|| self.checkers.take_lesser_violation())
        {
            return Err(format!("violates {}: {}", found.property, found.message));
        }
        let entries = out.events.iter().filter_map(|event| self.apply(event)).collect();
        Ok((out, entries))
    }

    fn apply(&mut self, event: &Event) -> Option<Entry> {
        let Event::Applied { revision, .. } = *event else { return None };
        let command = self.node().log_data(revision.0).and_then(|data| decode_command(data).ok());
        let (mut state, before) = (self.state().clone(), self.states.len() - 1);
        state.revision = revision;
        let entry =
            command.map(|command| Entry { answer: state.apply(revision, &command).answer, command, before });
        self.states.push(state);
        self.changed = self.now().boot;
        entry
    }
}

fn saved(disk: &Stored) -> SavedState {
    SavedState::on_disk(disk).ok().flatten().expect("a replica")
}

fn config(id: NodeId, settings: &Settings, rng: &mut Rng) -> NodeConfig {
    let mut config = NodeConfig::new(id, hosts::spec(id, rng), Vec::new());
    (config.private_key, config.lease) = (hosts::private_key(id), settings.lease());
    if rng.ratio(1, 4) {
        config.limits.requests_max = SHORT_QUEUE;
    }
    config
}
