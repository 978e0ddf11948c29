//! The command line, the daemon and its hypervisors, from outside. They share a
//! program, because linking takes longer than most of these tests.

#![cfg(not(madsim))]
#![expect(clippy::unwrap_used, reason = "a panic is how a test reports")]

mod adoption;
mod cli;
mod cloud_hypervisor;
mod copy_speed;
mod daemon;
mod discovery;
mod doctor;
mod first_boot;
mod guests;
mod host;
mod member_channel;
mod microvm_nix_hypervisor;
mod monitoring;
mod nixos_module;
mod nodes;
mod private_network;
mod process_hypervisor;
mod qemu_hypervisor;
mod service_unit;
mod supervisor;
mod systemd_units;
mod user_network;
mod volumes;
