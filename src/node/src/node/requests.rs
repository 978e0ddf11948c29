//! Requests of clients. The node answers them itself, or forwards them to the leader.

use super::Node;
use crate::access::Caller;
use crate::context::{Context, ReplyTo, Requester};
use crate::effects::Effects;
use crate::error::RequestError;
use crate::ids::{NodeId, Ticket};
use crate::level::Level;
use crate::probes::Probe;
use crate::request::{Consistency, Request};

impl Node {
    pub(super) fn forwarded_request(&mut self, requester: Requester, request: Request, out: &mut Effects) {
        let is_removed = self.is_user_of_removed_host(requester.caller);
        let ctx = &mut Context { now: self.now, me: &mut self.me, out };
        match self.controller.as_leader() {
            _ if is_removed => ctx.answer(requester, Err(RequestError::UnknownCaller)),
            Some(mut leader) => leader.request(requester, request, ctx),
            None => {
                ctx.hit(Probe::ForwardedToNonLeader);
                ctx.answer(requester, Err(RequestError::NoLeader));
            }
        }
    }

    pub(super) fn request(&mut self, ticket: Ticket, caller: Caller, request: Request, out: &mut Effects) {
        let leader = self.other_leader();
        let requester = Requester { caller: Some(caller), reply_to: ReplyTo::Local(ticket) };
        let has_roles = self.hosts_have_keys();
        let is_left_behind = self.is_replica_left_behind();
        let is_removed = self.is_user_of_removed_host(requester.caller);
        let ctx = &mut Context { now: self.now, me: &mut self.me, out };
        if is_removed {
            return ctx.answer(requester, Err(RequestError::UnknownCaller));
        }
        if request.level() > ctx.level() {
            let (own, held_back_by) = (ctx.level(), vec![ctx.id()]);
            return refuse_below_level(&request, own, held_back_by, requester, ctx);
        }
        if !has_roles && !caller.is_trusted() {
            // Another member may have an older version, and would permit everything.
            let (what, needs) = ("access for others than admins".into(), Level::PEOPLE);
            let error =
                RequestError::BelowLevel { what, needs, level: Level::FIRST, held_back_by: Vec::new() };
            return ctx.answer(requester, Err(error));
        }
        // Until the end of the first turn, the replica has the roles of its snapshot.
        let has_old_role = self.fresh && matches!(caller, Caller::Key(_));
        if let Request::Read { read, consistency: Consistency::Stale } = &request
            && !has_old_role
            && self.controller.is_replica()
            && !is_left_behind
        {
            let reply = self.controller.read(requester.caller, read, ctx);
            return ctx.answer(requester, reply);
        }
        if let Request::Backup { from } = request {
            return self.controller.back_up(requester, from, ctx);
        }
        if let Some(mut leader) = self.controller.as_leader() {
            return leader.request(requester, request, ctx);
        }
        let Some(leader) = leader else {
            ctx.hit(Probe::NoLeaderKnown);
            return ctx.answer(requester, Err(RequestError::NoLeader));
        };
        let (state, acknowledged) = (self.controller.state(), ctx.me.cluster_level);
        let level = state.map(|state| state.level).max(acknowledged).unwrap_or(Level::FIRST);
        if request.level() > level {
            if !self.controller.is_replica() && !self.agent.is_served(ctx.now.boot) {
                // The node has just joined or started, and will soon know the cluster's level.
                return ctx.answer(requester, Err(RequestError::NoLeader));
            }
            // An older leader could not decode the request, and would not answer.
            let held_back_by = match state {
                Some(state) => state.hosts_below(request.level()).take(RequestError::HOSTS_MAX).collect(),
                None if acknowledged.is_none() => vec![leader],
                None => Vec::new(),
            };
            return refuse_below_level(&request, level, held_back_by, requester, ctx);
        }
        self.forwards.send(leader, ticket, (caller, request), ctx);
    }
}

/// Answers a request that needs a higher feature level than that of this node or of the cluster.
fn refuse_below_level(
    request: &Request,
    level: Level,
    held_back_by: Vec<NodeId>,
    requester: Requester,
    ctx: &mut Context<'_>,
) {
    ctx.hit(Probe::RequestBelowLevel);
    let (what, needs) = (request.newest_part().into(), request.level());
    ctx.answer(requester, Err(RequestError::BelowLevel { what, needs, level, held_back_by }));
}
