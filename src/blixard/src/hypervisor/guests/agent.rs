//! A client of the QEMU guest agent. QEMU serves one client at a time, so snapshots, health checks and
//! commands take turns, and each keeps its connection only for one request.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Condvar, Mutex, PoisonError};
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::printable;
use crate::hypervisor::copies::json_socket::JsonSocket;
use crate::supervise::boot_time;

/// The most values in an answer.
const VALUES_MAX: usize = 8_192;

/// How long a client waits for its turn.
const TURN_MAX: Duration = Duration::from_secs(10);

/// The sockets that have a client in this process.
static BUSY: Mutex<BTreeSet<PathBuf>> = Mutex::new(BTreeSet::new());
static FREED: Condvar = Condvar::new();

struct Turn(PathBuf);

impl Turn {
    fn take(socket: &Path) -> io::Result<Self> {
        let busy = BUSY.lock().unwrap_or_else(PoisonError::into_inner);
        let waited = FREED.wait_timeout_while(busy, TURN_MAX, |busy| busy.contains(socket));
        let is_free = waited.unwrap_or_else(PoisonError::into_inner).0.insert(socket.into());
        if is_free { Ok(Self(socket.into())) } else { Err(io::ErrorKind::TimedOut.into()) }
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        BUSY.lock().unwrap_or_else(PoisonError::into_inner).remove(&self.0);
        FREED.notify_all();
    }
}

pub(crate) struct Agent {
    socket: JsonSocket,
    _turn: Turn,
}

impl Agent {
    /// Connects to the agent of a guest, if one answers in this time.
    pub(crate) fn connect(path: &Path, time: Duration) -> io::Result<Self> {
        let _turn = Turn::take(path)?;
        let mut socket = JsonSocket::connect(path, VALUES_MAX)?;
        let (until, id) = (Instant::now() + time, boot_time());
        // The agent may still send answers to earlier clients. This one has its own number, and begins with
        // a byte that JSON does not contain (QEMU, `qga/qapi-schema.json`).
        let sync = json!({ "execute": "guest-sync-delimited", "arguments": { "id": id } });
        socket.send(&[b"\xff", format!("{sync}\n").as_bytes()].concat(), time)?;
        loop {
            socket.skip_to(0xff, until)?;
            if socket.answer(until).is_ok_and(|answer| answer == id) {
                return Ok(Self { socket, _turn });
            }
        }
    }

    pub(crate) fn ask(mut self, command: &str, arguments: &Value, time: Duration) -> io::Result<Value> {
        let answer = self.socket.ask(command, arguments, time);
        answer.map_err(|error| io::Error::new(error.kind(), printable(&error.to_string())))
    }
}
