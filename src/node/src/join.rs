//! Joining a cluster. Members join again after each start, to update their address and capacity.
//!
//! A member also asks again when it is refused while it runs. A single faulty member must not end
//! the others, so a refusal counts only if another member confirms it when it is asked.

use std::collections::BTreeSet;

use crate::context::{Context, Me};
use crate::effects::Event;
use crate::hypervisor::truncate_reason;
use crate::ids::{ClusterId, NodeId};
use crate::key::{Key, NO_INVITE};
use crate::level::Level;
use crate::member::{self, MEMBERS_MAX, Member};
use crate::message::Body;
use crate::probes::Probe;
use crate::state::State;
use crate::state::scheduler::backend_label;
use crate::time::{Duration, Time};

/// The time between two requests to join.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// The time from joining until a member repeats its announcement. It doubles with each repetition that
/// is answered.
const REPEAT_AFTER: Duration = Duration::from_secs(30);

/// The number of redirects in a row that the node follows. Members with old information may name each other.
const REDIRECTS_MAX: u32 = 3;

/// The number of requests in a row after a member's address has changed. Connecting may take longer than one.
const NEW_ADDRESS_TRIES: u32 = 3;

/// The number of addresses from one round of discovery that go before all others. They have just answered.
const FOUND_FIRST_MAX: usize = 3;

/// The time in which all hosts with a lease learn of a new member. A thousand hosts take 16 heartbeats.
const KNOWN_AFTER: Duration = Duration::from_secs(10);

/// The progress of joining.
#[derive(Debug)]
pub(crate) struct Join {
    done: bool,
    refused: bool,
    /// The reason, until the host's VMs have ended and the process is told.
    pub(crate) refusal: Option<String>,
    /// The node has joined and was refused since. It asks again.
    doubted: bool,
    /// The last member that was asked and refused the node, if none has welcomed it since.
    refused_by: Option<NodeId>,
    /// The feature level that this refusal named. Such a refusal says nothing about a removal.
    refused_below: Option<Level>,
    /// The operator was told that a single member keeps refusing the node for its level.
    has_warned: bool,
    /// The member whose refusal was dropped, because another one knew no leader.
    refused_earlier: Option<NodeId>,
    /// The member that has not answered the last request yet.
    asked: Option<NodeId>,
    /// The node knows no other member than the one that it asked last.
    knows_one: bool,
    /// The node has not had a turn yet, and is no member.
    begins: bool,
    retry_at: Time,
    repeat_after: Duration,
    /// The next `repeat_after`, if the last repetition is answered.
    repeat_later: Duration,
    /// The member to ask next: the leader that the last answer named, or a member that has refused earlier.
    leader: Option<NodeId>,
    /// The number of a member's requests without a hint so far. The next one goes to the next known member.
    tries: usize,
    /// The number of redirects since the last pause.
    redirects: u32,
    /// Members from the configuration, from answers and from discovery, until the node has joined.
    members: Vec<Member>,
    /// The addresses that a new node asks next. Its sources may each give another address for a member, and any of
    /// them may be outdated. So an address keeps its turn even if `members` no longer has it.
    untried: Vec<Member>,
    /// The number of further requests before the next address gets its turn.
    tries_left: u32,
    /// The node has joined no later than this. A new process does not know an earlier time.
    member_since: Time,
}

checkpointed! {
    message!(Join {
        1 done, 2 refused, 3 refusal, 4 doubted, 5 refused_by, 6 asked, 7 knows_one, 8 begins, 9 retry_at,
        10 repeat_after, 11 leader, 12 tries, 13 members, 14 repeat_later, 15 redirects, 16 refused_below,
        17 refused_earlier, 18 member_since, 19 has_warned, 20 untried, 21 tries_left
    });
}

fn announce(to: NodeId, ctx: &mut Context<'_>) {
    let spec = Box::new(ctx.me.config.host.clone().announcing(ctx.level()));
    ctx.send(to, Body::Join(spec));
}

/// Whether the operator has named a member with its key, as an invite does.
fn is_invited(Me { config, .. }: &Me) -> bool {
    config.host.key().is_some() && config.peers.iter().any(|peer| peer.key.is_some())
}

