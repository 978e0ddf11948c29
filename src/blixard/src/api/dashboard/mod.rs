//! The dashboard: a page for browsers, and the calls that it makes.
//!
//! ```text
//! browser ──▶ server ──▶ page
//!               └──────▶ login ──▶ calls ──▶ overview ──▶ feed      shared by all pages
//!                                    └─────▶ streams, actions       as the session's caller
//! ```
//!
//! Nothing runs while no page is open. Decision 0033 has the reasons for the design.

mod answers;
mod calls;
mod feed;
mod login;
mod overview;
mod page;
mod server;
mod streams;
mod tickets;
mod views;

use std::sync::Arc;

use blixard_node::key::Key;
use blixard_node::request::Consistency;
use blixard_proto::error::refusal;
use blixard_proto::v1::{DashboardResponse, UserRole};
use tokio::runtime::Handle;
use tokio::sync::{Mutex, Semaphore};
use tonic::transport::server::Connected as _;
use tonic::{Code, Status};

use super::{Api, Services};
use crate::net::{Visits, crowd};

/// The parts that all browsers of a daemon share.
pub(super) struct Dashboard {
    address: String,
    fingerprint: String,
    logins: login::Logins,
    overview: Arc<Mutex<overview::Overview>>,
    consoles: streams::Consoles,
    /// The bytes that are free for answers.
    memory: Arc<Semaphore>,
    calls: Semaphore,
}

impl Services {
    /// Answers browsers until the port closes. Links contain `address`.
    pub(crate) fn serve_dashboard(&self, Visits { fingerprint, mut queue }: Visits, address: String) {
        let dashboard = Arc::clone(self.0.dashboard.get_or_init(|| {
            Arc::new(Dashboard {
                address,
                fingerprint,
                logins: login::Logins::new(),
                overview: Arc::default(),
                consoles: streams::Consoles::default(),
                memory: Arc::new(Semaphore::new(answers::MEMORY_MAX)),
                calls: Semaphore::new(server::CALLS_MAX),
            })
        }));
        let shared = Arc::clone(&self.0);
        tokio::spawn(async move {
            while let Some(visit) = queue.recv().await {
                let (shared, dashboard) = (Arc::clone(&shared), Arc::clone(&dashboard));
                let origin = visit.connection.connect_info();
                let runtime =
                    if visit.connection.is_in_crowd() { crowd::runtime() } else { Handle::current() };
                runtime.spawn(server::Browser { shared, dashboard, origin }.serve(visit));
            }
        });
    }
}

/// A new link for a caller, who has proved `key` if it has one.
pub(super) async fn link(api: Api, key: Option<Key>) -> Result<DashboardResponse, Status> {
    // The dashboard must open in a cluster without a leader too.
    let (name, role) = api.identity(Consistency::Stale).await?;
    let dashboard = api.dashboard.get().ok_or_else(|| {
        let message = format!(
            "node {} has no dashboard. Remove its --no-dashboard, or look for a certificate error in its log.",
            api.me.0
        );
        refusal(Code::FailedPrecondition, "BLX-WEB-001", message)
    })?;
    Ok(DashboardResponse {
        address: dashboard.address.clone(),
        token: dashboard.logins.new_link(login::Holder { caller: api.caller, key })?,
        valid_ms: login::LINK_TTL.as_secs() * 1_000,
        fingerprint: dashboard.fingerprint.clone(),
        name,
        role: UserRole::from(role).into(),
    })
}
