//! Tests in which a socket pair stands in for QEMU.

use std::io::{Read, Write};
use std::os::unix::net::UnixStream;

use expect_test::{Expect, expect};

use super::*;
use crate::supervise::SECOND;

const MS: u64 = 1_000_000;

/// A controller, QEMU's end of its connection, and a clock.
struct Bench {
    qmp: Qmp,
    qemu: Option<UnixStream>,
    now: u64,
}

impl Bench {
    fn new() -> Self {
        Self::receiving(&[])
    }

    fn receiving(commands: &[QmpCommand]) -> Self {
        let (ours, qemu) = UnixStream::pair().unwrap();
        qemu.set_nonblocking(true).unwrap();
        Self { qmp: Qmp::new(Connection::open(Some(ours.into())), commands, 0), qemu: Some(qemu), now: 0 }
    }

    /// A controller whose guest runs.
    fn running() -> Self {
        let mut bench = Self::new();
        let events = bench.receive(
            r#"{"QMP": {"version": {}, "capabilities": ["oob"]}}
               {"return": {}, "id": 1}
               {"return": {}, "id": 2}"#,
        );
        assert_eq!(events, [ControlEvent::GuestRuns]);
        bench.sent();
        bench
    }

    /// Sends lines from QEMU.
    fn receive(&mut self, lines: &str) -> Vec<ControlEvent> {
        for line in lines.lines() {
            let sent = self.qemu.as_mut().unwrap().write_all(format!("{}\r\n", line.trim()).as_bytes());
            sent.unwrap();
        }
        self.qmp.poll(self.now)
    }

    /// The commands that QEMU received since the last call.
    fn sent(&mut self) -> String {
        let mut text = String::new();
        let _ = self.qemu.as_mut().unwrap().read_to_string(&mut text);
        text
    }

    /// Lets time pass until an event. Returns it with its time in seconds.
    fn pass(&mut self, span: u64) -> Vec<(u64, ControlEvent)> {
        let until = self.now + span;
        let mut events = Vec::new();
        while let Some(due) = self.qmp.due().filter(|due| *due <= until) {
            self.now = self.now.max(due);
            events.extend(self.qmp.poll(self.now).into_iter().map(|event| (self.now / SECOND, event)));
            if !events.is_empty() {
                return events;
            }
        }
        self.now = until;
        events
    }

    /// The end after these lines, without an exit status.
    fn end_after(mut self, lines: &str) -> Ended {
        self.receive(lines);
        self.qemu = None;
        self.qmp.end(None)
    }
}

fn check_end(lines: &str, expected: Expect) {
    let Ended { kind, detail } = Bench::running().end_after(lines);
    expected.assert_eq(&format!("{kind:?}: {detail}"));
}