impl Join {
    pub(crate) fn new(begins: bool, now: Time) -> Self {
        let members = Vec::new();
        Self {
            done: false,
            refused: false,
            refusal: None,
            doubted: false,
            refused_by: None,
            refused_below: None,
            has_warned: false,
            refused_earlier: None,
            asked: None,
            knows_one: false,
            begins,
            retry_at: now,
            repeat_after: REPEAT_AFTER,
            repeat_later: Duration::ZERO,
            leader: None,
            tries: 0,
            redirects: 0,
            members,
            untried: Vec::new(),
            tries_left: 0,
            member_since: now,
        }
    }

    pub(crate) fn is_done(&self) -> bool {
        self.done
    }

    /// Whether the node belongs to a cluster.
    pub(crate) fn is_member(&self, me: &Me) -> bool {
        me.identity.cluster != ClusterId(0)
    }

    pub(crate) fn is_asking(&self) -> bool {
        !self.refused && (!self.done || self.doubted)
    }

    /// The next time at which the node asks to join.
    pub(crate) fn next_request(&self) -> Option<Time> {
        self.is_asking().then_some(self.retry_at)
    }

    /// Whether a node that has not joined yet asks this one.
    ///
    /// A redirect may name a leader without its key. Anybody could answer in that name, and get the invite.
    pub(crate) fn may_answer(&self, from: NodeId, me: &Me) -> bool {
        let peers = me.config.peers.iter().chain(&self.members);
        (self.asked == Some(from) && !is_invited(me)) || peers.into_iter().any(|member| member.node == from)
    }

    /// Sends a request to join if one is due. `known` are members that an earlier process knew, and
    /// `leader` is the current one if the node knows it. `is_served` says that a leader has renewed the lease recently.
    pub(crate) fn advance(
        &mut self,
        ctx: &mut Context<'_>,
        known: &[Member],
        replica: Option<&State>,
        leader: Option<NodeId>,
        is_served: bool,
    ) {
        if std::mem::take(&mut self.begins) {
            ctx.out.writes.identity = Some(ctx.me.identity);
            self.add_peers(ctx.me);
            ctx.out.directory = Some(self.members.clone());
        }
        if !self.is_asking() {
            return self.repeat(ctx, leader);
        }
        // The node may have learned of other members since it asked.
        let hosts = replica.iter().flat_map(|state| state.hosts.keys().copied());
        let mut members = known.iter().map(|member| member.node).chain(hosts);
        self.knows_one &= members.all(|node| node == ctx.id() || Some(node) == self.asked);
        if ctx.now.boot < self.retry_at {
            return;
        }
        self.retry_at = ctx.now.boot + RETRY_AFTER;
        if self.leader.is_none() {
            self.redirects = 0;
        }
        let me = ctx.id();
        // Without a lease, the leader may be a guess. It gets one try, or configured peers would never get theirs.
        let is_first_try = self.doubted && self.asked.is_none();
        // Only another member can confirm a refusal.
        let leader = leader.filter(|_| (is_first_try || is_served) && self.refused_by.is_none());
        let leader = self.leader.take().or(leader).filter(|leader| *leader != me);
        let to = match self.is_member(ctx.me) {
            true => Some(self.next_known(leader, known, replica, ctx.me)),
            false => leader.or_else(|| self.next_untried(ctx)),
        };
        if let Some(to) = to {
            self.asked = Some(to);
            announce(to, ctx);
        }
    }

    /// The node that a member asks: `leader`, or else each one that it knows in turn.
    fn next_known(
        &mut self,
        leader: Option<NodeId>,
        known: &[Member],
        replica: Option<&State>,
        me: &Me,
    ) -> NodeId {
        let mut known: Vec<NodeId> = known.iter().chain(&me.config.peers).map(|member| member.node).collect();
        // The replica may be newer than the directory.
        let more: Vec<_> = replica
            .iter()
            .flat_map(|state| state.hosts.keys())
            .filter(|host| !known.contains(host))
            .collect();
        known.extend(more);
        let me = me.identity.node;
        // If the list grows, the node's own turn may come again at once.
        let mut turns = (self.tries..).take(known.len()).map(|turn| known[turn % known.len()]);
        let next = || turns.find(|node| *node != me || self.asked != Some(me));
        // The only member of a cluster sends the request to itself.
        let to = leader.or_else(next).unwrap_or(me);
        self.tries += usize::from(leader.is_none());
        self.knows_one = known.iter().all(|node| [me, to].contains(node));
        to
    }

