//! Controller for QEMU, which speaks QMP: one JSON object per line. Answers come in the order of
//! the commands, with events in between (QEMU, `docs/interop/qmp-spec.rst` and
//! `qapi/run-state.json`).

use std::collections::VecDeque;
use std::os::fd::BorrowedFd;

use rustix::event::PollFlags;
use rustix::process::WaitStatus;
use serde::Deserialize;

use super::connection::Connection;
use super::health::{CHECK_INTERVAL, Expired, Health};
use super::{Action, ControlEvent, Controller, end_from_status, shortened};
use crate::hypervisor::run_dir::QmpCommand;
use crate::hypervisor::supervisor_protocol::{EndKind, Ended};

#[derive(Debug)]
pub(super) struct Qmp {
    connection: Connection,
    /// Commands without an answer, with their IDs.
    waiting: VecDeque<(u64, Command)>,
    last_id: u64,
    health: Health,
    panicked: bool,
    /// Reason in the event `SHUTDOWN`.
    shutdown: Option<String>,
    /// Whether a power-down also presses Ctrl-Alt-Delete.
    has_keyboard: bool,
    /// Whether the VM is still on its way from another host.
    receives: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Command {
    Capabilities,
    /// Starts the guest. QEMU runs with `-S` and waits for this, so that no event is missed.
    Start,
    /// A command with which QEMU receives the VM from another host.
    Receive,
    /// Ends the server for the disks. The last command of a receiver.
    CloseDisks,
    Status,
    Action(Action),
    CtrlAltDelete,
}

/// Arguments of `send-key` for Ctrl-Alt-Delete (`qapi/ui.json`).
const KEYS: &str = r#"{"keys":[{"type":"qcode","data":"ctrl"},{"type":"qcode","data":"alt"},{"type":"qcode","data":"delete"}]}"#;

#[derive(Debug, Deserialize)]
struct Message {
    id: Option<u64>,
    #[serde(rename = "return")]
    result: Option<CommandResult>,
    error: Option<CommandError>,
    event: Option<String>,
    data: Option<EventData>,
}

#[derive(Debug, Deserialize)]
struct CommandResult {
    #[serde(default)]
    status: String,
}

#[derive(Debug, Deserialize)]
struct CommandError {
    #[serde(default)]
    desc: String,
}

#[derive(Debug, Deserialize)]
struct EventData {
    #[serde(default)]
    reason: String,
    /// The state of a migration.
    #[serde(default)]
    status: String,
}

impl Qmp {
    /// Sends the first commands at once. They wait in the socket until QEMU is ready.
    pub(super) fn new(connection: Connection, receives: &[QmpCommand], now: u64) -> Self {
        let mut qmp = Self {
            connection,
            waiting: VecDeque::new(),
            last_id: 0,
            health: Health::new(u64::MAX),
            panicked: false,
            shutdown: None,
            has_keyboard: false,
            receives: !receives.is_empty(),
        };
        qmp.send(Command::Capabilities, now);
        for QmpCommand { execute, arguments } in receives {
            qmp.send_line(Command::Receive, execute, &format!(",\"arguments\":{arguments}"), now);
        }
        if receives.is_empty() {
            qmp.send(Command::Start, now);
        }
        qmp
    }

    /// Lets a power-down also press Ctrl-Alt-Delete, like the `microvm-shutdown` of microvm.nix.
    /// Some of its guests react only to that.
    pub(super) fn with_keyboard(mut self) -> Self {
        self.has_keyboard = true;
        self
    }

    fn send(&mut self, command: Command, now: u64) {
        let name = match command {
            Command::Capabilities => "qmp_capabilities",
            Command::Status => "query-status",
            Command::Action(Action::PowerDown) => "system_powerdown",
            Command::Action(Action::Quit) => "quit",
            Command::Action(Action::Pause) => "stop",
            Command::Start | Command::Action(Action::Resume) => "cont",
            Command::CtrlAltDelete => "send-key",
            Command::CloseDisks => "nbd-server-stop",
            Command::Receive => unreachable!("the plan has these commands"),
        };
        let arguments = match command {
            Command::CtrlAltDelete => format!(",\"arguments\":{KEYS}"),
            _ => String::new(),
        };
        if command == Command::Status {
            self.health.check_at = u64::MAX;
        }
        self.send_line(command, name, &arguments, now);
    }

    fn send_line(&mut self, command: Command, name: &str, arguments: &str, now: u64) {
        self.last_id += 1;
        self.waiting.push_back((self.last_id, command));
        self.health.request_sent(now);
        let line = format!("{{\"execute\":\"{name}\",\"id\":{}{arguments}}}\n", self.last_id);
        self.connection.send(line.as_bytes());
    }

