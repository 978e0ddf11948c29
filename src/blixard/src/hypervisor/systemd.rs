//! Supervisors as transient systemd units. They outlive the daemon's service, and their errors go
//! to the journal.
//!
//! The daemon calls `org.freedesktop.systemd1.Manager.StartTransientUnit` over D-Bus, and passes
//! the supervisor's connection and the VM's lock as file descriptors. If the unit does not start,
//! systemd closes both, as if a child process had died.

use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::sync::mpsc::{SyncSender, TrySendError};

use super::run_dir::RunDir;

/// Limit of units that wait to be started.
const QUEUE_LEN_MAX: usize = 1_024;

/// A systemd instance.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Manager {
    /// The system instance of this host.
    System,
    /// The instance of this user.
    User,
    /// The instance on the D-Bus with this address.
    At(String),
}

#[derive(Debug)]
#[cfg_attr(madsim, expect(dead_code, reason = "a simulated build starts no units"))]
pub(super) struct Unit {
    pub(super) program: PathBuf,
    pub(super) dir: RunDir,
    pub(super) token: String,
    pub(super) description: String,
    /// The supervisor's end of the connection.
    pub(super) connection: OwnedFd,
    pub(super) lock: File,
    pub(super) lock_path: PathBuf,
}

/// The thread that talks to systemd.
#[derive(Debug)]
pub(super) struct SystemdUnits {
    queue: SyncSender<Unit>,
}

impl SystemdUnits {
    /// Starts the thread. It connects to systemd when the first unit is started.
    #[cfg(not(madsim))]
    pub(super) fn open(manager: Manager) -> io::Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let (queue, units) = std::sync::mpsc::sync_channel(QUEUE_LEN_MAX);
        let serve = move || runtime.block_on(dbus::serve(manager, units));
        std::thread::Builder::new().name("systemd".into()).spawn(serve)?;
        Ok(Self { queue })
    }

    #[cfg(madsim)]
    pub(super) fn open(_: Manager) -> io::Result<Self> {
        Err(io::Error::other("a simulated build starts no units"))
    }

    /// Queues a unit. If it cannot be started, its connection closes.
    pub(super) fn start(&self, unit: Unit) -> io::Result<()> {
        self.queue.try_send(unit).map_err(|error| match error {
            TrySendError::Full(_) => {
                io::Error::other(format!("{QUEUE_LEN_MAX} units are already waiting for systemd"))
            }
            TrySendError::Disconnected(_) => {
                io::Error::other("the thread that starts systemd units has failed")
            }
        })
    }
}

/// Name of the unit, which also identifies the run in the journal.
#[cfg_attr(madsim, expect(dead_code, reason = "a simulated build starts no units"))]
fn unit_name(dir: &RunDir) -> String {
    let run = dir.path().file_name().unwrap_or_default().to_string_lossy();
    format!("blixard-{run}.service")
}

#[cfg(not(madsim))]
mod dbus {
    use std::fs;
    use std::os::fd::AsFd;
    use std::path::Path;
    use std::sync::mpsc::Receiver;
    use std::time::{Duration, Instant};

    use tracing::{info, warn};
    use zbus::{Connection, Variant, connection};

    use super::{Manager, Unit, unit_name};
    use crate::hypervisor::run_dir::{TOKEN_VAR, try_lock_file};
    use crate::hypervisor::supervisor_protocol::{EndKind, Ended};
    use crate::supervise::SUBCOMMAND;

    /// Time limit for a call to systemd.
    const CALL_TIMEOUT: Duration = Duration::from_secs(10);

    /// Time in which systemd closes the files of a call that it has refused.
    const RELEASE_MAX: Duration = Duration::from_secs(1);

    /// Time that a unit has to end after `systemctl stop`, in microseconds.
    const STOP_USEC: u64 = 5_000_000;

    pub(super) async fn serve(manager: Manager, units: Receiver<Unit>) {
        let mut bus = None;
        // Blocking is fine here, because the thread does nothing else.
        while let Ok(unit) = units.recv() {
            let mut started = start(&manager, &mut bus, &unit).await;
            if started.is_err() && bus.take().is_some() {
                // D-Bus may have been restarted since the last call.
                started = start(&manager, &mut bus, &unit).await;
            }
            match started {
                Ok(()) => info!(unit = unit_name(&unit.dir), "started systemd unit"),
                Err(error) => end_unless_pending(unit, &error),
            }
            // Dropping `unit` closes the daemon's copies of the connection and the lock.
        }
    }

    /// Records the end of a run after a failed call. If systemd or D-Bus keeps the lock, the run may still start.
    /// Then the host thread follows it like any other.
    fn end_unless_pending(Unit { dir, lock, lock_path, connection: _open, .. }: Unit, error: &zbus::Error) {
        warn!(unit = unit_name(&dir), %error, "systemd did not confirm the start of a supervisor");
        drop(lock);
        let until = Instant::now() + RELEASE_MAX;
        while Instant::now() < until {
            if let Ok(Some(_lock)) = try_lock_file(&lock_path) {
                let ended = Ended::new(EndKind::NotStarted, format!("systemd did not start it: {error}"));
                if !dir.has_ended()
                    && let Err(error) = dir.write_end(&ended)
                {
                    warn!(%error, "could not record the end of a run");
                }
                let _ = fs::remove_file(&lock_path);
                return;
            }
            std::thread::sleep(RELEASE_MAX / 100);
        }
    }

    async fn start(manager: &Manager, bus: &mut Option<Connection>, unit: &Unit) -> zbus::Result<()> {
        let connection = match bus {
            Some(connection) => connection,
            None => bus.insert(connect(manager).await?),
        };
        let auxiliary_units: Vec<(String, Vec<(String, Variant<'_>)>)> = Vec::new();
        let arguments = (unit_name(&unit.dir), "fail", properties(unit), auxiliary_units);
        connection
            .call_method(
                Some("org.freedesktop.systemd1"),
                "/org/freedesktop/systemd1",
                Some("org.freedesktop.systemd1.Manager"),
                "StartTransientUnit",
                &arguments,
            )
            .await?;
        Ok(())
    }

    async fn connect(manager: &Manager) -> zbus::Result<Connection> {
        let builder = match manager {
            Manager::System => connection::Builder::system(),
            Manager::User => connection::Builder::session(),
            Manager::At(address) => connection::Builder::address(address.as_str()),
        };
        builder.method_timeout(CALL_TIMEOUT).build().await
    }

    fn properties(unit: &Unit) -> Vec<(&'static str, Variant<'_>)> {
        let dir = unit.dir.path().to_string_lossy();
        let arguments = ["blixard", SUBCOMMAND, "--dir", &dir].map(String::from).to_vec();
        // For systemd, `self` would be systemd.
        let program = if unit.program == Path::new("/proc/self/exe") {
            format!("/proc/{}/exe", std::process::id())
        } else {
            unit.program.display().to_string()
        };
        vec![
            ("Description", unit.description.as_str().into()),
            ("Type", "exec".into()),
            ("ExecStart", vec![(program, arguments, false)].into()),
            ("Environment", vec![format!("{TOKEN_VAR}={}", unit.token)].into()),
            ("WorkingDirectory", "/".into()),
            ("StandardInputFileDescriptor", zbus::Fd::from(unit.connection.as_fd()).into()),
            ("StandardOutputFileDescriptor", zbus::Fd::from(unit.lock.as_fd()).into()),
            ("StandardError", "journal".into()),
            ("CollectMode", "inactive-or-failed".into()),
            ("TimeoutStopUSec", STOP_USEC.into()),
        ]
    }
}
