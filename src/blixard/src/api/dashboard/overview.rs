//! The hosts, VMs and events that all pages of a daemon share.
//!
//! The daemon reads them as a viewer, only when a page asks, and no more often for many pages than for one.
//! VMs come from its own replica if it has one, and only after a change.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use blixard_node::access::{Caller, UserRole};
use blixard_node::ids::Revision;
use blixard_node::request::{Consistency, Read, Response, Transition, VmPage};
use blixard_node::spec::VmName;
use tokio::sync::OwnedMutexGuard;
use tokio::time::{Instant, timeout};
use tonic::{Code, Status};

use super::feed::{Cursor, Feed};
use super::server::Browser;
use super::views;
use crate::api::{Api, unexpected};

/// The shortest pause between two refreshes.
const PAUSE_MIN: Duration = Duration::from_millis(500);

/// After a slow refresh, the pause is this many times as long as the refresh, up to [`PAUSE_MAX`].
const PAUSE_FACTOR: u32 = 4;
const PAUSE_MAX: Duration = Duration::from_secs(5);

/// How long the leader may take. After that, the hosts come from the own replica.
const LEADER_MAX: Duration = Duration::from_secs(1);

/// The size of a page of the VM list. The node does nothing else while it builds a page.
const PAGE_LEN: u64 = 512 << 10;

/// The number of events that are kept.
const EVENTS_MAX: usize = 300;

/// The number of changed VMs whose events are read in one refresh, and of changes from the audit.
const READS_MAX: u32 = 100;

#[derive(Default)]
pub(super) struct Overview {
    feed: Feed,
    /// The revision of the VMs and events.
    revision: Option<Revision>,
    due: Option<Instant>,
    /// The error of the last refresh.
    failure: Option<Status>,
}

/// The overview, after a refresh if one is due.
pub(super) async fn current(browser: &Browser) -> Result<OwnedMutexGuard<Overview>, Status> {
    let mut overview = Arc::clone(&browser.dashboard.overview).lock_owned().await;
    let began = Instant::now();
    if overview.due.is_some_and(|due| began < due) {
        return Ok(overview);
    }
    let caller = Caller::User { node: browser.shared.me, uid: 0, role: UserRole::Viewer };
    let api = Api { shared: Arc::clone(&browser.shared), caller };
    // In a task, so that a page cannot skip the pause by cancelling its call.
    let refresh = tokio::spawn(async move {
        overview.failure = overview.refresh(&api).await.err();
        overview.due = Some(Instant::now() + (began.elapsed() * PAUSE_FACTOR).clamp(PAUSE_MIN, PAUSE_MAX));
        overview
    });
    refresh.await.map_err(|_| Status::unavailable("this node is shutting down"))
}

impl Overview {
    pub(super) fn changes(&self, after: Option<&Cursor>) -> Result<String, Status> {
        self.failure.clone().map_or_else(|| Ok(self.feed.changes(after)), Err)
    }

    async fn refresh(&mut self, api: &Api) -> Result<(), Status> {
        // Only the leader knows the leases.
        let (cluster, is_stale) = match timeout(LEADER_MAX, api.cluster(Consistency::Linearizable)).await {
            Ok(Ok(cluster)) => (cluster, false),
            _ => (api.cluster(Consistency::Stale).await?, true),
        };
        self.feed.put("cluster", &views::cluster(&cluster, api.me, is_stale));
        let mut hosts = BTreeSet::new();
        for member in &cluster.members {
            let key = format!("host/{}", member.node.0);
            self.feed.put(&key, &views::host(member, &cluster));
            hosts.insert(key);
        }
        self.feed.retain("host/", |key| hosts.contains(key));
        if self.revision < Some(cluster.revision) {
            let (revision, changed) = self.read_vms(api).await?;
            let read = self.read_events(api, &changed).await;
            self.feed.truncate("event/", EVENTS_MAX);
            self.revision = read.map(|()| revision)?;
        }
        Ok(())
    }

    /// Returns the revision of the oldest page, and the VMs that have changed last.
    async fn read_vms(&mut self, api: &Api) -> Result<(Option<Revision>, Vec<VmName>), Status> {
        let (mut oldest, mut after, mut listed, mut changed) = (None, None, BTreeSet::new(), Vec::new());
        loop {
            let page = VmPage { after, bytes_max: Some(PAGE_LEN), without_payloads: true };
            let (revision, vms, next) = match api.read(Read::ListVms(page), Consistency::Stale).await? {
                Response::Vms { revision, vms, next } => (revision, vms, next),
                other => return Err(unexpected(&other)),
            };
            oldest = oldest.or(Some(revision));
            for vm in vms {
                let key = format!("vm/{}", vm.name);
                if self.feed.put(&key, &views::Row::of(&vm)) {
                    changed.push((vm.since, vm.name));
                }
                listed.insert(key);
            }
            after = next;
            if after.is_none() {
                break;
            }
        }
        self.feed.retain("vm/", |key| listed.contains(key));
        changed.sort_unstable();
        Ok((oldest, changed.into_iter().rev().take(READS_MAX as usize).map(|(_, name)| name).collect()))
    }

    /// The keys of events are in the order of the log.
    async fn read_events(&mut self, api: &Api, changed: &[VmName]) -> Result<(), Status> {
        for name in changed {
            for event in transitions(api, name).await? {
                let key = format!("event/{:020}/{name}/{}", event.revision.0, event.phase);
                self.feed.put(&key, &views::transition(name, &event));
            }
        }
        let changes = match api.read(Read::Changes { max: READS_MAX }, Consistency::Stale).await? {
            Response::Changes { changes, .. } => changes,
            other => return Err(unexpected(&other)),
        };
        for change in changes {
            self.feed.put(&format!("event/{:020}", change.revision.0), &views::change(&change));
        }
        Ok(())
    }
}

/// The newest phase changes of a VM. A VM that has just been deleted has none.
pub(super) async fn transitions(api: &Api, name: &VmName) -> Result<Vec<Transition>, Status> {
    match api.read(Read::VmEvents { name: name.clone() }, Consistency::Stale).await {
        Ok(Response::Events { events, .. }) => Ok(events),
        Ok(other) => Err(unexpected(&other)),
        Err(status) if status.code() == Code::NotFound => Ok(Vec::new()),
        Err(status) => Err(status),
    }
}