    fn handle_line(&mut self, line: &[u8], now: u64, events: &mut Vec<ControlEvent>) {
        // If an unreadable line was an answer, that answer becomes overdue.
        let Ok(message) = serde_json::from_slice::<Message>(line) else {
            return;
        };
        if let Some(event) = message.event {
            return self.handle_event(&event, message.data, now, events);
        }
        let at = self.waiting.iter().position(|(id, _)| Some(*id) == message.id);
        let Some((_, command)) = at.and_then(|at| self.waiting.remove(at)) else {
            return;
        };
        self.health.answered(now, self.waiting.is_empty());
        let error = message.error.map(|error| shortened(error.desc));
        match (command, error) {
            (Command::Action(action @ (Action::Pause | Action::Resume)), None) => {
                events.push(ControlEvent::Done(action));
            }
            (Command::Action(action @ (Action::Pause | Action::Resume)), Some(error)) => {
                events.push(ControlEvent::Refused(action, error));
            }
            (Command::Capabilities, Some(error)) => {
                events.push(ControlEvent::Failed(format!("QEMU refused the QMP connection: {error}")));
            }
            (Command::Start, Some(error)) => {
                events.push(ControlEvent::Failed(format!("QEMU refused to start the guest: {error}")));
            }
            (Command::Receive, Some(error)) => {
                events.push(ControlEvent::Failed(format!("QEMU cannot receive the VM: {error}")));
            }
            (Command::Start, None) => self.health.set_guest_runs(now, events),
            // Fails if the VM has no disks. It continues when a daemon wants that.
            (Command::CloseDisks, _) => {
                events.push(ControlEvent::Done(Action::Pause));
                self.health.set_guest_runs(now, events);
            }
            (Command::Status, _) => {
                self.health.check_at = now + CHECK_INTERVAL;
                match message.result.map(|result| result.status).as_deref() {
                    // KVM stopped at an instruction that it cannot emulate.
                    Some("internal-error") => {
                        let reason = "the hypervisor cannot run the guest (internal-error)";
                        events.push(ControlEvent::Failed(reason.into()));
                    }
                    // QEMU has paused the guest, because the host's disk is full.
                    Some("io-error") => events.push(ControlEvent::Done(Action::Pause)),
                    _ => {}
                }
            }
            _ => {}
        }
    }

    fn handle_event(
        &mut self,
        event: &str,
        data: Option<EventData>,
        now: u64,
        events: &mut Vec<ControlEvent>,
    ) {
        match event {
            "SHUTDOWN" => {
                self.shutdown = Some(data.map(|data| data.reason).unwrap_or_default());
                // A guest that ended at once has still run, unless it has not arrived yet.
                if !self.receives {
                    self.health.set_guest_runs(now, events);
                }
                self.health.expect_exit(now);
            }
            "GUEST_PANICKED" => self.panicked = true,
            "MIGRATION" if self.receives && data.is_some_and(|data| data.status == "completed") => {
                self.receives = false;
                self.send(Command::CloseDisks, now);
            }
            // The reason may be an internal error.
            "STOP" => self.send(Command::Status, now),
            _ => {}
        }
    }

    fn check_health(&mut self, now: u64) -> Option<ControlEvent> {
        match self.health.expired(now)? {
            Expired::Answer => {
                self.send(Command::Status, now);
                None
            }
            Expired::SecondChance => Some(ControlEvent::Failed("QEMU does not answer over QMP".into())),
            Expired::Exit if self.shutdown.is_some() => Some(ControlEvent::HangsAtEnd),
            Expired::Exit => {
                Some(ControlEvent::Failed("QEMU closed its QMP connection and did not exit".into()))
            }
        }
    }
}

impl Controller for Qmp {
    fn fds(&self) -> Vec<(BorrowedFd<'_>, PollFlags)> {
        self.connection.fd().into_iter().collect()
    }

    fn due(&self) -> Option<u64> {
        Some(self.connection.due().map_or(self.health.due(), |due| due.min(self.health.due())))
    }

    fn poll(&mut self, now: u64) -> Vec<ControlEvent> {
        let mut events = Vec::new();
        self.connection.poll(now);
        while let Some(line) = self.connection.take_line() {
            self.handle_line(&line, now, &mut events);
        }
        if self.connection.is_closed() {
            self.health.expect_exit(now);
        }
        if self.health.take_check(now) {
            self.send(Command::Status, now);
        }
        events.extend(self.check_health(now));
        events
    }

    fn request(&mut self, action: Action, now: u64) -> Result<(), String> {
        if self.connection.is_closed() {
            return Err("QEMU closed its QMP connection".into());
        }
        self.send(Command::Action(action), now);
        if action == Action::PowerDown && self.has_keyboard {
            self.send(Command::CtrlAltDelete, now);
        }
        Ok(())
    }

    fn end(&mut self, status: Option<WaitStatus>) -> Ended {
        // Reads the last events. All processes with the other end of the connection are dead.
        let _ = self.poll(0);
        let from_status = end_from_status(status);
        let shutdown = if self.panicked { Some("guest-panic") } else { self.shutdown.as_deref() };
        match shutdown {
            Some("guest-shutdown") => Ended::new(EndKind::PoweredOff, "the guest powered itself off"),
            Some("guest-reset") => Ended::new(EndKind::Crashed, "the guest reset itself"),
            Some("guest-panic") => Ended::new(EndKind::Crashed, "the guest panicked"),
            Some("host-signal") => Ended::new(EndKind::Crashed, "a signal told QEMU to end"),
            Some("host-qmp-quit") => Ended::new(EndKind::Crashed, "a QMP command told QEMU to quit"),
            Some(other) => {
                let reason = format!("{}, {}", shortened(other.into()), from_status.detail);
                Ended::new(EndKind::Crashed, reason)
            }
            // Exit status 0 can mean a power-off, a reset or a panic.
            None if self.health.guest_runs && from_status.kind == EndKind::PoweredOff => {
                Ended::new(EndKind::Crashed, "QEMU ended without giving a reason, exit status 0")
            }
            None => from_status,
        }
    }
}

#[cfg(test)]
mod tests;
