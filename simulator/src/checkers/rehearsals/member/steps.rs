//! The events that can happen to the host and its cluster.

use blixard_node::command::HostSpec;
use blixard_node::ids::{ClusterId, Incarnation, NodeId};
use blixard_node::input::Input;
use blixard_node::key::Credentials;
use blixard_node::level::Level;
use blixard_node::member::Member;
use blixard_node::message::{Body, Message};
use blixard_node::recovery::without_cluster;

use super::cluster::{Manner, entry, has, key, refusal};
use super::{Mail, Scene, Verdict, WORKER, rules};

pub(super) const STEPS: u64 = 24;
/// The only member that can be faulty, and one that it invents.
pub(super) const FAULTY: NodeId = NodeId(3);
pub(super) const INVENTED: NodeId = NodeId(80);
const STRANGER: NodeId = NodeId(90);

/// The kind of unfounded refusal in a rehearsal. Two kinds would confirm each other.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Refusals {
    Faulty,
    Ignorant,
}

impl Scene<'_> {
    pub(super) fn step(&mut self, step: u64) -> Verdict {
        let others = self.cluster.others();
        let [one, other] = [0, 1].map(|_| *self.rng.pick(&others).expect("a member"));
        let can_be_odd = self.cluster.leader != Some(one);
        let (phrase, verdict) = match step {
            0..3 => ("a client sends a request", self.request()),
            3 => ("somebody asks the host to let it join", self.ask_to_join(one)),
            4 if self.process.backends.len() < 3 => ("the host finds a hypervisor", self.find_hypervisor()),
            5 => {
                self.process.leader.take_if(|leader| *leader == one);
                self.process.asked = None;
                self.calm_from = self.calm_from.max(self.now());
                ("a connection ends", self.turn(vec![Input::Disconnected { node: one }], None).map(drop))
            }
            _ => (self.disturb(step, one, other, can_be_odd), Ok(())),
        };
        if !phrase.is_empty() {
            self.story.push(phrase);
        }
        verdict
    }

    fn disturb(&mut self, step: u64, one: NodeId, other: NodeId, can_be_odd: bool) -> &'static str {
        let (now, is_member, cluster) = (self.now(), self.is_member(), &mut self.cluster);
        self.calm_from = self.calm_from.max(now);
        match step {
            6 | 7 => {
                cluster.leader = self.rng.ratio(7, 8).then_some(one);
                cluster.odd.remove(&one);
                "the leader changes"
            }
            8 if cluster.members.len() < 6 => {
                self.newest.0 += 1;
                cluster.members.push(entry(self.newest));
                "a member joins"
            }
            9 if can_be_odd && cluster.others().len() > 1 => self.remove(one),
            10 => {
                let moved = cluster.members.iter_mut().find(|member| member.node == one);
                moved.expect("a member").address = format!("moved:{}", self.rng.below(1000));
                self.rng.shuffle(&mut cluster.members);
                "an address and the voters change"
            }
            11 if cluster.level < self.config.feature_level => {
                cluster.level = Level(
                    self.rng.between(cluster.level.0.into(), self.config.feature_level.0.into()) as u32,
                );
                "the feature level rises"
            }
            12 if can_be_odd => self.make(one, Manner::Down, "a member fails"),
            14 if can_be_odd && one != other && cluster.leader != Some(other) => {
                let pair = [(one, other), (other, one)];
                cluster.odd.extend(
                    pair.map(|(node, named)| (node, Manner::Outdated(Some(named), cluster.members.clone()))),
                );
                "two members take each other for the leader"
            }
            13 | 14 if can_be_odd => {
                let manner =
                    Manner::Outdated(Some(other).filter(|other| *other != one), cluster.members.clone());
                self.make(one, manner, "a member stops learning")
            }
            15 if is_member && can_be_odd && self.refusals == Refusals::Ignorant => {
                self.make(one, Manner::Ignorant, "a member does not know the host")
            }
            15 | 16
                if is_member
                    && has(&cluster.members, FAULTY)
                    && cluster.leader != Some(FAULTY)
                    && self.refusals == Refusals::Faulty =>
            {
                self.lie(other)
            }
            17 => {
                cluster.odd.clear();
                cluster.leader.get_or_insert(one);
                (self.is_cut_off, self.is_rough) = (false, false);
                "everything heals"
            }
            18 => {
                (self.is_cut_off, self.is_rough) = (self.rng.ratio(1, 3), true);
                "the network and the hypervisor fail"
            }
            19 | 22 => self.restart_otherwise(one),
            20 if is_member && self.rng.ratio(1, 2) => {
                cluster.has_removed = true;
                cluster.members.retain(|member| member.node != WORKER);
                "the host is removed"
            }
            21 if is_member && self.rng.ratio(1, 3) => self.leave(),
            23 if self.rng.ratio(1, 4) => self.replace_all(),
            _ => "",
        }
    }

    fn make(&mut self, node: NodeId, manner: Manner, phrase: &'static str) -> &'static str {
        self.cluster.odd.insert(node, manner);
        phrase
    }

    /// A member that misses its own removal keeps answering, and still has its key.
    fn remove(&mut self, node: NodeId) -> &'static str {
        let outdated = Manner::Outdated(self.cluster.leader, self.cluster.members.clone());
        self.cluster.members.retain(|member| member.node != node);
        if self.rng.ratio(1, 2) {
            return self.make(node, outdated, "a member is removed without its knowledge");
        }
        self.cluster.odd.remove(&node);
        "a member is removed"
    }

    /// Afterwards, only an operator can tell the host of a member.
    fn replace_all(&mut self) -> &'static str {
        let new = [1, 2].map(|offset| NodeId(self.newest.0 + offset));
        self.cluster.members.retain(|member| member.node == WORKER);
        self.cluster.members.extend(new.map(entry));
        self.cluster.odd.clear();
        (self.cluster.leader, self.newest) = (Some(new[0]), new[1]);
        self.story.push("all other members are replaced");
        let named = new[self.rng.below(2) as usize];
        self.restart_otherwise(named)
    }

    fn lie(&mut self, leader: NodeId) -> &'static str {
        let forge =
            |member: &Member| Member { node: member.node, address: "wrong:1".into(), ..entry(INVENTED) };
        let members = self.told.iter().chain([&entry(INVENTED)]).map(forge).collect();
        let leader = self.rng.pick(&[FAULTY, INVENTED, leader]).copied();
        self.post(FAULTY, Body::NotLeader { leader, members });
        self.post(FAULTY, refusal());
        self.make(FAULTY, Manner::Faulty, "a faulty member lies")
    }

    fn restart_otherwise(&mut self, peer: NodeId) -> &'static str {
        let is_older = self.replica.is_empty() && self.rng.ratio(1, 4);
        self.config.feature_level =
            if is_older { Level(self.rng.between(3, 6) as u32) } else { Level::NEWEST };
        self.config.host.address = format!("host-2:{}", self.rng.below(1000));
        let is_named = self.rng.ratio(1, 2);
        if is_named || self.is_member() {
            self.config.peers =
                is_named.then(|| Member { incarnation: None, ..entry(peer) }).into_iter().collect();
        }
        self.restart();
        if is_named { "the daemon restarts, and an operator names a member" } else { "the daemon restarts" }
    }

    /// The other cluster has the same hosts, as after a restore.
    pub(super) fn leave(&mut self) -> &'static str {
        self.disk = without_cluster(self.disk.identity.expect("a member"), self.rng.u64());
        let cluster = &mut self.cluster;
        (cluster.id.0, cluster.has_removed) = (cluster.id.0 + 1, false);
        cluster.members.retain(|member| member.node != WORKER);
        cluster.runs.clear();
        cluster.odd.clear();
        (self.config.cluster, self.config.peers) = (Some(cluster.id), cluster.members.clone());
        (self.told, self.replica) = (Vec::new(), Vec::new());
        self.restart();
        "the host leaves for another cluster"
    }

    fn find_hypervisor(&mut self) -> Verdict {
        let (name, now) = (format!("backend-{}", self.process.backends.len()), self.now());
        self.catch_up()?;
        self.process.backends.push(name.clone());
        self.process.has_news(now);
        self.turn(vec![Input::HypervisorFound { name }], None).map(drop)
    }

    /// Only somebody with the invite of a member may learn the addresses.
    fn ask_to_join(&mut self, member: NodeId) -> Verdict {
        let invited_by = self.rng.pick(&[None, key(STRANGER), key(member)]).copied().flatten();
        let request = |from, invited_by| {
            let body = Body::Join(Box::new(HostSpec::default().with_key(key(STRANGER))));
            let message = Message { cluster: ClusterId(0), from, incarnation: Incarnation(99), body };
            Input::Deliver(Box::new(message), Credentials { key: key(STRANGER), invited_by })
        };
        // The ID of another host does not replace the invite.
        let others = self.cluster.members.iter().chain(&self.process.named).map(|member| member.node);
        let out = self.turn(others.map(|node| request(node, None)).collect(), None)?;
        rules(&[(super::reveals(&out), "names the members to a stranger with the ID of another host")])?;
        let out = self.turn(vec![request(STRANGER, invited_by)], None)?;
        if invited_by != key(member) {
            return rules(&[(super::reveals(&out), "names the members to a stranger")]);
        }
        if has(&self.told, member) && self.is_served() { self.check_redirect(&out) } else { Ok(()) }
    }

    /// Sends a message of a member. In bad times, it is lost, late, repeated, or sent by an impostor too.
    pub(super) fn post(&mut self, from: NodeId, body: Body) {
        let copies = if self.is_cut_off {
            0
        } else if self.is_rough {
            self.rng.below(3)
        } else {
            1
        };
        if copies == 0 {
            self.calm_from = self.calm_from.max(self.now());
        }
        let is_forged = self.has_impostors && self.rng.ratio(1, 8);
        for copy in 0..copies + u64::from(is_forged) {
            let mut message = Message {
                cluster: self.cluster.id,
                from,
                incarnation: Incarnation(from.0),
                body: body.clone(),
            };
            let mut credentials = Credentials { key: key(from), invited_by: None };
            match (copy == copies).then(|| self.rng.below(5)) {
                None => {}
                Some(0) => credentials.key = None,
                Some(1) => credentials.key = key(STRANGER),
                Some(2) => message.cluster = ClusterId(99),
                Some(3) => message.incarnation = Incarnation(99),
                Some(_) => (message.from, credentials.key) = (STRANGER, key(STRANGER)),
            }
            self.schedule(Mail::Message(Box::new(message), credentials));
        }
    }

    /// Lets the cluster answer a message of the host.
    pub(super) fn react(&mut self, to: NodeId, message: &Message) {
        let (cluster, own) = (&mut self.cluster, self.config.feature_level);
        let admits = cluster.leader == Some(to) && !cluster.has_removed && own >= cluster.level;
        if admits && !has(&cluster.members, WORKER) {
            cluster.members.push(Member { incarnation: Some(message.incarnation), ..entry(WORKER) });
        }
        let invented = (to == INVENTED && cluster.odd.get(&FAULTY) == Some(&Manner::Faulty)).then(refusal);
        if let Some(answer) = cluster.answer(to, &message.body, own, self.rng.u64()).or(invented) {
            self.post(to, answer);
        }
        // Now and then another host, which may have been removed, looks for the leader.
        if matches!(message.body, Body::Heartbeat(_)) && self.rng.ratio(1, 16) {
            let from = NodeId(self.rng.between(3, self.newest.0));
            self.post(from, message.body.clone());
        }
    }
}
