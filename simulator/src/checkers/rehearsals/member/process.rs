//! The knowledge of a process of the host, the senders that it may therefore believe, and its duties.

use std::collections::BTreeMap;

use blixard_node::effects::Effects;
use blixard_node::ids::{Incarnation, NodeId};
use blixard_node::key::Credentials;
use blixard_node::level::Level;
use blixard_node::member::Member;
use blixard_node::message::{Body, HeartbeatAck, Message, Nonce};
use blixard_node::time::{Duration, Time};
use blixard_runtime::{Address, AddressBook};

use super::cluster::{has, key};
use super::{SECOND, Scene, Verdict, WORKER, rules};

#[derive(Default)]
pub(super) struct Process {
    /// The directory that the host has given to its network last.
    pub(super) network: Vec<Member>,
    /// The members that others have named since the leader's last directory.
    pub(super) named: Vec<Member>,
    /// The newest heartbeat that was sent, and the number of the newest one that was answered.
    nonce: Option<Nonce>,
    acknowledged: u64,
    /// The last lease: its time, and the cluster's level in it.
    pub(super) served: Option<(Time, Level)>,
    /// The leader of that lease, unless anybody has cast doubt on it since.
    pub(super) leader: Option<NodeId>,
    /// The addressee of the last heartbeat, until anything else is heard.
    pub(super) asked: Option<NodeId>,
    /// The addressee of the last request to join, and the time until which the host certainly waits for it.
    asked_to_join: (Option<NodeId>, Time),
    redirects: u32,
    hints: u32,
    pub(super) is_welcome: bool,
    is_doubted: bool,
    /// The time of the last refusal. The host then announces itself anew, but maybe only to itself.
    refused: Time,
    pub(super) heartbeat_due: Option<Time>,
    /// The time of the last announcement, and of the last change of its content.
    pub(super) announced: Time,
    pub(super) changed: Time,
    /// Like `announced`, but it stands still while the host ends its VMs. The host's timer keeps running then.
    pauses_from: Time,
    pub(super) backends: Vec<String>,
    /// The current second, and the number of requests in it.
    burst: (Time, u32),
    /// The requests of a new host to a peer at each other address, since the last one at the configured address.
    elsewhere: BTreeMap<(NodeId, String), u32>,
}

impl Process {
    /// Notes that the host has something new to announce.
    pub(super) fn has_news(&mut self, now: Time) {
        (self.announced, self.changed, self.pauses_from) = (now, now, now);
        self.asked_to_join.1 = now;
    }
}

