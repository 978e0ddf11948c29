//! Freezes the file systems of a guest while its VM is paused for a snapshot. The guest needs the QEMU
//! guest agent, and its VM `guest_agent = true`.
//!
//! A guest must not stay frozen. So the daemon thaws it when it starts, if an earlier one could not.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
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

/// Attempts to thaw a guest whose agent does not answer.
const THAWS_MAX: u32 = 10;

/// The file in a draft that names the socket of a frozen guest.
const RECORD: &str = "frozen-guest";

/// Thaws when it is dropped.
#[derive(Debug)]
pub(super) struct FrozenGuest {
    socket: PathBuf,
    _record: Draft,
}

impl FrozenGuest {
    /// Freezes the guest of the VM with this folder. `None` if no agent does that.
    pub(super) fn freeze(volumes: &Path, folder: &Path) -> io::Result<Option<Self>> {
        let socket = folder.join(AGENT_SOCKET);
        let Ok(agent) = Agent::connect(&socket, SYNC_MAX) else { return Ok(None) };
        let record = Draft::new(volumes)?;
        fs::write(record.path().join(RECORD), socket.display().to_string())?;
        let guest = Self { socket, _record: record };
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
        thaw(&self.socket);
    }
}

fn thaw(socket: &Path) {
    for _ in 0..THAWS_MAX {
        let thawed = Agent::connect(socket, SYNC_MAX)
            .and_then(|agent| agent.ask("guest-fsfreeze-thaw", &json!({}), FREEZE_MAX));
        match thawed {
            Ok(_) => return,
            // The VM has ended.
            Err(error)
                if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused) =>
            {
                return;
            }
            Err(error) => {
                warn!(socket = %socket.display(), %error, "cannot thaw the file systems of a guest yet");
            }
        }
    }
}

/// Thaws the guests that earlier daemons have left frozen, in a thread of its own.
pub(super) fn thaw_all(volumes: &Path) {
    let drafts = fs::read_dir(volumes.join(draft::FOLDER)).into_iter().flatten().flatten();
    let sockets: Vec<String> =
        drafts.filter_map(|draft| fs::read_to_string(draft.path().join(RECORD)).ok()).collect();
    if !sockets.is_empty() {
        thread::spawn(move || sockets.iter().for_each(|socket| thaw(Path::new(socket))));
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader, Write as _};
    use std::os::unix::net::UnixListener;
    use std::sync::mpsc::{Receiver, channel};

    use super::*;

    /// An agent that answers everything. Returns its commands.
    fn agent(folder: &Path) -> Receiver<String> {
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
        let commands = agent(folder.path());
        let next = || commands.recv_timeout(Duration::from_secs(10)).unwrap();
        let expect =
            |command: &str| assert_eq!((next(), next()), ("guest-sync-delimited".into(), command.into()));
        let guest = freeze();
        expect("guest-fsfreeze-freeze");
        drop(guest);
        expect("guest-fsfreeze-thaw");
        thaw_all(folder.path());
        std::mem::forget(freeze());
        expect("guest-fsfreeze-freeze");
        thaw_all(folder.path());
        expect("guest-fsfreeze-thaw");
    }
}
