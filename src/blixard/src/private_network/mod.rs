//! The private network, in which VMs reach each other by name on all hosts.
//!
//! ```text
//! QEMU ◀─ frames ─▶ Switch ◀─ packets, over TLS ─▶ Switch ◀─ frames ─▶ QEMU
//!                     │
//!                     └─▶ Read::Route: the host and the epoch of an address
//! ```
//!
//! The network is routed: no frame of a guest reaches another guest, only the IPv4 packet in it.
//! [`Switch`] makes all decisions, and does no I/O. [`PrivateNetwork`] connects it to sockets and the node.

mod dhcp;
mod dns;
pub mod frames;
mod interfaces;
mod links;
mod queue;
mod routes;
mod saved_routes;
mod service;
mod switch;
mod upstream;

pub use routes::Answer;
pub use service::PrivateNetwork;
pub use switch::{Effect, Packet, Switch};