impl Scene<'_> {
    /// The leader, if it has renewed the lease within the last second.
    pub(super) fn steady_leader(&self) -> Option<NodeId> {
        self.process.leader.filter(|_| self.is_served())
    }

    pub(super) fn is_served(&self) -> bool {
        self.process.served.is_some_and(|(at, _)| self.now() <= at + SECOND)
    }

    pub(super) fn knows(&self, node: NodeId) -> bool {
        [&self.told, &self.process.named, &self.config.peers].iter().any(|list| has(list, node))
    }

    /// Whether the host has to believe a message, or has to ignore it. None if it cannot know.
    pub(super) fn trust(&self, message: &Message, credentials: Credentials) -> Option<bool> {
        let (from, (asked, until)) = (message.from, self.process.asked_to_join);
        let is_only_configured = !has(&self.told, from) && !has(&self.process.named, from);
        if message.cluster != self.cluster.id || !self.knows(from) {
            Some(false)
        } else if self.is_member() && is_only_configured && (asked != Some(from) || self.now() >= until) {
            // It may have been removed since, so it may only answer.
            (asked != Some(from)).then_some(false)
        } else if credentials.key != key(from) {
            Some(false)
        } else if message.incarnation != Incarnation(from.0) {
            has(&self.told, from).then_some(false)
        } else {
            Some(true)
        }
    }

    /// Notes a message that the host has to believe, and checks its immediate reaction.
    pub(super) fn believe(&mut self, message: &Message, was_member: bool, out: &Effects) -> Verdict {
        let (from, now, is_ending) =
            (message.from, self.now(), self.disk.agent.must_end_runs || self.is_ending);
        let process = &mut self.process;
        process.asked_to_join.1 = now;
        match &message.body {
            Body::HeartbeatAck(ack) if !is_ending => return self.acknowledged(from, ack, out),
            Body::Joined { members } => {
                (process.is_welcome, process.is_doubted) = (true, false);
                if was_member {
                    process.named.extend(members.iter().cloned());
                } else {
                    (self.told, process.named) = (members.clone(), Vec::new());
                }
            }
            Body::NotLeader { leader, members } => {
                process.named.retain(|old| was_member && !has(members, old.node));
                process.named.extend(members.iter().cloned());
                process.leader.take_if(|old| *old == from && *leader != Some(from));
                let was_asked = process.asked.take() == Some(from);
                let Some(leader) = leader.filter(|leader| *leader != from && !is_ending) else {
                    return Ok(());
                };
                (process.redirects, process.hints) = (process.redirects + 1, process.hints + 1);
                if was_asked && process.redirects <= 3 {
                    process.heartbeat_due = process.heartbeat_due.min(Some(now + Duration::from_millis(20)));
                }
                let asks =
                    out.sends.iter().any(|(to, sent)| *to == leader && matches!(sent.body, Body::Join(_)));
                let must_ask = !was_member && process.hints <= 3;
                return rules(&[(must_ask && !asks, "does not ask the leader that it was told")]);
            }
            Body::Refused { .. } => (process.is_doubted, process.refused) = (true, now),
            Body::Heartbeat(_) if was_member => return self.check_redirect(out),
            _ => {}
        }
        Ok(())
    }

    fn acknowledged(&mut self, from: NodeId, ack: &HeartbeatAck, out: &Effects) -> Verdict {
        let (now, process) = (self.now(), &mut self.process);
        let is_own = process.nonce.is_some_and(|own| own.process == ack.nonce.process);
        if !is_own || ack.nonce.sequence <= process.acknowledged {
            return rules(&[(out.directory.is_some(), "takes the directory from an outdated answer")]);
        }
        rules(&[(ack.level > Some(self.config.feature_level), "goes on below the cluster's feature level")])?;
        (process.acknowledged, process.redirects, process.asked) = (ack.nonce.sequence, 0, None);
        (self.told, process.named) = (ack.members.clone(), Vec::new());
        rules(&[(
            out.directory.as_ref() != Some(&self.told),
            "does not give the leader's directory to its network",
        )])?;
        if ack.sent + ack.ttl <= now {
            return Ok(());
        }
        (process.served, process.leader) = (ack.level.map(|level| (now, level)), Some(from));
        // The pauses between announcements double.
        let first = SECOND * if process.backends.is_empty() { 30 } else { 1 };
        let pause = first.max(process.announced.since(process.changed) * 2) + SECOND * 3;
        let announces = out.sends.iter().any(|(_, sent)| matches!(sent.body, Body::Join(_)));
        rules(&[
            (
                self.stage.node.lease_end().map_or(ack.assignments.is_some(), |end| end < ack.sent + ack.ttl),
                "does not take the lease of its leader",
            ),
            (
                now > process.announced.max(process.refused) + pause
                    && !announces
                    && !self.cluster.has_removed,
                "does not repeat its announcement",
            ),
        ])
    }

    /// Checks the answer to somebody who may know the members.
    pub(super) fn check_redirect(&self, out: &Effects) -> Verdict {
        let Some((_, Message { body: Body::NotLeader { leader, members }, .. })) = out.answers.first() else {
            return Err("does not help another host to find the leader");
        };
        let is_current = self.replica.is_empty() || self.is_served();
        rules(&[
            (self.steady_leader().is_some_and(|known| *leader != Some(known)), "does not name its leader"),
            (
                is_current && !self.told.iter().all(|member| members.contains(member)),
                "does not name the members",
            ),
        ])
    }

    /// Checks what the host has written, and what its network has.
    pub(super) fn check_directory(&mut self, out: &Effects) -> Verdict {
        let (stored, network) = (self.disk.agent.members == self.told, &self.process.network);
        // A host that only the configuration names may have been removed. It gets nothing but requests to join.
        let lacks_address =
            out.sends.iter().filter(|(to, _)| !has(network, *to)).any(|(to, sent)| match sent.body {
                Body::Join(_) => self.knows(*to) && self.empty_book().route(*to, &sent.body).is_none(),
                _ => has(&self.told, *to) || has(&self.process.named, *to),
            });
        let is_changed = out.directory.is_some() && !self.told.iter().all(|member| network.contains(member));
        let is_removed = |member: &Member| has(&self.replica, member.node) && !self.knows(member.node);
        rules(&[
            (network.iter().any(is_removed), "admits a host of its old replica that was removed since"),
            (!stored, "does not have exactly the leader's last directory on its disk"),
            (is_changed, "changes addresses that a leader has confirmed"),
            (lacks_address, "sends to a member whose address its network lacks"),
        ])
    }

    /// The daemon's address book, without a directory.
    fn empty_book(&self) -> AddressBook<()> {
        let mut book = AddressBook::default();
        book.configure(self.config.peers.iter().map(|peer| (peer.node, Address { at: (), key: peer.key })));
        book
    }

    /// Checks a message of the host.
    pub(super) fn check_sent(&mut self, to: NodeId, message: &Message) -> Verdict {
        let (now, leader) = (self.now(), self.steady_leader());
        let (process, identity) = (&mut self.process, self.disk.identity);
        let is_stored = identity
            .is_some_and(|own| (own.cluster, own.incarnation) == (message.cluster, message.incarnation));
        process.burst = if now > process.burst.0 + SECOND {
            (now, 1)
        } else {
            (process.burst.0, process.burst.1 + u32::from(!matches!(message.body, Body::Forward { .. })))
        };
        rules(&[
            (!is_stored, "uses an identity that is not on its disk"),
            (process.burst.1 > 32, "asks the members without a pause"),
            (
                self.alive.iter().any(|run| !self.cluster.runs.contains(run)),
                "asks to join while VMs of its old cluster are alive",
            ),
        ])?;
        match &message.body {
            Body::Heartbeat(heartbeat) => {
                (process.nonce, process.asked) = (Some(heartbeat.nonce), Some(to));
                process.heartbeat_due = Some(now + Duration::from_millis(500));
                rules(&[(leader.is_some_and(|leader| leader != to), "leaves a leader that answers")])
            }
            Body::Join(spec) => {
                let is_early = now < process.pauses_from + SECOND;
                (process.announced, process.pauses_from) = (now, now);
                process.asked_to_join = (Some(to), if process.is_welcome { now } else { now + SECOND });
                let offers = |name: &String| spec.labels.keys().any(|label| label.ends_with(name));
                let is_true = (&spec.address, spec.key(), spec.level())
                    == (&self.config.host.address, key(WORKER), self.config.feature_level);
                rules(&[
                    (
                        !is_true || !process.backends.iter().all(offers),
                        "announces something else than it offers",
                    ),
                    (
                        is_early && process.is_welcome && !process.is_doubted,
                        "announces itself without a need",
                    ),
                ])
            }
            _ => Ok(()),
        }
    }

    /// Checks a request of a new host that follows no redirect. Any redirect may be outdated, so the operator's
    /// address keeps its turn.
    pub(super) fn check_address(&mut self, to: NodeId) -> Verdict {
        let address = |list: &[Member]| list.iter().find(|it| it.node == to).map(|it| it.address.clone());
        let Some(configured) = address(&self.config.peers) else { return Ok(()) };
        let Some(other) = address(&self.process.network).filter(|used| *used != configured) else {
            self.process.elsewhere.retain(|(node, _), _| *node != to);
            return Ok(());
        };
        let requests = self.process.elsewhere.entry((to, other)).or_default();
        *requests += 1;
        // A turn has three requests. It may begin anew if a redirect changes the members meanwhile.
        rules(&[(*requests > 12, "no longer asks a peer at the address that its operator has named")])
    }

    /// Whether the host is too old, and reaches only the leader, which its operator has named. It cannot join, and
    /// a member does not stop without a second refusal.
    fn has_only_one_refusal(&self) -> bool {
        let cluster = &self.cluster;
        let mut known = self.told.iter().chain(&self.process.named);
        self.is_member()
            && self.config.feature_level < cluster.level
            && !known.any(|member| cluster.is_healthy(member.node))
            && self.config.peers.iter().all(|peer| cluster.leader == Some(peer.node))
    }

    /// Checks that the host keeps asking, and that it reaches its goal once the cluster is calm.
    pub(super) fn check_progress(&self) -> Verdict {
        let (now, process, cluster) = (self.now(), &self.process, &self.cluster);
        let lists = [&self.told, &process.named, &self.config.peers, &self.replica];
        let entries = lists.iter().map(|list| list.len() as u64).sum::<u64>();
        // The host may try each member twice, for one and a half seconds.
        let is_late = !self.is_cut_off
            && cluster.leader.is_some()
            && now > self.calm_from + SECOND * (3 * entries.min(8) + 6);
        let healthy = |list: &[Member]| list.iter().filter(|member| cluster.is_healthy(member.node)).count();
        if self.disk.agent.must_end_runs {
            return rules(&[(now > self.calm_from + SECOND * 15, "does not end its VMs")]);
        }
        let asks = !process.is_welcome && cluster.agrees() && !self.has_only_one_refusal();
        let can_ask = asks && lists[..3].iter().any(|list| healthy(list) > 0);
        let is_honest = !cluster.odd.values().any(|manner| *manner == super::Manner::Faulty);
        let can_find = can_ask || self.is_member() && is_honest && healthy(&self.told) > 0;
        let voter = self
            .told
            .iter()
            .map(|member| member.node)
            .find(|node| cluster.is_healthy(*node) && cluster.votes(*node));
        let is_alone =
            |voter| lists.iter().copied().flatten().all(|member| [WORKER, voter].contains(&member.node));
        let is_confirmed = voter.is_some_and(|voter| healthy(&self.told) > 1 || is_alone(voter));
        // The host does not skip itself in a directory.
        let pause = SECOND * if has(&cluster.members, WORKER) { 3 } else { 1 };
        let stays = !cluster.has_removed;
        rules(&[
            (
                stays && !process.is_welcome && now > process.announced + pause,
                "does not ask to join each second",
            ),
            (stays && process.heartbeat_due.is_some_and(|due| now > due), "sends a heartbeat too late"),
            (is_late && stays && can_ask, "does not join in time"),
            (is_late && stays && can_find && !self.is_served(), "does not find its leader in time"),
            (is_late && !stays && cluster.agrees() && is_confirmed, "goes on although it was removed"),
        ])
    }
}