    /// The member that a new node asks without a hint. The network gets the address whose turn it is.
    ///
    /// A node that the last redirect does not name may have been removed, and must not see the invite. It keeps
    /// its place in the queue until another redirect names it.
    fn next_untried(&mut self, ctx: &mut Context<'_>) -> Option<NodeId> {
        let named: BTreeSet<_> = ctx.me.config.peers.iter().chain(&self.members).map(|it| it.node).collect();
        if self.untried.len() >= MEMBERS_MAX {
            self.untried.retain(|member| named.contains(&member.node));
        }
        self.queue_addresses(ctx.me);
        let place = self.untried.iter().position(|member| named.contains(&member.node))?;
        let next = self.untried[place].clone();
        let is_other_address = |it: &Member| it.node == next.node && it.address != next.address;
        self.tries_left = match self.tries_left {
            0 if self.members.iter().any(is_other_address) => NEW_ADDRESS_TRIES - 1,
            left => left.saturating_sub(1),
        };
        if self.tries_left == 0 {
            self.untried.remove(place);
        }
        let (to, before) = (next.node, self.members.clone());
        member::merge(&mut self.members, vec![next]);
        if self.members != before {
            ctx.out.directory = Some(self.members.clone());
        }
        Some(to)
    }

    fn queue_addresses(&mut self, me: &Me) {
        let others = me.config.peers.iter().chain(&self.members).filter(|it| it.node != me.identity.node);
        member::append_new_addresses(&mut self.untried, others);
    }

    fn add_peers(&mut self, me: &Me) {
        for peer in &me.config.peers {
            if self.members.iter().all(|member| member.node != peer.node) {
                self.members.push(peer.clone());
            }
        }
    }

    /// A welcome does not prove that the state has this process's address and capacity. It may answer an
    /// earlier process, and a request of that process may still be in the network or in the log.
    fn repeat(&mut self, ctx: &mut Context<'_>, leader: Option<NodeId>) {
        let is_due = !self.refused && ctx.now.boot >= self.retry_at + self.repeat_after;
        if let Some(leader) = leader.filter(|_| is_due) {
            let since = ctx.now.boot.since(self.retry_at);
            (self.repeat_after, self.repeat_later) = (since + since.min(REPEAT_AFTER), since * 2);
            announce(leader, ctx);
        }
    }

    /// Adds a backend to the host's labels, and begins the repetitions anew.
    pub(crate) fn offer(&mut self, backend: &str, ctx: &mut Context<'_>) {
        let mut host = ctx.me.config.host.clone();
        let is_new = host.labels.insert(backend_label(backend), "true".into()).is_none();
        if is_new && host.clone().announcing(ctx.level()).low_on_space(true).validate().is_ok() {
            ctx.me.config.host = host;
            (self.retry_at, self.repeat_after, self.repeat_later) =
                (ctx.now.boot, RETRY_AFTER, Duration::ZERO);
        }
    }

    /// The key of a member that this node knows, but not from its own cluster yet.
    pub(crate) fn key_of(&self, node: NodeId, peers: &[Member]) -> Option<Key> {
        self.members.iter().chain(peers).find(|member| member.node == node)?.key
    }

    /// Whether the node waits for the answer of `node` to its request.
    pub(crate) fn waits_for(&self, node: NodeId) -> bool {
        self.is_asking() && self.asked == Some(node)
    }

    /// Adds members that discovery has found. The configured peers stay in the list.
    ///
    /// Anybody can get into the results of discovery, and could use this node's invite. So an invited node takes
    /// only new addresses of the members that it knows. Those have to prove their keys.
    pub(crate) fn add_discovered(&mut self, mut found: Vec<Member>, ctx: &mut Context<'_>) {
        let before = self.members.clone();
        self.add_peers(ctx.me);
        let is_known = |found: &Member| self.members.iter().any(|known| known.node == found.node);
        ctx.hit_if(!found.iter().all(is_known), Probe::FoundWhileJoining);
        if is_invited(ctx.me) {
            found.retain(is_known);
        }
        member::merge(&mut self.members, found);
        let news = self.members.iter().enumerate().filter(|(place, it)| before.get(*place) != Some(it));
        self.untried.splice(..0, news.take(FOUND_FIRST_MAX).map(|(_, member)| member.clone()));
        self.untried.truncate(MEMBERS_MAX);
        self.queue_addresses(ctx.me);
        if self.members != before {
            ctx.out.directory = Some(self.members.clone());
        }
    }

