//! A host in a scripted cluster that changes: the senders that it believes, its records, and its joining and leaving.

mod clients;
mod cluster;
mod process;
mod steps;

use std::collections::BTreeMap;

use blixard_node::config::NodeConfig;
use blixard_node::effects::{Effects, Event};
use blixard_node::hypervisor::{Done, HypervisorError, HypervisorRequest as Order, Run, RunState, RunView};
use blixard_node::ids::{Epoch, Incarnation, NodeId, OpId, VmId};
use blixard_node::input::Input;
use blixard_node::key::Credentials;
use blixard_node::level::Level;
use blixard_node::member::Member;
use blixard_node::message::{Body, Message};
use blixard_node::rng::Rng;
use blixard_node::stored::{HardState, Identity, Stored};
use blixard_node::time::{Duration, Time};

use super::{CLUSTER, Stage, Story, Verdict, WORKER, config, rules};
use crate::checkers::turns::apply;
use cluster::{Cluster, Manner, entry, has, key};
use process::Process;
use steps::{FAULTY, INVENTED, Refusals, STEPS};

const SECOND: Duration = Duration::from_secs(1);

enum Mail {
    Message(Box<Message>, Credentials),
    Order(OpId, Order),
}

#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
struct Scene<'a> {
    rng: &'a mut Rng,
    story: &'a mut Story,
    stage: Stage,
    config: NodeConfig,
    disk: Stored,
    cluster: Cluster,
    process: Process,
    forwards: Vec<clients::Forward>,
    /// The last directory that a leader has given to the host.
    told: Vec<Member>,
    /// The members in the replica of a former voter.
    replica: Vec<Member>,
    alive: Vec<Run>,
    mail: Vec<(Time, Mail)>,
    newest: NodeId,
    refusals: Refusals,
    has_impostors: bool,
    is_cut_off: bool,
    is_rough: bool,
    /// The host had to end its VMs when the turn began.
    is_ending: bool,
    /// The end of the last disturbance.
    calm_from: Time,
}

pub(super) fn rehearse(rng: &mut Rng, story: &mut Story) -> Verdict {
    let steps: Vec<u64> = (0..STEPS).filter(|_| rng.ratio(2, 3)).collect();
    let mut scene = Scene::new(rng, story);
    for _ in 0..32 {
        let step = scene.rng.pick(&steps).copied().unwrap_or(0);
        scene.step(step)?;
        let longest =
            if scene.rng.ratio(1, 24) { 45_000 } else { [5, 100, 1_000, 3_000][scene.rng.below(4) as usize] };
        let pause = Duration::from_millis(scene.rng.between(longest / 2, longest));
        scene.run_until(scene.now() + pause)?;
    }
    Ok(())
}

/// Whether the host has named members in an answer.
fn reveals(out: &Effects) -> bool {
    out.answers
        .iter()
        .any(|(_, sent)| matches!(&sent.body, Body::NotLeader { members, .. } if !members.is_empty()))
}

