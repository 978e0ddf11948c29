//! Requests of this node's clients that were forwarded to the leader.

use std::collections::BTreeMap;

use crate::access::Caller;
use crate::context::{Context, ReplyTo};
use crate::error::RequestError;
use crate::ids::{NodeId, Ticket};
use crate::message::Body;
use crate::probes::Probe;
use crate::request::{Reply, Request};
use crate::time::Time;

#[derive(Debug, Default)]
pub(crate) struct Forwards {
    pending: BTreeMap<u64, Forward>,
    count: u64,
}

#[derive(Clone, Copy, Debug)]
struct Forward {
    ticket: Ticket,
    leader: NodeId,
    expires: Time,
}

checkpointed! {
    message!(Forwards { 1 pending, 2 count });
    message!(Forward { 1 ticket, 2 leader, 3 expires });
}

impl Forwards {
    pub(crate) fn send(
        &mut self,
        leader: NodeId,
        ticket: Ticket,
        (caller, request): (Caller, Request),
        ctx: &mut Context<'_>,
    ) {
        let max = ctx.me.config.limits.forwards_max;
        if self.pending.len() >= max {
            let what = "the queue of requests forwarded to the leader".into();
            let error = RequestError::Overloaded { what, max: max as u64 };
            return ctx.reply(ReplyTo::Local(ticket), Err(error));
        }
        self.count += 1;
        // Contains the process, because answers to an earlier process of this node may still
        // arrive.
        let id = (ctx.me.process << 32) | (self.count & 0xffff_ffff);
        let expires = ctx.now.boot + ctx.me.config.limits.forward_timeout;
        self.pending.insert(id, Forward { ticket, leader, expires });
        ctx.send(leader, Body::Forward { ticket: id, caller: Some(caller), request: Box::new(request) });
    }

    pub(crate) fn answered(&mut self, from: NodeId, id: u64, reply: Reply, ctx: &mut Context<'_>) {
        match self.pending.remove(&id) {
            Some(forward) if forward.leader != from => {
                self.pending.insert(id, forward);
                ctx.report_invalid(from, "an answer to a request that another member got");
            }
            Some(forward) => ctx.reply(ReplyTo::Local(forward.ticket), reply),
            None => ctx.hit(Probe::ForwardAnsweredLate),
        }
    }

    /// Answers requests whose leader was too slow or has been replaced.
    pub(crate) fn expire(&mut self, leader: Option<NodeId>, ctx: &mut Context<'_>) {
        self.pending.retain(|_, forward| {
            let (probe, reason) = if forward.expires <= ctx.now.boot {
                (Probe::ForwardTimedOut, "the leader did not answer in time")
            } else if leader.is_some_and(|leader| leader != forward.leader) {
                (Probe::LeaderChangedDuringForward, "the leader changed")
            } else {
                return true;
            };
            ctx.hit(probe);
            let error = RequestError::Unknown { reason: reason.into() };
            ctx.reply(ReplyTo::Local(forward.ticket), Err(error));
            false
        });
    }

    pub(crate) fn next_expiry(&self) -> Option<Time> {
        self.pending.values().map(|forward| forward.expires).min()
    }

    pub(crate) fn len(&self) -> usize {
        self.pending.len()
    }
}
