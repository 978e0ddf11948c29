//! Links and sessions.
//!
//! A session has two secrets, and each call needs both. Scripts cannot read the cookie, but browsers send
//! it to all ports of the host, including those of guests. The *proof* is in the page's storage, which
//! other ports cannot read.

use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use blixard_node::access::{Caller, UserRole};
use blixard_node::error::RequestError;
use blixard_node::key::Key;
use blixard_node::request::Consistency;
use blixard_proto::error::{refusal, status};
use hyper::header::{AUTHORIZATION, COOKIE, HOST, HeaderName, HeaderValue, ORIGIN, SET_COOKIE};
use hyper::http::request::Parts;
use hyper::http::uri::Authority;
use serde_json::json;
use tonic::{Code, Status};

use super::answers::{self, Answer};
use super::server::Browser;
use super::tickets::{Ticket, Tickets};
use crate::api::Api;
use crate::api::revocation::is_refusal;
use crate::net::KeyPair;

pub(super) const LINK_TTL: Duration = Duration::from_secs(10 * 60);
const SESSION_TTL: Duration = Duration::from_secs(12 * 3_600);

/// The caller who has asked for a link.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Holder {
    pub(super) caller: Caller,
    /// The key of the person, or of the member that has passed the request on.
    pub(super) key: Option<Key>,
}

pub(super) struct Logins {
    links: Tickets<Holder>,
    sessions: Tickets<Holder>,
}

impl Logins {
    pub(super) fn new() -> Self {
        Self { links: Tickets::new(LINK_TTL), sessions: Tickets::new(SESSION_TTL) }
    }

    pub(super) fn new_link(&self, holder: Holder) -> Result<String, Status> {
        let token = secret()?;
        self.links.add(Ticket::of(&token), holder);
        Ok(token)
    }
}

/// A session that was valid a moment ago.
pub(super) struct Session {
    pub(super) ticket: Ticket,
    pub(super) api: Api,
    pub(super) name: String,
    pub(super) role: UserRole,
}

impl Session {
    /// Refuses a role below `needs`, without asking the leader.
    pub(super) fn require(&self, needs: UserRole) -> Result<(), Status> {
        let error = || RequestError::RoleTooLow { name: self.name.clone(), role: self.role, needs };
        if self.role >= needs { Ok(()) } else { Err(status(&error())) }
    }
}

impl Browser {
    /// Exchanges the token of a link for a session.
    pub(super) async fn log_in(&self, request: &Parts) -> Result<Answer, Status> {
        let logins = &self.dashboard.logins;
        let holder = logins.links.take(Ticket::of(bearer(request))).ok_or_else(|| {
            let message =
                "this link was used already, or has expired. Run \"blixard dashboard\" for a new one.";
            refusal(Code::Unauthenticated, "BLX-WEB-002", message.into())
        })?;
        let (cookie, proof) = (secret()?, secret()?);
        let Session { ticket, name, role, .. } = self.identify(ticket_of(&cookie, &proof), holder).await?;
        logins.sessions.add(ticket, holder);
        tracing::info!(name, %role, "opened a dashboard session");
        with_cookie(answers::small(&json!({ "proof": proof })), request, &cookie, SESSION_TTL)
    }

    pub(super) fn log_out(&self, request: &Parts) -> Result<Answer, Status> {
        self.dashboard.logins.sessions.take(ticket(request));
        with_cookie(answers::small(&json!({})), request, "", Duration::ZERO)
    }

    /// The session of a ticket, with the holder's current role. Ends it if the holder has lost access.
    pub(super) async fn session(&self, ticket: Ticket) -> Result<Session, Status> {
        let sessions = &self.dashboard.logins.sessions;
        let session = self.identify(ticket, sessions.get(ticket).ok_or_else(no_session)?).await;
        if session.as_ref().is_err_and(is_refusal) {
            sessions.take(ticket);
            return Err(no_session());
        }
        session
    }

    async fn identify(&self, ticket: Ticket, Holder { caller, key }: Holder) -> Result<Session, Status> {
        // The admins of another member lose access when that member is removed.
        if let (Caller::User { node, .. }, Some(key)) = (caller, key)
            && self.shared.peers.member_with(key) != Some(node)
        {
            return Err(no_session());
        }
        let api = Api { shared: Arc::clone(&self.shared), caller };
        let (name, role) = api.identity(Consistency::Stale).await?;
        Ok(Session { ticket, api, name, role })
    }
}

/// Refuses a request that another page has caused, including one on another port of this host.
pub(super) fn check_origin(request: &Parts) -> Result<(), Status> {
    let origin = header(request, ORIGIN).strip_prefix("https://");
    if origin.is_some_and(|origin| !origin.is_empty() && origin == authority(request)) {
        return Ok(());
    }
    let message = "the request comes from another page. A proxy must keep the headers Host and Origin.";
    Err(refusal(Code::PermissionDenied, "BLX-WEB-004", message.into()))
}

/// The ticket that the two secrets of a request make.
pub(super) fn ticket(request: &Parts) -> Ticket {
    let name = format!("{}=", cookie_name(request));
    // Cookies of other ports need not be text.
    let headers = request.headers.get_all(COOKIE).into_iter();
    let mut cookies = headers.flat_map(|header| header.as_bytes().split(|byte| *byte == b';'));
    let cookie = cookies.find_map(|cookie| cookie.trim_ascii().strip_prefix(name.as_bytes()));
    ticket_of(&String::from_utf8_lossy(cookie.unwrap_or_default()), bearer(request))
}

fn ticket_of(cookie: &str, proof: &str) -> Ticket {
    Ticket::of(&format!("{cookie};{proof}"))
}

fn no_session() -> Status {
    let message = "your session has ended. Run \"blixard dashboard\" for a new link.";
    refusal(Code::Unauthenticated, "BLX-WEB-003", message.into())
}

fn secret() -> Result<String, Status> {
    Ok(URL_SAFE_NO_PAD.encode(KeyPair::new_secret()?))
}

fn header(request: &Parts, name: HeaderName) -> &str {
    request.headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

fn bearer(request: &Parts) -> &str {
    header(request, AUTHORIZATION).strip_prefix("Bearer ").unwrap_or_default()
}

fn authority(request: &Parts) -> &str {
    request.uri.authority().map_or_else(|| header(request, HOST), Authority::as_str)
}

/// The name contains the port, so that the dashboards of one machine do not replace each other's cookies.
fn cookie_name(request: &Parts) -> String {
    let port = authority(request).rsplit_once(':').and_then(|(_, port)| port.parse::<u16>().ok());
    format!("__Host-blixard-{}", port.unwrap_or(443))
}

fn with_cookie(mut answer: Answer, request: &Parts, value: &str, ttl: Duration) -> Result<Answer, Status> {
    let (name, seconds) = (cookie_name(request), ttl.as_secs());
    let cookie = format!("{name}={value}; Path=/; Max-Age={seconds}; HttpOnly; Secure; SameSite=Strict");
    let cookie = HeaderValue::try_from(cookie).map_err(|error| Status::internal(error.to_string()))?;
    answer.headers_mut().insert(SET_COOKIE, cookie);
    Ok(answer)
}