impl<'a> Scene<'a> {
    /// Begins with a new host, a worker or a former voter.
    fn new(rng: &'a mut Rng, story: &'a mut Story) -> Self {
        let (kind, newest) = (rng.below(3), NodeId(rng.between(3, 7)));
        let members: Vec<_> =
            (if kind == 0 { 3 } else { 2 }..=newest.0).map(|node| entry(NodeId(node))).collect();
        let runs: Vec<_> =
            (1..=kind * rng.below(2)).map(|vm| Run { vm: VmId(vm), epoch: Epoch(1) }).collect();
        let (level, odd) = (Level(rng.between(3, 7) as u32), BTreeMap::new());
        let cluster = Cluster {
            id: CLUSTER,
            members: members.clone(),
            leader: Some(newest),
            level,
            has_removed: false,
            odd,
            runs: runs.clone(),
        };
        let (mut config, mut disk) = (config(WORKER), Stored::default());
        (config.host, config.cluster) = (config.host.with_key(key(WORKER)), Some(CLUSTER));
        (config.peers, config.limits.forwards_max) = (members.clone(), rng.between(1, 4) as usize);
        if kind > 0 {
            disk.identity = Some(Identity { cluster: CLUSTER, node: WORKER, incarnation: Incarnation(2) });
            disk.agent.members = std::mem::take(&mut config.peers);
        } else if rng.ratio(2, 3) {
            // The host learns of the others from a redirect.
            config.peers.truncate(1);
        }
        if kind == 2 {
            let snapshot = disk.snapshot.insert(cluster.snapshot());
            disk.hard_state = HardState { term: 1, vote: 0, commit: snapshot.index };
        }
        story.push(["the host is new", "the host is a worker", "the host is a former voter"][kind as usize]);
        let mut scene = Self {
            stage: Stage::open(config.clone(), disk.clone(), 0, Time(0)),
            told: disk.agent.members.clone(),
            replica: if kind == 2 { members } else { Vec::new() },
            refusals: if rng.ratio(1, 2) { Refusals::Faulty } else { Refusals::Ignorant },
            has_impostors: rng.ratio(1, 2),
            process: Process::default(),
            forwards: Vec::new(),
            alive: runs,
            mail: Vec::new(),
            is_cut_off: false,
            is_rough: false,
            is_ending: false,
            calm_from: Time(0),
            rng,
            story,
            config,
            disk,
            cluster,
            newest,
        };
        scene.restart();
        scene
    }

    fn now(&self) -> Time {
        self.stage.now.boot
    }

    fn is_member(&self) -> bool {
        self.disk.identity.is_some_and(|own| own.cluster == self.cluster.id)
    }

    fn restart(&mut self) {
        let now = self.now();
        self.stage = Stage::open(self.config.clone(), self.disk.clone(), self.rng.u64(), now);
        self.process = Process::default();
        self.process.network = self.stage.node.members();
        self.process.has_news(now);
        self.calm_from = self.calm_from.max(now);
        self.forwards.clear();
        self.mail.retain(|(_, mail)| matches!(mail, Mail::Message(..)));
    }

    fn schedule(&mut self, mail: Mail) {
        let longest = if self.is_rough && self.rng.ratio(1, 2) { 6_000 } else { 5 };
        let due = self.now() + Duration::from_millis(self.rng.between(1, longest));
        self.calm_from = self.calm_from.max(if self.is_rough { due } else { Time(0) });
        self.mail.insert(self.mail.partition_point(|(other, _)| *other <= due), (due, mail));
    }

    fn run_until(&mut self, end: Time) -> Verdict {
        for _ in 0..20_000 {
            let next = self.mail.first().map(|(due, _)| *due);
            let at = next.into_iter().chain(self.stage.node.deadline()).fold(end, Time::min);
            self.stage.now.boot = at.max(self.now());
            self.check_timeouts()?;
            self.check_progress()?;
            if at == end {
                return Ok(());
            }
            match (next == Some(at)).then(|| self.mail.remove(0).1) {
                Some(Mail::Message(message, credentials)) => self.deliver(message, credentials)?,
                Some(Mail::Order(op, order)) => self.execute(op, &order)?,
                None => drop(self.turn(vec![], None)?),
            }
        }
        Err("takes turns without a pause")
    }

    fn is_due(&self) -> bool {
        self.stage.node.deadline().is_some_and(|due| due <= self.now())
    }

    /// Lets the host do what is due, so that all effects of the next turn come from its input.
    fn catch_up(&mut self) -> Verdict {
        for _ in 0..16 {
            // If a due heartbeat goes to another member, the forwarded requests fail only in the next turn.
            let was_due = self.is_due();
            self.turn(vec![], None)?;
            if !was_due && !self.is_due() {
                return Ok(());
            }
        }
        Err("takes turns without a pause")
    }

