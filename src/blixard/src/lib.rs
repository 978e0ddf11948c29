//! The daemon and the command line around the node of `blixard-node`.
//!
//! | module | purpose |
//! |---|---|
//! | [`cli`] | the `blixard` command |
//! | [`daemon`] | runs a node with its disk, hypervisors, connections and server |
//! | `api` | the gRPC server for clients and members |
//! | [`mailbox`] | the input queues of the node |
//! | [`metrics`] | figures for monitoring |
//! | [`recorder`] | the files of the flight recorder |
//! | [`net`] | connections to other members |
//! | [`private_network`] | connects the VMs of all hosts |
//! | [`discovery`] | finds members through files, DNS and Tailscale |
//! | [`hypervisor`], [`supervise`], [`watchdog`] | start VMs, and kill them at their deadline |
//! | [`doctor`] | checks what this host can run |
//!
//! `tests/tests/architecture/modules.rs` has the order in which they may import each other.

// The build for madsim leaves out the only users of some code. The normal build finds unused code.
#![cfg_attr(madsim, allow(dead_code, unused_imports))]

mod api;
// Needs a real runtime, real signals and a real network.
#[cfg(not(madsim))]
pub mod cli;
pub mod daemon;
#[cfg(not(madsim))]
pub mod discovery;
pub mod doctor;
pub mod hypervisor;
pub mod mailbox;
pub mod metrics;
pub mod net;
mod operators;
#[cfg(not(madsim))]
pub mod private_network;
pub mod recorder;
pub mod supervise;
pub mod watchdog;
