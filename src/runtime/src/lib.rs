//! The shell around a [`Node`](blixard_node::Node): the loop that feeds it inputs and acts on its
//! effects.
//!
//! For contributors who run the node somewhere new, or who write a disk or a hypervisor for it.
//! The daemon and the simulator both run this loop, so a simulated cluster tests the code that
//! ships.
//!
//! | part | purpose |
//! |---|---|
//! | [`Runtime`] | runs the node in turns: step inputs, make one write durable, then send and reply |
//! | [`Clock`], [`Network`], [`Disk`], [`Hypervisor`] | the four traits through which a node reaches the world |
//! | [`RedbDisk`] | the disk of the daemon, in one redb file |
//! | [`MemoryDisk`] | a disk for tests |
//! | [`AddressBook`] | the addresses of other nodes, for implementations of [`Network`] |
//! | [`record`] | the files of the flight recorder |
//! | [`conformance`], [`hypervisor_conformance`] | test suites for any [`Disk`] and any [`Hypervisor`] |
//!
//! This crate has no async code, threads, sockets or clocks. Only `store/file.rs` opens files.
//!
//! # Example
//!
//! A cluster of one node on a manual clock. The node elects itself, then a client cordons it:
//!
//! ```
//! use std::cell::Cell;
//!
//! use blixard_node::access::Caller;
//! use blixard_node::command::HostSpec;
//! use blixard_node::config::{NodeConfig, Settings};
//! use blixard_node::hypervisor::HypervisorRequest;
//! use blixard_node::ids::{ClientId, ClusterId, NodeId, OpId, RequestId, Revision, Ticket};
//! use blixard_node::input::Input;
//! use blixard_node::member::{Member, Peer};
//! use blixard_node::message::Message;
//! use blixard_node::request::{Request, Response, Write};
//! use blixard_node::spec::Resources;
//! use blixard_node::stored::WriteBatch;
//! use blixard_node::time::{Now, Time, WallMs};
//! use blixard_runtime::{Clock, Disk, Hypervisor, MemoryDisk, Network, Runtime};
//!
//! struct ManualClock(Cell<Time>);
//! impl Clock for ManualClock {
//!     fn now(&self) -> Now {
//!         Now { boot: self.0.get(), wall: WallMs(0) }
//!     }
//! }
//!
//! struct NoNetwork;
//! impl Network for NoNetwork {
//!     fn send(&mut self, _: NodeId, _: Message) {}
//!     fn answer(&mut self, _: Peer, _: Message) {}
//!     fn directory(&mut self, _: Vec<Member>) {}
//! }
//!
//! struct NoVms;
//! impl Hypervisor for NoVms {
//!     fn submit(&mut self, _: OpId, _: HypervisorRequest) {}
//! }
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let id = NodeId(1);
//! let capacity = Resources { vcpus: 4, memory_mib: 1024 };
//! let host = HostSpec { address: "localhost:7001".into(), capacity, labels: Default::default() };
//! let config = NodeConfig::new(id, host, Vec::new());
//!
//! // The first node of a cluster starts with a snapshot that contains only itself.
//! let first = blixard_node::bootstrap(&config, &Settings::default(), ClusterId(1), 7)?;
//! let mut disk = MemoryDisk::default();
//! disk.begin(WriteBatch::from(first));
//!
//! let clock = ManualClock(Cell::new(Time(1)));
//! let mut runtime = Runtime::open(config, 7, clock, NoNetwork, disk, NoVms)?;
//! while !runtime.node().consensus().is_leader {
//!     // Nothing happens before the deadline, so go there.
//!     runtime.clock().0.set(runtime.deadline().ok_or("the node waits for something")?);
//!     runtime.turn()?;
//! }
//!
//! let write = Write::CordonHost { node: id, cordoned: true, reason: String::new() };
//! let request = RequestId { client: ClientId(1), sequence: 1, born: Revision(1) };
//! let request = Box::new(Request::Write { id: request, write });
//! runtime.push(Input::Request { ticket: Ticket(1), caller: Caller::root(id), request });
//! runtime.turn()?;
//! let replies: Vec<_> = runtime.take_replies().collect();
//! assert!(matches!(replies[..], [(Ticket(1), Ok(Response::Written { .. }))]));
//! # Ok(())
//! # }
//! ```

pub mod address_book;
pub mod backend;
pub mod conformance;
pub mod hypervisor_conformance;
pub mod memory;
pub mod record;
pub mod store;
pub mod turn;

pub use address_book::{Address, AddressBook, Route};
pub use backend::{Clock, Disk, DiskError, Hypervisor, Network};
pub use memory::MemoryDisk;
pub use store::RedbDisk;
pub use turn::{Fatal, Runtime, TURN_INPUTS_MAX, Turn, run_turn};