    fn deliver(&mut self, message: Box<Message>, credentials: Credentials) -> Verdict {
        self.catch_up()?;
        let Some(is_trusted) = self.trust(&message, credentials) else { return Ok(()) };
        // A host cannot see through a lie about members that no leader has confirmed, or of its only other member.
        let is_lie = match &message.body {
            Body::NotLeader { members, .. } => {
                has(members, INVENTED)
                    && members.iter().any(|member| member.node != INVENTED && !has(&self.told, member.node))
            }
            Body::Refused { below: None, .. } => {
                message.from == FAULTY
                    && self.refusals == Refusals::Faulty
                    && !self.cluster.has_removed
                    && self.told.len() < 3
            }
            _ => false,
        };
        let (believed, lease) = (is_trusted.then(|| message.clone()), self.stage.node.lease_end());
        if is_lie && is_trusted {
            return Ok(());
        }
        let out = self.turn(vec![Input::Deliver(message, credentials)], believed.as_deref())?;
        let is_quiet = out.writes.is_empty()
            && out.directory.is_none()
            && out.sends.is_empty()
            && out.replies.is_empty();
        let is_ignored = is_quiet && !reveals(&out) && lease == self.stage.node.lease_end();
        rules(&[(!is_trusted && !is_ignored, "believes a sender that has not proved to be a member")])
    }

    fn execute(&mut self, op: OpId, order: &Order) -> Verdict {
        let failure = Err(HypervisorError::Uncertain { reason: "hung up".into() });
        let result = match order {
            _ if self.is_rough && self.rng.ratio(1, 4) => failure,
            Order::Kill { run } | Order::Stop { run, .. } => {
                self.alive.retain(|other| other != run);
                Ok(Done::Stopped)
            }
            Order::List => Ok(Done::Listed(
                self.alive.iter().map(|&run| RunView { run, state: RunState::Running }).collect(),
            )),
            Order::Extend { .. } => return Ok(()),
            _ => failure,
        };
        self.turn(vec![Input::HypervisorDone { op, result }], None).map(drop)
    }

    fn turn(&mut self, inputs: Vec<Input>, believed: Option<&Message>) -> Result<Effects, &'static str> {
        let out = self.stage.turn(Duration::ZERO, inputs);
        if out.events.iter().any(|event| matches!(event, Event::BelowLevel { .. })) {
            rules(&[(
                self.config.feature_level >= self.cluster.level,
                "exits although its version is new enough",
            )])?;
            self.story.push("the daemon exits, and is upgraded");
            self.config.feature_level = Level::NEWEST;
            self.restart();
        } else {
            self.judge(&out, believed)?;
        }
        Ok(out)
    }

    /// Checks the effects of a turn, and lets the surroundings react.
    fn judge(&mut self, out: &Effects, believed: Option<&Message>) -> Verdict {
        let was_member = self.is_member();
        self.is_ending = self.disk.agent.must_end_runs;
        if self.is_ending {
            (self.process.announced, self.process.changed) = (self.now(), self.now());
        }
        apply(&mut self.disk, &out.writes);
        out.directory.iter().for_each(|members| self.process.network.clone_from(members));
        if out.events.iter().any(|event| matches!(event, Event::Refused { .. })) {
            rules(&[
                (!self.cluster.has_removed, "exits although it is a member"),
                (!self.alive.is_empty(), "exits while its VMs are alive"),
            ])?;
            let phrase = self.leave();
            self.story.push("the daemon exits");
            self.story.push(phrase);
            return Ok(());
        }
        let ends_runs = self.disk.agent.must_end_runs && self.is_member();
        if self.is_ending != self.disk.agent.must_end_runs {
            self.calm_from = self.calm_from.max(self.now());
        }
        rules(&[(ends_runs && !self.cluster.has_removed, "ends its VMs although it is a member")])?;
        believed.map_or(Ok(()), |message| self.believe(message, was_member, out))?;
        self.check_directory(out)?;
        self.check_replies(out, believed)?;
        out.hypervisor.iter().for_each(|(op, order)| self.schedule(Mail::Order(*op, order.clone())));
        for (to, message) in &out.sends {
            self.check_sent(*to, message)?;
            if believed.is_none() && !self.is_member() {
                self.check_address(*to)?;
            }
            self.react(*to, message);
        }
        Ok(())
    }
}
