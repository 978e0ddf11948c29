//! A deterministic simulator for distributed systems. It uses one thread, one seed and one event
//! queue, so the same seed gives the same run on every machine.
//!
//! It runs Blixard's production node, turn loop and store. Only the clock, the network, the disks
//! and the hypervisors are simulated. It also runs any other node that implements
//! [`custom_node::Node`].
//!
//! # Run a seed of a scenario
//!
//! ```
//! use blixard_sim::cluster::Blixard;
//! use blixard_sim::engine::SystemUnderTest as _;
//! use blixard_sim::scenario::{Outcome, Scenario};
//!
//! let text = r#"
//!     name = "the leader crashes"
//!
//!     [run]
//!     warmup = "5s"
//!     duration = "5s"
//!
//!     [[fault]]
//!     kind = "crash-leader"
//!     at = "1s"
//! "#;
//! let scenario = Scenario::parse("example.toml", text).unwrap();
//! let report = Blixard::default().run(&scenario, 7, None);
//! assert_eq!(report.outcome, Outcome::Held);
//! assert!(report.counts.elections >= 2);
//! ```
//!
//! A [`Sweep`](runner::sweep::Sweep) runs many seeds on all cores, and
//! [`shrink`](runner::shrink::shrink) reduces a failing run to its causes.
//!
//! # Simulate your own node
//!
//! This node counts requests. Its answers must survive crashes:
//!
//! ```
//! use blixard_sim::custom_node::*;
//! use blixard_sim::engine::SystemUnderTest as _;
//! use blixard_sim::scenario::{Outcome, Scenario};
//!
//! struct Counter;
//!
//! impl Node for Counter {
//!     type Settings = ();
//!     type Message = ();
//!     type Request = ();
//!     type Response = u64;
//!     type Stored = u64;
//!
//!     fn start(_: &(), _: &mut Context<'_, Self>) -> Self {
//!         Self
//!     }
//!
//!     fn on_request(&mut self, ticket: Ticket, _: (), cx: &mut Context<'_, Self>) {
//!         let count = cx.disk() + 1;
//!         cx.write(count);
//!         // Without `synced()`, the answer could leave before the write is durable.
//!         cx.synced().reply(ticket, count);
//!     }
//!
//!     fn on_message(&mut self, _: NodeId, _: (), _: &mut Context<'_, Self>) {}
//!     fn on_timer(&mut self, _: u64, _: &mut Context<'_, Self>) {}
//! }
//!
//! /// The right answers: each request gets the next number.
//! struct Counting;
//!
//! impl Model for Counting {
//!     type State = u64;
//!     type Op = ExchangeOf<Counter>;
//!
//!     fn initial(&self) -> u64 {
//!         0
//!     }
//!
//!     fn step(&self, count: &u64, exchange: &Self::Op) -> Option<u64> {
//!         let next = count + 1;
//!         exchange.response.is_none_or(|response| response == next).then_some(next)
//!     }
//!
//!     fn only_looks(&self, _: &Self::Op) -> bool {
//!         false
//!     }
//! }
//!
//! impl Spec for Counting {
//!     type Node = Counter;
//!
//!     fn request(&self, _: Call, _: u64, _: &mut Rng) {}
//! }
//!
//! let text = r#"
//!     name = "crashes"
//!
//!     [cluster]
//!     voters = 1
//!     workers = 0
//!
//!     [run]
//!     duration = "20s"
//!
//!     [[fault]]
//!     kind = "crash"
//!     every = "200ms..1s"
//!     lasts = "1ms..10ms"
//! "#;
//! let scenario = Scenario::parse("example.toml", text).unwrap();
//! let counter = CustomNode { spec: Counting, settings: () };
//! for seed in 0..5 {
//!     let report = counter.run(&scenario, seed, None);
//!     assert_eq!(report.outcome, Outcome::Held, "{:?}", report.violation);
//! }
//! ```
//!
//! `docs/extend/custom-node.md` has a longer example, with messages between nodes.
//!
//! # Modules
//!
//! | module | content |
//! |---|---|
//! | [`engine`] | event queue, random streams, clocks, network, partitions, faults and processes |
//! | [`backends`], [`faulty_backend`] | simulated disks and hypervisors, with their faults |
//! | [`cluster`], [`custom_node`] | the systems under test: Blixard, and any other node |
//! | [`workload`] | the clients: requests, retries and answers |
//! | [`checkers`] | the properties that must hold, each in one file |
//! | [`scenario`] | scenario files and random scenarios |
//! | [`trace`] | the log of all events in a run |
//! | [`runner`] | sweeps, shrinking, determinism checks and the sweep history |
//! | [`exhaustive`] | all orders of a few steps on two or three nodes |
//! | [`explain`], [`report`], [`output`] | causes of violations, HTML reports, and summaries |
//!
//! A run never uses async code, a real clock, disk or network, or a hashed collection. No
//! floating-point number affects a trace hash.

pub mod backends;
pub mod checkers;
pub mod cluster;
pub mod custom_node;
pub mod engine;
pub mod exhaustive;
pub mod explain;
pub mod faulty_backend;
pub mod forecast;
pub mod incident;
pub mod output;
pub mod report;
pub mod runner;
pub mod scenario;
pub mod trace;
pub mod workload;