#[test]
fn first_commands_are_sent_before_qemu_answers() {
    let mut bench = Bench::new();
    assert_eq!(bench.qmp.poll(0), []);
    expect![[r#"
        {"execute":"qmp_capabilities","id":1}
        {"execute":"cont","id":2}
    "#]]
    .assert_eq(&bench.sent());
}

#[test]
fn answers_are_matched_by_id() {
    let mut bench = Bench::running();
    for action in [Action::Pause, Action::Resume, Action::PowerDown, Action::Quit] {
        bench.qmp.request(action, 0).unwrap();
    }
    expect![[r#"
        {"execute":"stop","id":3}
        {"execute":"cont","id":4}
        {"execute":"system_powerdown","id":5}
        {"execute":"quit","id":6}
    "#]]
    .assert_eq(&bench.sent());
    let events = bench.receive(
        r#"{"timestamp": {"seconds": 1, "microseconds": 2}, "event": "NIC_RX_FILTER_CHANGED", "data": {"name": "x", "path": "y"}}
           {"return": {}, "id": 3}
           no JSON at all
           {"id": 4, "error": {"class": "GenericError", "desc": "Resetting the Virtual Machine is required"}}
           {"return": {}, "id": 5}"#,
    );
    let refused = "Resetting the Virtual Machine is required".to_owned();
    assert_eq!(events, [ControlEvent::Done(Action::Pause), ControlEvent::Refused(Action::Resume, refused)]);
}

#[test]
fn end_has_reason_of_shutdown_event() {
    let shutdown =
        |reason: &str| format!(r#"{{"event": "SHUTDOWN", "data": {{"guest": true, "reason": "{reason}"}}}}"#);
    check_end(&shutdown("guest-shutdown"), expect!["PoweredOff: the guest powered itself off"]);
    check_end(&shutdown("guest-reset"), expect!["Crashed: the guest reset itself"]);
    check_end(&shutdown("guest-panic"), expect!["Crashed: the guest panicked"]);
    check_end(&shutdown("host-signal"), expect!["Crashed: a signal told QEMU to end"]);
    check_end(&shutdown("host-qmp-quit"), expect!["Crashed: a QMP command told QEMU to quit"]);
    check_end(&shutdown("host-error"), expect!["Crashed: host-error, its exit status is unknown"]);
    check_end(
        r#"{"event": "GUEST_PANICKED", "data": {"action": "pause", "info": {"type": "pvpanic"}}}"#,
        expect!["Crashed: the guest panicked"],
    );
    check_end("", expect!["Crashed: its exit status is unknown"]);
}

#[test]
fn internal_error_fails_vm_at_start_and_later() {
    let failed = "the hypervisor cannot run the guest (internal-error)".to_owned();
    let mut bench = Bench::new();
    let refused = r#"{"error": {"class": "GenericError", "desc": "Resetting the Virtual Machine is required"}, "id": 2}"#;
    let events = bench.receive(refused);
    let why = "QEMU refused to start the guest: Resetting the Virtual Machine is required";
    assert_eq!(events, [ControlEvent::Failed(why.into())]);
    let mut bench = Bench::running();
    assert_eq!(bench.receive(r#"{"event": "STOP"}"#), []);
    assert_eq!(bench.sent(), "{\"execute\":\"query-status\",\"id\":3}\n");
    assert_eq!(
        bench.receive(r#"{"return": {"status": "internal-error"}, "id": 3}"#),
        [ControlEvent::Failed(failed)]
    );
}

#[test]
fn guest_that_qemu_has_paused_is_reported_as_paused() {
    let mut bench = Bench::running();
    assert_eq!(bench.receive(r#"{"event": "STOP"}"#), []);
    assert_eq!(
        bench.receive(r#"{"return": {"status": "io-error"}, "id": 3}"#),
        [ControlEvent::Done(Action::Pause)]
    );
}

#[test]
fn silent_qemu_fails_after_second_chance() {
    let mut bench = Bench::new();
    let silent = ControlEvent::Failed("QEMU does not answer over QMP".into());
    assert_eq!(bench.pass(100 * SECOND), [(40, silent.clone())]);
    let mut bench = Bench::running();
    assert_eq!(bench.pass(100 * SECOND), [(60, silent)], "the first check is after 20 s");
}

#[test]
fn qemu_that_answers_in_time_never_fails() {
    let mut bench = Bench::running();
    for id in 3..100 {
        assert_eq!(bench.pass(20 * SECOND), []);
        assert_eq!(bench.sent(), format!("{{\"execute\":\"query-status\",\"id\":{id}}}\n"));
        assert_eq!(bench.pass(25 * SECOND), []);
        assert_eq!(bench.receive(&format!(r#"{{"return": {{"status": "paused"}}, "id": {id}}}"#)), []);
    }
}

#[test]
fn qemu_gets_second_chance_after_suspend() {
    let mut bench = Bench::running();
    assert_eq!(bench.pass(20 * SECOND), []);
    bench.now += 10_000 * SECOND;
    assert_eq!(bench.qmp.poll(bench.now), []);
    assert_eq!(bench.pass(5 * SECOND), []);
    assert_eq!(bench.receive(r#"{"return": {"status": "running"}, "id": 3}"#), []);
    assert_eq!(bench.pass(15 * SECOND), []);
}

#[test]
fn qemu_that_does_not_exit_is_killed() {
    let mut bench = Bench::running();
    let down = r#"{"event": "SHUTDOWN", "data": {"guest": true, "reason": "guest-shutdown"}}"#;
    assert_eq!(bench.receive(down), []);
    assert_eq!(bench.pass(60 * SECOND), [(3, ControlEvent::HangsAtEnd)]);
    let ended = bench.end_after("");
    assert_eq!((ended.kind, ended.detail.as_str()), (EndKind::PoweredOff, "the guest powered itself off"));
    let mut bench = Bench::running();
    bench.qemu = None;
    assert_eq!(bench.qmp.poll(0), []);
    assert!(bench.qmp.request(Action::PowerDown, 0).is_err(), "a stop does not have to wait");
    let failed = ControlEvent::Failed("QEMU closed its QMP connection and did not exit".into());
    assert_eq!(bench.pass(60 * SECOND), [(3, failed)]);
}

#[test]
fn socket_may_appear_late_and_have_long_path() {
    let folder = tempfile::tempdir().unwrap();
    let deep = folder.path().join("a-folder-with-a-long-name".repeat(6));
    std::fs::create_dir(&deep).unwrap();
    let mut qmp = Qmp::new(Connection::connect(deep.join("qmp.sock"), 0), &[], 0);
    assert_eq!(qmp.poll(0), []);
    assert_eq!(qmp.due(), Some(10 * MS));
    let inside = std::fs::File::open(&deep).unwrap();
    let short = format!("/proc/self/fd/{}/qmp.sock", std::os::fd::AsRawFd::as_raw_fd(&inside));
    let listener = std::os::unix::net::UnixListener::bind(short).unwrap();
    assert_eq!(qmp.poll(10 * MS), []);
    let (mut qemu, _) = listener.accept().unwrap();
    let mut said = [0; 38];
    qemu.read_exact(&mut said).unwrap();
    assert_eq!(&said[..], b"{\"execute\":\"qmp_capabilities\",\"id\":1}\n");
    qemu.write_all(b"{\"return\": {}, \"id\": 2}\n").unwrap();
    assert_eq!(qmp.poll(10 * MS), [ControlEvent::GuestRuns]);
}

#[test]
fn power_down_also_presses_ctrl_alt_delete() {
    let mut bench = Bench::running();
    bench.qmp = bench.qmp.with_keyboard();
    bench.qmp.request(Action::PowerDown, bench.now).unwrap();
    let sent = bench.sent();
    let mut lines = sent.lines();
    expect![[r#"{"execute":"system_powerdown","id":3}"#]].assert_eq(lines.next().unwrap());
    let keys = lines.next().unwrap();
    assert!(
        keys.starts_with(
            r#"{"execute":"send-key","id":4,"arguments":{"keys":[{"type":"qcode","data":"ctrl"}"#
        ),
        "{keys}"
    );
    // An error for the keys is ignored.
    assert_eq!(bench.receive(r#"{"id": 4, "error": {"class": "GenericError", "desc": "no keyboard"}}"#), []);
}

/// Otherwise, the cluster would choose disks that are only partly copied.
#[test]
fn receiver_that_is_ended_by_a_signal_has_not_received_the_guest() {
    let command = QmpCommand { execute: "migrate-incoming".into(), arguments: "{}".into() };
    let mut bench = Bench::receiving(&[command]);
    assert_eq!(bench.receive(r#"{"event": "SHUTDOWN", "data": {"reason": "host-signal"}}"#), []);
}
