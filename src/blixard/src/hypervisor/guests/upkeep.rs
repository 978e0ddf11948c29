//! The daemon's work for running guests: health checks, and changes of their ports and balloons.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use blixard_node::hypervisor::{Guest, Run};
use blixard_node::input::Input;
use blixard_node::spec::{Check, HealthCheck};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};
use tracing::warn;

use super::access::Access;
use super::health::{self, CHECK_MAX};
use crate::hypervisor::Sink;
use crate::hypervisor::qemu::QemuSpec;

/// The time between two health checks, and the longest one between two attempts.
const INTERVAL: Duration = Duration::from_secs(2);

/// The same right after a start.
const INTERVAL_MIN: Duration = Duration::from_millis(50);

/// How long a change may fail before that is logged. A VM that starts has no sockets yet.
const SILENCE_MAX: Duration = Duration::from_secs(5);

/// How often a balloon is set again. A VM may restart so quickly that the list of guests does not show it.
const BALLOON_INTERVAL: Duration = Duration::from_secs(30);

/// Follows the guests of this host until the node ends.
pub(crate) async fn run(mut guests: watch::Receiver<Vec<Arc<Guest>>>, state_dir: PathBuf, sink: Sink) {
    // Dropping a `JoinSet` ends its task.
    let mut known: BTreeMap<Run, (Arc<Guest>, JoinSet<()>)> = BTreeMap::new();
    loop {
        let (mut before, current) = (std::mem::take(&mut known), guests.borrow_and_update().clone());
        for guest in current {
            let task = match before.remove(&guest.run) {
                Some((old, task)) if old == guest => task,
                old => {
                    if old.is_some_and(|(old, _)| old.spec.ports != guest.spec.ports)
                        && !matches!(&*guest.spec.hypervisor, "qemu" | "process")
                    {
                        warn!(name = %guest.name, "kept the old ports until a restart: only qemu changes them");
                    }
                    let access = Access::new(&state_dir, &guest.name);
                    JoinSet::from_iter([follow(Arc::clone(&guest), access, Arc::clone(&sink))])
                }
            };
            known.insert(guest.run, (guest, task));
        }
        drop(before);
        if guests.changed().await.is_err() {
            return;
        }
    }
}

async fn follow(guest: Arc<Guest>, access: Access, sink: Sink) {
    let spec = &guest.spec;
    if let Err(reason) = super::check(spec) {
        // Failed checks would kill a VM that could not start again.
        warn!(name = %guest.name, reason, "ignored a change that the VM cannot follow");
        return;
    }
    let is_qemu = spec.hypervisor == "qemu";
    let ports = async {
        if is_qemu && QemuSpec::parse(&spec.payload).is_ok_and(|qemu| qemu.network.has_user_nic()) {
            insist(&guest, "ports", || access.forward(&spec.ports)).await;
        }
    };
    let balloon = async {
        let Some(mib) = spec.balloon_mib else { return };
        loop {
            insist(&guest, "balloon", || access.set_balloon(mib)).await;
            sleep(BALLOON_INTERVAL).await;
        }
    };
    tokio::join!(ports, balloon, check_health(&guest, is_qemu.then_some(&access), &sink));
}

/// The time until the next attempt. It adds 1 % to the time that a guest needs to boot.
fn interval_since(began: Instant) -> Duration {
    (began.elapsed() / 100).clamp(INTERVAL_MIN, INTERVAL)
}

/// Repeats a change until it succeeds.
async fn insist<F: Future<Output = io::Result<()>>>(guest: &Guest, part: &str, change: impl Fn() -> F) {
    let (began, mut is_logged) = (Instant::now(), false);
    while let Err(error) = change().await {
        if began.elapsed() >= SILENCE_MAX && !std::mem::replace(&mut is_logged, true) {
            warn!(name = %guest.name, part, %error, "could not change a running VM; still trying");
        }
        sleep(began.elapsed().clamp(INTERVAL_MIN, INTERVAL)).await;
    }
}

async fn check_health(guest: &Guest, access: Option<&Access>, sink: &Sink) {
    let Some(check) = guest.spec.health.as_ref().and_then(HealthCheck::parse) else { return };
    let (began, mut has_passed) = (Instant::now(), false);
    // Without a gateway, a failed check would say nothing about the guest.
    while check != Check::Agent && access.is_some_and(|access| !access.has_gateway()) {
        sleep(interval_since(began)).await;
    }
    let mut next_report = began;
    loop {
        let at = Instant::now();
        let interval = if has_passed { INTERVAL } else { interval_since(began) };
        // A guest without an address drops the first packet, and TCP would repeat it only after a second.
        let connect_max = if has_passed { CHECK_MAX } else { 2 * interval };
        let result = health::check(check, access, connect_max).await;
        has_passed |= result.is_ok();
        if has_passed || at >= next_report {
            next_report = at + INTERVAL / 2;
            sink(Input::HealthChecked { run: guest.run, result });
        }
        sleep_until(at + interval).await;
    }
}
