//! Requests of clients. Each gets one answer in time, and the answer is true.

use blixard_node::access::Caller;
use blixard_node::effects::Effects;
use blixard_node::error::RequestError;
use blixard_node::ids::{ClientId, NodeId, RequestId, Revision, Ticket};
use blixard_node::input::Input;
use blixard_node::level::Level;
use blixard_node::message::{Body, Message};
use blixard_node::request::{Consistency, Destination, Read, Request, Write};
use blixard_node::time::{Duration, Time};

use super::{Scene, Verdict, rules};

const TIMEOUT: Duration = Duration::from_secs(5);

/// A request that the host has forwarded.
pub(super) struct Forward {
    ticket: Ticket,
    /// The addressee, and the number in the message.
    sent: (NodeId, u64),
    at: Time,
}

impl Scene<'_> {
    fn draw_request(&mut self) -> (Level, Request) {
        let consistency = if self.rng.ratio(1, 2) { Consistency::Stale } else { Consistency::Linearizable };
        let read = |read| Request::Read { read, consistency };
        let id = RequestId { client: ClientId(1), sequence: 1, born: Revision(1) };
        match self.rng.below(5) {
            0 => (Level::FIRST, Request::Write { id, write: Write::RemoveHost { node: NodeId(7) } }),
            1 => (Level::FIRST, read(Read::ClusterStatus)),
            2 => (Level::PEOPLE, read(Read::People)),
            3 => (Level::VOLUMES, read(Read::Volumes { vm: None })),
            _ => (Level::GUESTS, read(Read::Route(Destination::Address([10, 0, 0, 1].into())))),
        }
    }

    pub(super) fn request(&mut self) -> Verdict {
        let ((needs, request), ticket) = (self.draw_request(), Ticket(self.rng.u64()));
        let caller = Caller::root(NodeId(self.rng.between(1, 9)));
        self.catch_up()?;
        let (leader, is_full) =
            (self.steady_leader(), self.forwards.len() >= self.config.limits.forwards_max);
        let is_unknown = needs > self.config.feature_level;
        let may_be_too_new = self.is_served() && self.process.served.is_some_and(|(_, level)| needs > level);
        let mut out = self.stage.turn(
            Duration::ZERO,
            vec![Input::Request { ticket, caller, request: Box::new(request.clone()) }],
        );
        let reply = out.replies.extract_if(.., |(to, _)| *to == ticket).next().map(|(_, reply)| reply);
        let sent = out.sends.iter().find_map(|(to, sent)| match &sent.body {
            Body::Forward { ticket, caller: by, request: what }
                if (*by, &**what) == (Some(caller), &request) =>
            {
                Some((*to, *ticket))
            }
            _ => None,
        });
        let is_right = match (reply, sent) {
            (None, Some(sent)) => {
                self.forwards.push(Forward { ticket, sent, at: self.now() });
                !is_full
                    && !is_unknown
                    && needs <= self.cluster.level
                    && leader.is_none_or(|leader| leader == sent.0)
            }
            (Some(Err(RequestError::NoLeader)), None) => leader.is_none(),
            (Some(Err(RequestError::Overloaded { .. })), None) => is_full,
            (Some(Err(RequestError::BelowLevel { .. })), None) => is_unknown || may_be_too_new,
            _ => false,
        };
        rules(&[(!is_right, "neither forwards a request as it should, nor refuses it for a true reason")])?;
        self.judge(&out, None)
    }

    /// Checks the replies of a turn, in which the host may have got a message that it has to believe.
    pub(super) fn check_replies(&mut self, out: &Effects, believed: Option<&Message>) -> Verdict {
        let (now, leader) = (self.now(), self.steady_leader());
        let answer = |forward: &Forward| match believed? {
            Message { from, body: Body::Forwarded { ticket, reply }, .. }
                if (*from, *ticket) == forward.sent =>
            {
                Some(&**reply)
            }
            _ => None,
        };
        for (ticket, reply) in &out.replies {
            let forward = self.forwards.extract_if(.., |forward| forward.ticket == *ticket).next();
            let forward = forward.ok_or("answers a request twice")?;
            let may_give_up = now >= forward.at + TIMEOUT || leader != Some(forward.sent.0);
            let is_true = answer(&forward)
                .map_or(may_give_up && matches!(reply, Err(RequestError::Unknown { .. })), |answer| {
                    answer == reply
                });
            rules(&[(
                !is_true,
                "gives a client another answer than the leader's, or gives up without saying so",
            )])?;
        }
        let is_over = |forward: &Forward| {
            now > forward.at + TIMEOUT
                || answer(forward).is_some()
                || leader.is_some_and(|leader| leader != forward.sent.0)
        };
        rules(&[(self.forwards.iter().any(is_over), "lets a client wait without a reason")])
    }

    pub(super) fn check_timeouts(&self) -> Verdict {
        rules(&[(
            self.forwards.iter().any(|forward| self.now() > forward.at + TIMEOUT),
            "answers a client too late",
        )])
    }
}
