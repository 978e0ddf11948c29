//! A search through all orders of messages, timeouts, requests and crashes, up to a number of steps.
//!
//! A step changes only one node, and a node's state depends only on its own steps: its *history*.
//! Orders that give each node the same history are equivalent, so the search continues only one of
//! them. `docs/results/exhaustive-search.md` has the results and the limits.
//!
//! The search never compares the clocks of two nodes. Therefore it checks nothing about leases.

mod backends;
mod client;
mod facts;
mod histories;
mod host;
mod model;
mod order;
mod properties;
mod search;
mod starts;
mod step;
#[cfg(test)]
mod tests;

pub use model::Options;
pub use order::{Order, replay};
pub use properties::Violation;
pub use search::{Report, search};
pub use starts::Start;
pub use step::StepText;

/// The IDs of the voters.
const NODES: [u8; 3] = [1, 2, 3];
