//! Metrics for Prometheus.
//!
//! [`Metrics`] counts and times while the daemon works. [`Readings`] are read for each answer. No
//! metric has the name of a VM or of a person, and the number of hosts with metrics of their own is
//! limited. So the answer has a limit, too.
//!
//! `docs/operate/monitoring.md` lists all metrics.

mod process;
mod readings;

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use blixard_node::effects::Event;
use blixard_node::error::RequestError;
use blixard_node::request::{Consistency, Reply, Request};
use blixard_node::time::Duration;
use prometheus_client::encoding::prometheus_text;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::Registry;

pub use readings::{HOSTS_MAX, Readings};

/// The format of [`Metrics::text`].
pub const CONTENT_TYPE: &str = prometheus_text::CONTENT_TYPE;

/// Names and values of labels.
type Labels<const N: usize> = [(&'static str, &'static str); N];

/// Everything that a daemon counts and times. Clones share their values.
#[derive(Clone, Debug)]
pub struct Metrics {
    turns: Histogram,
    store_writes: Histogram,
    /// The usual time of the newest writes, in microseconds.
    usual_write: Arc<AtomicU64>,
    requests: Family<Labels<2>, Histogram, fn() -> Histogram>,
    errors: Family<Labels<1>, Counter>,
    connections: Family<Labels<1>, Gauge>,
    connections_evicted: Counter,
    elections_won: Counter,
    hosts_lost: Counter,
    leases_expired: Counter,
    invalid_messages: Counter,
}

impl Default for Metrics {
    fn default() -> Self {
        Self {
            turns: seconds(),
            store_writes: seconds(),
            usual_write: Arc::default(),
            requests: Family::new_with_constructor(seconds),
            errors: Family::default(),
            connections: Family::default(),
            connections_evicted: Counter::default(),
            elections_won: Counter::default(),
            hosts_lost: Counter::default(),
            leases_expired: Counter::default(),
            invalid_messages: Counter::default(),
        }
    }
}

/// Durations from 1 ms to 8 s.
fn seconds() -> Histogram {
    Histogram::new(exponential_buckets(0.001, 2.0, 14))
}

impl Metrics {
    /// All metrics, in the text format of Prometheus.
    ///
    /// # Errors
    /// When a metric cannot be encoded.
    pub fn text(&self, readings: Readings) -> Result<String, fmt::Error> {
        let mut registry = Registry::default();
        registry.register_collector(Box::new(process::Process));
        let own = registry.sub_registry_with_prefix("blixard");
        own.register_collector(Box::new(readings));
        self.register(own);
        let mut text = String::new();
        prometheus_text::encode(&mut text, &registry)?;
        Ok(text)
    }

    fn register(&self, registry: &mut Registry) {
        let mut counter = |name: &str, help: &str, counter: &Counter| {
            registry.register(name, help, counter.clone());
        };
        counter("elections_won", "Elections that this node has won", &self.elections_won);
        counter("hosts_lost", "Hosts that this node has marked lost as the leader", &self.hosts_lost);
        counter("leases_expired", "Leases of this host that ended, with all its VMs", &self.leases_expired);
        let help = "Messages that no correct member sends; they had no effect";
        counter("invalid_messages", help, &self.invalid_messages);
        let help = "Connections that were closed because there were too many, or their memory was full";
        counter("connections_evicted", help, &self.connections_evicted);
        let help = "Failed requests to this node, by the code of the error";
        registry.register("request_errors", help, self.errors.clone());
        let help = "Time until this node had answered a request";
        registry.register("request_duration_seconds", help, self.requests.clone());
        let help = "Time that a turn of the node took, with its write";
        registry.register("turn_duration_seconds", help, self.turns.clone());
        let help = "Time until a write was on the disk";
        registry.register("store_write_duration_seconds", help, self.store_writes.clone());
        registry.register(
            "connections",
            "Open connections to this node: of members, of commands on this machine, and of others",
            self.connections.clone(),
        );
    }

    pub fn turn_took(&self, time: Duration) {
        self.turns.observe(std::time::Duration::from_nanos(time.as_nanos()).as_secs_f64());
    }

    pub fn store_write_took(&self, time: std::time::Duration) {
        self.store_writes.observe(time.as_secs_f64());
        let (old, new) = (self.usual_write_us(), time.as_micros() as u64);
        self.usual_write.store(if old == 0 { new } else { old - old / 8 + new / 8 }, Ordering::Relaxed);
    }

    /// The moving average of the time of a write, in microseconds.
    pub fn usual_write_us(&self) -> u64 {
        self.usual_write.load(Ordering::Relaxed)
    }

    /// Counts an event of the node.
    pub fn count(&self, event: &Event) {
        match event {
            Event::BecameLeader { .. } => drop(self.elections_won.inc()),
            Event::HostLost { .. } => drop(self.hosts_lost.inc()),
            Event::LeaseExpired => drop(self.leases_expired.inc()),
            Event::InvalidMessage { count, .. } => drop(self.invalid_messages.inc_by(*count)),
            _ => {}
        }
    }

    /// Counts a failed request.
    pub fn failed(&self, error: &RequestError) {
        self.errors.get_or_create(&[("code", error.code())]).inc();
    }

    /// Counts a connection until the result is dropped.
    #[must_use]
    pub fn connected(&self, caller: &'static str) -> OpenConnection {
        let open = self.connections.get_or_create_owned(&[("caller", caller)]);
        open.inc();
        OpenConnection(open)
    }

    /// Counts a connection that is closed to make room for others.
    pub fn evicted(&self) {
        self.connections_evicted.inc();
    }

    #[cfg(test)]
    pub(crate) fn evictions(&self) -> u64 {
        self.connections_evicted.get()
    }

    /// Begins to time a request.
    #[must_use]
    pub fn request(&self, request: &Request) -> TimedRequest<'_> {
        let kind = match request {
            Request::Write { .. } => "write",
            Request::Read { consistency: Consistency::Linearizable, .. } => "read",
            Request::Read { consistency: Consistency::Stale, .. } => "stale-read",
            Request::TransferLeader { .. } => "transfer-leader",
            Request::Backup { .. } => "backup",
        };
        TimedRequest { metrics: self, kind, began: Instant::now() }
    }
}

/// An open connection.
#[derive(Debug)]
pub struct OpenConnection(Gauge);

impl Drop for OpenConnection {
    fn drop(&mut self) {
        self.0.dec();
    }
}

/// A request that is not answered yet.
#[derive(Debug)]
pub struct TimedRequest<'a> {
    metrics: &'a Metrics,
    kind: &'static str,
    began: Instant,
}

impl TimedRequest<'_> {
    /// Counts the request, and returns its answer.
    pub fn ended(self, reply: Reply) -> Reply {
        let result = if reply.is_ok() { "ok" } else { "error" };
        let labels = [("request", self.kind), ("result", result)];
        self.metrics.requests.get_or_create(&labels).observe(self.began.elapsed().as_secs_f64());
        reply.inspect_err(|error| self.metrics.failed(error))
    }
}
