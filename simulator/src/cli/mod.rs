//! The commands of `blixard-sim`, one in each file.

pub(crate) mod diff;
pub(crate) mod exhaust;
pub(crate) mod explain;
pub(crate) mod explore;
mod files;
pub(crate) mod history;
pub(crate) mod incident;
mod overrides;
pub(crate) mod print;
mod progress;
pub(crate) mod replay;
pub(crate) mod run;
pub(crate) mod shrink;
mod shrink_failures;
mod signals;
pub(crate) mod sweep;
mod sweep_record;
mod system;
mod trace_output;
