//! The cache of routes, and the decision when to look one up.
//!
//! Only traffic causes lookups. A route stays valid until a newer answer replaces it, so VMs keep talking
//! while the cluster has no leader.

use std::collections::{BTreeMap, BTreeSet};

use blixard_node::hypervisor::Run;
use blixard_node::ids::{NodeId, Revision};
use blixard_node::request::{Destination, Route};
use blixard_node::time::{Duration, Time};

const ROUTES_MAX: usize = 16_384;
/// The most lookups without an answer.
const PENDING_MAX: usize = 1_024;

/// The shortest time between two lookups of one route.
const LOOKUP_GAP: Duration = Duration::from_millis(50);
/// A VM that has sent nothing for this time may have moved.
const SILENT_AFTER: Duration = Duration::from_millis(250);
/// The age at which the route of a VM that sends is looked up again.
const REFRESH_AFTER: Duration = Duration::from_millis(500);
/// The age from which packets wait for the lookup of a silent VM.
const WAIT_AFTER: Duration = Duration::from_secs(1);
/// The age from which a route is refreshed before busier ones.
const OVERDUE_AFTER: Duration = Duration::from_secs(5);

/// The lookups per second for one guest, and for all guests of a host.
const GUEST_RATE_MAX: u64 = 50;
const HOST_RATE_MAX: u64 = 500;

/// The cluster's answer to a lookup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Answer {
    pub revision: Revision,
    pub route: Option<Route>,
}

impl Answer {
    /// The only host and run that may use the address.
    pub(super) fn owner(&self) -> Option<(NodeId, Run)> {
        let route = self.route.as_ref()?;
        route.assigned.map(|(host, epoch)| (host, Run { vm: route.vm, epoch }))
    }
}

/// The reason for a lookup. Its value is the number of lookups that a guest may be ahead of its rate, so
/// that less urgent ones leave room for the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Need {
    Refresh = 16,
    Overdue = 32,
    Silent = 64,
    Unknown = 128,
}

/// A guest's share of the lookups. No guest can use up the share of another one.
#[derive(Debug, Default)]
pub(super) struct Budget {
    spent_until: Time,
}

impl Budget {
    fn take(&mut self, need: Need, guests: u64, now: Time) -> bool {
        let second = Duration::from_secs(1).0;
        let cost = (second / GUEST_RATE_MAX).max(second / HOST_RATE_MAX * guests);
        let has_room = self.spent_until.since(now).0 < cost * need as u64;
        if has_room {
            self.spent_until = self.spent_until.max(now) + Duration(cost);
        }
        has_room
    }
}

#[derive(Debug, Default)]
struct Entry {
    /// None if all lookups have failed.
    answer: Option<Answer>,
    /// The end of the last lookup, even if it has failed.
    checked: Time,
    /// The time of the last packet that named the run of the answer.
    confirmed: Time,
}

impl Entry {
    fn run(&self) -> Option<Run> {
        self.answer.as_ref()?.owner().map(|(_, run)| run)
    }

    fn need(&self, claim: Option<Run>, now: Time) -> Option<Need> {
        match now.since(self.checked) {
            age if age < LOOKUP_GAP => None,
            _ if self.answer.is_none() || claim > self.run() => Some(Need::Unknown),
            age if age.min(now.since(self.confirmed)) >= SILENT_AFTER => Some(Need::Silent),
            age if age >= OVERDUE_AFTER => Some(Need::Overdue),
            age => (age >= REFRESH_AFTER).then_some(Need::Refresh),
        }
    }
}

/// A lookup whose answer the caller has to wait for.
pub(super) struct Pending(pub(super) Destination);

#[derive(Debug, Default)]
pub(super) struct Routes {
    entries: BTreeMap<Destination, Entry>,
    pending: BTreeSet<Destination>,
    /// The lookups that are to be sent.
    pub(super) unsent: Vec<Destination>,
    /// The number of guests that share the lookups.
    pub(super) guests: u64,
}

impl Routes {
    /// The newest answer about a VM, if there is one. `claim` is the run that a packet names for it.
    pub(super) fn get(
        &mut self,
        vm: Destination,
        claim: Option<Run>,
        budget: &mut Budget,
        now: Time,
    ) -> Result<Option<&Answer>, Pending> {
        let entry = self.entries.get_mut(&vm);
        if let Some(need) = entry.as_ref().map_or(Some(Need::Unknown), |entry| entry.need(claim, now)) {
            let may_ask = !self.pending.contains(&vm) && self.pending.len() < PENDING_MAX;
            if may_ask && budget.take(need, self.guests, now) {
                self.pending.insert(vm.clone());
                self.unsent.push(vm.clone());
            }
            let is_old = entry.as_ref().is_some_and(|entry| now.since(entry.checked) >= WAIT_AFTER);
            if (need == Need::Unknown || need == Need::Silent && is_old) && self.pending.contains(&vm) {
                return Err(Pending(vm));
            }
        }
        let Some(entry) = entry else { return Ok(None) };
        if claim.is_some() && claim == entry.run() {
            entry.confirmed = now;
        }
        Ok(entry.answer.as_ref())
    }

    /// Records the end of a lookup. A failure and an outdated answer leave the route as it is.
    pub(super) fn answered(&mut self, vm: &Destination, answer: Option<Answer>, now: Time) {
        self.pending.remove(vm);
        if self.entries.len() >= ROUTES_MAX {
            self.evict();
        }
        let entry = self.entries.entry(vm.clone()).or_default();
        entry.checked = now;
        let revision = |answer: &Option<Answer>| answer.as_ref().map(|answer| answer.revision);
        if revision(&answer) >= revision(&entry.answer) {
            entry.answer = answer;
        }
    }

    pub(super) fn all(&self) -> Vec<(Revision, Route)> {
        let answers = self.entries.values().filter_map(|entry| entry.answer.as_ref());
        answers.filter_map(|answer| Some((answer.revision, answer.route.clone()?))).collect()
    }

    /// Replaces all routes. The next packets look them up again.
    pub(super) fn replace(&mut self, routes: &[(Revision, Route)]) {
        self.entries.clear();
        for (revision, route) in routes {
            for vm in [Destination::Name(route.name.clone()), Destination::Address(route.address)] {
                self.answered(&vm, Some(Answer { revision: *revision, route: Some(route.clone()) }), Time(0));
            }
        }
    }

    /// Removes a quarter of the entries. Those without a run go first, so that a scan of unused addresses
    /// displaces no route.
    fn evict(&mut self) {
        let mut entries: Vec<_> = std::mem::take(&mut self.entries).into_iter().collect();
        entries.sort_by_key(|(_, entry)| (entry.run().is_some(), entry.checked.max(entry.confirmed)));
        self.entries = entries.into_iter().skip(ROUTES_MAX / 4).collect();
    }
}
