//! Work on volumes that a host does by itself, in a thread of its own.

use std::io;
use std::thread;
use std::time::Duration;

use tracing::warn;

use super::fetch::remove_abandoned;
use super::schedule::Scheduler;
use super::{Copies, names_in};
use crate::hypervisor::volumes;

const EVERY: Duration = Duration::from_secs(60);

/// Starts the thread. It runs until the process ends.
pub fn start_upkeep(copies: Copies) -> io::Result<()> {
    let run = move || {
        let mut scheduler = Scheduler::new(copies.clone());
        loop {
            record_new_volumes(&copies);
            remove_abandoned(copies.state.root());
            scheduler.run();
            thread::sleep(EVERY);
        }
    };
    thread::Builder::new().name("volumes".into()).spawn(run).map(drop)
}

/// Records the VMs that have created volumes after their start, as those of `microvm-nix` do.
pub(super) fn record_new_volumes(copies: &Copies) {
    let state = &copies.state;
    for vm in names_in(&copies.volumes()).unwrap_or_default() {
        let folder = volumes::folder(state.root(), &vm);
        if !state.used_volumes.has(&vm)
            && volumes::keeps_any(&folder) == Ok(true)
            && state.living_run(&vm).is_ok_and(|run| run.is_some())
            && let Ok(_lock) = copies.lock(&vm)
            && let Err(error) = state.used_volumes.update(&vm, &folder)
        {
            warn!(%vm, %error, "could not record that the VM has volumes");
        }
    }
}
