//! Tests with real daemons, files, sockets and supervisors on this machine. Daemons are killed,
//! suspended and restarted. Clients and VMs record what they see, and the tests check these
//! records.
//!
//! Empty under `--cfg madsim`, where the runtime is simulated.
#![cfg(not(madsim))]
#![expect(clippy::unwrap_used, reason = "a panic is how a test reports")]

mod adoption;
mod apply;
mod churn;
mod client;
mod clocks;
mod cloud_image;
mod cluster;
mod connections;
mod dashboard;
mod draining;
mod examples;
mod failover;
mod feature_levels;
mod first_vm;
mod floods;
mod frozen_vms;
mod full_disk;
mod guest_output;
mod guests;
mod history;
mod images;
mod incidents;
mod invites;
mod journal;
mod large_state;
mod leftovers;
mod linux;
mod live_moves;
mod measurements;
mod memory;
mod metrics;
mod network;
mod outage;
mod partitions;
mod people;
mod power_loss;
mod private_guests;
mod private_network;
mod processes;
mod random_faults;
mod records;
mod recovery;
mod refusals;
mod shared_disks;
mod shell;
mod strangers;
mod supervisors;
mod upgrade;
mod volume_copies;
mod volumes;
mod waiting;
mod what_if;
