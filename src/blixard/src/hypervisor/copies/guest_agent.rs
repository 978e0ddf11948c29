//! Freezes the file systems of a guest while its VM is paused for a snapshot. The guest needs the QEMU
//! guest agent, and its VM `guest_agent = true`.
//!
//! A guest must not stay frozen. So the daemon tries until the agent answers, and the next daemon continues.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use serde_json::json;
use tracing::warn;

use super::draft::{self, Draft};
use crate::hypervisor::guests::agent::Agent;
use crate::hypervisor::volumes::AGENT_SOCKET;

/// How long an agent may take to say that it is there.
const SYNC_MAX: Duration = Duration::from_secs(1);

/// How long it may take to write everything to the disks, or to thaw.
const FREEZE_MAX: Duration = Duration::from_secs(5);

/// The pause between two attempts to thaw a guest.
const THAW_RETRY: Duration = Duration::from_secs(2);

/// The guests whose agents have not confirmed a thaw. They are not frozen again meanwhile.
static THAWING: Mutex<BTreeSet<PathBuf>> = Mutex::new(BTreeSet::new());

/// The file in a draft that names the socket of a frozen guest.
const RECORD: &str = "frozen-guest";

/// Thaws when it is dropped.
#[derive(Debug)]
pub(super) struct FrozenGuest {
    socket: PathBuf,
    record: Option<Draft>,
}

impl FrozenGuest {
    /// Freezes the guest of the VM with this folder. `None` if no agent does that.
    pub(super) fn freeze(volumes: &Path, folder: &Path) -> io::Result<Option<Self>> {
        let socket = folder.join(AGENT_SOCKET);
        if thawing().contains(&socket) {
            return Ok(None);
        }
        let Ok(agent) = Agent::connect(&socket, SYNC_MAX) else { return Ok(None) };
        let guest = Self { record: Some(record(volumes, &socket)?), socket };
        match agent.ask("guest-fsfreeze-freeze", &json!({}), FREEZE_MAX) {
            Ok(_) => Ok(Some(guest)),
            Err(error) => {
                // It may still freeze them, so `guest` thaws them.
                warn!(socket = %guest.socket.display(), %error, "took a snapshot without freezing the guest");
                Ok(None)
            }
        }
    }
}

impl Drop for FrozenGuest {
    fn drop(&mut self) {
        if !thaw(&self.socket) {
            warn!(socket = %self.socket.display(), "could not thaw the file systems of a guest yet");
            thaw_later(self.socket.clone(), self.record.take());
        }
    }
}

fn thawing() -> MutexGuard<'static, BTreeSet<PathBuf>> {
    THAWING.lock().unwrap_or_else(PoisonError::into_inner)
}

fn record(volumes: &Path, socket: &Path) -> io::Result<Draft> {
    let record = Draft::new(volumes)?;
    fs::write(record.path().join(RECORD), socket.display().to_string()).map(|()| record)
}

/// Returns whether the guest is thawed, or its VM has ended.
fn thaw(socket: &Path) -> bool {
    let agent = Agent::connect(socket, SYNC_MAX);
    match agent.and_then(|agent| agent.ask("guest-fsfreeze-thaw", &json!({}), FREEZE_MAX)) {
        Ok(_) => true,
        Err(error) => matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused),
    }
}

/// Keeps trying in another thread. The agent may still be freezing, or the VM may be paused for hours.
fn thaw_later(socket: PathBuf, record: Option<Draft>) {
    thawing().insert(socket.clone());
    thread::spawn(move || {
        while !thaw(&socket) {
            thread::sleep(THAW_RETRY);
        }
        drop(record);
        thawing().remove(&socket);
    });
}

/// The sockets of the guests that earlier daemons have left frozen.
pub(super) fn left_frozen(volumes: &Path) -> BTreeSet<PathBuf> {
    let drafts = fs::read_dir(volumes.join(draft::FOLDER)).into_iter().flatten().flatten();
    drafts.filter_map(|draft| fs::read_to_string(draft.path().join(RECORD)).ok()).map(PathBuf::from).collect()
}

/// Thaws such guests, and gives them new records until then.
pub(super) fn thaw_all(volumes: &Path, sockets: BTreeSet<PathBuf>) {
    for socket in sockets {
        let record = record(volumes, &socket).ok();
        thaw_later(socket, record);
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader, Write as _};
    use std::os::unix::net::UnixListener;
    use std::sync::mpsc::{Receiver, channel};

    use super::*;

    /// An agent that answers everything. Returns its commands.
    fn agent(folder: &Path, freeze_takes: Duration) -> Receiver<String> {
        let listener = UnixListener::bind(folder.join(AGENT_SOCKET)).unwrap();
        let (sender, commands) = channel();
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let mut reader = BufReader::new(stream.try_clone().unwrap());
                let mut line = Vec::new();
                while reader.read_until(b'\n', &mut line).is_ok_and(|len| len > 0) {
                    let text = String::from_utf8_lossy(&line).into_owned();
                    let command = text.split("\"execute\":\"").nth(1).unwrap_or_default();
                    let command = command.split('"').next().unwrap_or_default().to_owned();
                    let id: String = text.matches(char::is_numeric).collect();
                    if command.starts_with("guest-sync") {
                        // Answers to earlier clients.
                        let _ = (&stream).write_all(b"{\"return\": 4}\n\xff{\"return\": 1}\n\xff");
                    }
                    if command == "guest-fsfreeze-freeze" {
                        thread::sleep(freeze_takes);
                    }
                    let _ = writeln!(&stream, "{{\"return\": {id:0>1}}}");
                    let _ = sender.send(command);
                    line.clear();
                }
            }
        });
        commands
    }

    #[test]
    fn guest_is_thawed_by_this_daemon_or_the_next_one() {
        let folder = tempfile::tempdir().unwrap();
        let freeze = || FrozenGuest::freeze(folder.path(), folder.path()).unwrap();
        assert!(freeze().is_none(), "there is no agent");
        let commands = agent(folder.path(), Duration::ZERO);
        let next = || commands.recv_timeout(Duration::from_secs(10)).unwrap();
        let expect =
            |command: &str| assert_eq!((next(), next()), ("guest-sync-delimited".into(), command.into()));
        let guest = freeze();
        expect("guest-fsfreeze-freeze");
        drop(guest);
        expect("guest-fsfreeze-thaw");
        assert!(left_frozen(folder.path()).is_empty());
        std::mem::forget(freeze());
        expect("guest-fsfreeze-freeze");
        thaw_all(folder.path(), left_frozen(folder.path()));
        expect("guest-fsfreeze-thaw");
    }

    #[test]
    fn guest_that_freezes_long_after_the_snapshot_is_thawed() {
        let folder = tempfile::tempdir().unwrap();
        let commands = agent(folder.path(), Duration::from_secs(17));
        assert!(FrozenGuest::freeze(folder.path(), folder.path()).unwrap().is_none());
        while commands.recv_timeout(Duration::from_secs(30)).unwrap() != "guest-fsfreeze-thaw" {}
    }
}