    /// Processes the answer of a member of `cluster`. If this node is a member, that is its own
    /// cluster.
    pub(crate) fn answered(&mut self, cluster: ClusterId, from: NodeId, body: Body, ctx: &mut Context<'_>) {
        if matches!(body, Body::Joined { .. }) {
            self.repeat_after = self.repeat_after.max(std::mem::take(&mut self.repeat_later));
        }
        if !self.is_asking() && !matches!(body, Body::Refused { .. }) {
            return;
        }
        match body {
            Body::NotLeader { leader, members } => {
                if !members.is_empty() {
                    ctx.out.directory = Some(members.clone());
                    self.members = members;
                    self.queue_addresses(ctx.me);
                }
                if leader.is_none() && from != ctx.id() {
                    // Nobody can welcome the node now.
                    self.refused_earlier = self.refused_by.take().or(self.refused_earlier);
                }
                self.leader = leader.filter(|leader| *leader != from && self.redirects < REDIRECTS_MAX);
                if self.leader.is_some() {
                    self.redirects += 1;
                    self.retry_at = ctx.now.boot;
                }
            }
            Body::Joined { .. } if cluster != ClusterId(0) => {
                (self.doubted, self.refused_by, self.asked) = (false, None, None);
                self.refused_earlier = None;
                if std::mem::replace(&mut self.done, true) {
                    return;
                }
                if !self.is_member(ctx.me) {
                    // From now on, only the leader's directory says who is a member.
                    self.members.clear();
                    self.untried.clear();
                    self.member_since = ctx.now.boot;
                    ctx.me.identity.cluster = cluster;
                    ctx.out.writes.identity = Some(ctx.me.identity);
                }
                ctx.event(Event::Joined);
            }
            // The sender may only have missed that this member joined. It can confirm a removal, but not tell of one.
            Body::Refused { reason, .. }
                if reason == NO_INVITE
                    && self.is_member(ctx.me)
                    && self.refused_by(ctx.now.boot).is_none() => {}
            // It answers an earlier process, which had an older version.
            Body::Refused { below: Some(level), .. } if level <= ctx.level() => {}
            Body::Refused { reason, below } if !self.refused => {
                let earlier = self.refused_by.and(self.refused_below);
                let is_repeated = earlier.is_some() && self.refused_by == Some(from);
                if self.is_member(ctx.me) && !self.is_confirmed(from, below, ctx) {
                    if let Some(cluster) = below.filter(|_| is_repeated && !self.has_warned) {
                        self.has_warned = true;
                        ctx.event(Event::MayBeBelowLevel { from, cluster });
                    }
                    return ctx.hit(Probe::RefusalUnconfirmed);
                }
                match below {
                    // Either member may be faulty, so only the lower level is confirmed.
                    Some(level) => drop(ctx.stop_if_below(level.min(earlier.unwrap_or(level)))),
                    None => {
                        ctx.hit(Probe::IdentityRefused);
                        self.refused = true;
                        self.refusal = Some(truncate_reason(&reason));
                    }
                }
            }
            _ => {}
        }
    }

    /// The member whose refusal a directory without this node would confirm. For a new member, that proves nothing.
    pub(crate) fn refused_by(&self, now: Time) -> Option<NodeId> {
        self.refused_by.filter(|_| self.may_be_removed() && now.since(self.member_since) >= KNOWN_AFTER)
    }

    fn may_be_removed(&self) -> bool {
        self.refused_by.is_some() && self.refused_below.is_none()
    }

    /// Whether enough members have refused this one for the same reason. If not, it asks another one.
    fn is_confirmed(&mut self, from: NodeId, below: Option<Level>, ctx: &Context<'_>) -> bool {
        self.doubted = true;
        if self.asked.take_if(|asked| *asked == from).is_none() {
            return false;
        }
        let agrees = below.is_some() == self.refused_below.is_some();
        let before = self.refused_by.replace(from);
        self.refused_below = below;
        if before.is_none() {
            // The node asks that member again at once, before an answer without a leader drops this refusal too.
            self.leader = self.refused_earlier.take().filter(|earlier| *earlier != from).or(self.leader);
            self.retry_at = ctx.now.boot;
        }
        self.knows_one || agrees && before.is_some_and(|before| before != from)
    }
}
