//! A Blixard node as a state machine: inputs in, effects out.
//!
//! A [`Node`] is one member of a cluster. It runs the VMs of its host and, if it is a voter, has a
//! replica of the cluster state. This crate is *pure*: it has no clock, sockets, files, threads or
//! async code, its random numbers come from a seed, and it never iterates a hashed collection. The
//! same inputs give the same effects on every machine, so the simulator can test the code that
//! ships.
//!
//! # Driving a node
//!
//! A node runs in turns. The crate `blixard-runtime` contains the loop, which the daemon and the
//! simulator share:
//!
//! 1. Call [`Node::step`] for each [`Input`](input::Input): a message, a client's request, an
//!    answer of the hypervisor, or the end of a wait.
//! 2. Call [`Node::settle`] once. The turn's [`Effects`](effects::Effects) are now complete.
//! 3. Make `writes` durable. Only then send messages, answer clients and call the hypervisor.
//! 4. Wait for the next input, at most until [`Node::deadline`].
//!
//! # Modules
//!
//! | module | content |
//! |---|---|
//! | [`node`], [`input`], [`effects`], [`status`], [`figures`] | the node and its interface |
//! | [`message`], [`request`], [`hypervisor`] | what a node exchanges with members, clients and VMs |
//! | [`config`], [`stored`] | what a node opens with: its configuration and the content of its disk |
//! | [`recovery`] | new clusters from the state of an old one |
//! | [`record`], [`notes`] | what the flight recorder keeps: checkpoints, turns, and decisions with their causes |
//! | [`state`], [`command`] | the replicated state, and the commands in the log that change it |
//! | [`access`], [`key`] | who may do what, and how members recognise each other |
//! | [`secrets`] | secrets of VMs, and who can read them |
//! | [`spec`], [`ids`], [`member`], [`time`] | the types that the others are made of |
//! | [`level`] | feature levels: how versions work together during an upgrade |
//! | [`codec`] | the binary format of messages, log entries and snapshots |
//! | [`error`] | errors that a client can get |
//! | [`probes`], [`rng`] | coverage of rare situations, and seeded random numbers |
//! | `controller` (private) | Raft, and the leader's work: requests, leases, voters, placement |
//! | `agent` (private) | the work of a host: heartbeats, its lease, starting and stopping VMs |
//! | `join` (private) | becoming a member |
//!
//! # Example
//!
//! A cluster of one node. The node elects itself and creates a VM:
//!
//! ```
//! use std::sync::Arc;
//!
//! use blixard_node::access::Caller;
//! use blixard_node::command::HostSpec;
//! use blixard_node::config::{NodeConfig, Settings};
//! use blixard_node::effects::Effects;
//! use blixard_node::ids::{ClientId, ClusterId, NodeId, RequestId, Ticket};
//! use blixard_node::input::Input;
//! use blixard_node::request::{Request, Write};
//! use blixard_node::spec::{Resources, VmName, VmSpec};
//! use blixard_node::time::Now;
//! use blixard_node::{Node, bootstrap};
//!
//! let config = NodeConfig::new(NodeId(1), HostSpec::default(), Vec::new());
//! let mut disk = bootstrap(&config, &Settings::default(), ClusterId(7), 42)?;
//! let mut now = Now::default();
//! let mut node = Node::open(config, 42, disk.clone(), now)?;
//!
//! // A turn. Real callers also send messages and run VMs.
//! let mut turn = |node: &mut Node, now: Now, input: Input| {
//!     let mut effects = Effects::default();
//!     node.step(now, input, &mut effects);
//!     node.settle(now, &mut effects);
//!     disk.apply(&effects.writes);
//!     effects.replies
//! };
//!
//! while !node.consensus().is_leader {
//!     now.boot = node.deadline().expect("a member always has a deadline");
//!     turn(&mut node, now, Input::Wake);
//! }
//!
//! let name = VmName::new("web")?;
//! let spec = Arc::new(VmSpec::new("process", Resources { vcpus: 1, memory_mib: 512 }));
//! let id = RequestId { client: ClientId(1), sequence: 1, born: node.revision() };
//! let request = Request::Write { id, write: Write::CreateVm { name: name.clone(), spec } };
//! let caller = Caller::root(NodeId(1));
//! let input = Input::Request { ticket: Ticket(1), caller, request: Box::new(request) };
//! let replies = turn(&mut node, now, input);
//!
//! assert!(matches!(replies[..], [(Ticket(1), Ok(_))]));
//! assert!(node.state().expect("a voter has a replica").vms.contains_key(&name));
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

#[macro_use]
pub mod codec;

pub mod access;
mod agent;
pub mod command;
pub mod config;
mod context;
mod controller;
pub mod effects;
pub mod error;
pub mod figures;
mod forwards;
pub mod hypervisor;
pub mod ids;
pub mod input;
mod invalid_messages;
mod join;
pub mod key;
pub mod level;
pub mod member;
pub mod message;
pub mod node;
pub mod notes;
mod open;
pub mod probes;
pub mod record;
pub mod recovery;
pub mod request;
pub mod rng;
pub mod secrets;
pub mod space;
pub mod spec;
pub mod state;
pub mod status;
pub mod stored;
pub mod time;

pub use controller::ConsensusView;
pub use node::Node;
pub use open::{OpenError, bootstrap};
