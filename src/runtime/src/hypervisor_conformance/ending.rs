//! Ends of runs: by request, at the deadline, and by the guest itself.

use std::cmp::Ordering;

use blixard_node::hypervisor::{Done, Exit, HypervisorRequest, RunState, RunView};
use blixard_node::time::Duration;

use super::trial::{NEXT, OTHER, RUN, Trial};
use super::{Bench, Case, Guest, LATE, LONG, QUIET, TIMEOUT};

pub(super) fn cases<B: Bench>() -> Vec<Case<B>> {
    vec![
        ("guest that ignores a stop is killed after the grace", ignored_stop),
        ("kill takes effect at once", killed),
        ("VM that does not run counts as stopped", stop_without_run),
        ("stop of another epoch does not affect the VM", stop_of_another_epoch),
        ("VM does not execute after its deadline", deadline),
        ("extension moves a deadline forwards only", extension),
        ("frozen VM continues when its deadline is extended", continuation),
        ("run without an extension keeps its deadline", no_extension),
        ("exit of a guest is reported", reported_exit),
    ]
}

fn ignored_stop<B: Bench>(t: &mut Trial<B>) {
    if !t.run_guest(Guest::Deaf) {
        return;
    }
    // The guest may need a moment before it ignores signals.
    t.pass(QUIET);
    let grace = Duration::from_millis(1_500);
    let asked = t.bench.now();
    let op = t.submit(HypervisorRequest::Stop { run: RUN, grace });
    t.pass(QUIET);
    t.expect_alive(RUN, true);
    t.expect_state(RUN, RunState::Stopping);
    let stopped = t.wait(op);
    t.expect(&stopped, &Ok(Done::Stopped));
    t.expect_alive(RUN, false);
    let took = t.bench.now().since(asked);
    assert!(took >= grace && took <= grace + LATE, "{}: took {took}", t.name);
    t.expect_no_exit();
}

fn killed<B: Bench>(t: &mut Trial<B>) {
    if !t.run_guest(Guest::Deaf) {
        t.run(RUN, LONG);
    }
    t.kill_at_once(RUN);
    t.expect_no_exit();
}

fn stop_without_run<B: Bench>(t: &mut Trial<B>) {
    t.stop(RUN, TIMEOUT);
    t.kill(RUN);
    t.run(RUN, LONG);
    t.kill(RUN);
    t.kill(RUN);
}

fn stop_of_another_epoch<B: Bench>(t: &mut Trial<B>) {
    t.run(NEXT, LONG);
    t.kill(RUN);
    t.stop(RUN, QUIET);
    t.expect_no_exit();
    t.expect_alive(NEXT, true);
    t.expect_running(NEXT);
}

fn deadline<B: Bench>(t: &mut Trial<B>) {
    let lease = Duration::from_secs(2);
    let deadline = t.bench.now() + lease;
    t.run(RUN, lease);
    if t.expect_halt_at(RUN, deadline) {
        // Output from before the deadline may still arrive.
        t.pass(QUIET);
        t.expect_work(Ordering::Equal);
        t.expect_state(RUN, RunState::Frozen);
        t.kill_at_once(RUN);
    }
    t.expect_nothing_listed();
    t.run(NEXT, LONG);
}

fn continuation<B: Bench>(t: &mut Trial<B>) {
    let lease = Duration::from_secs(2);
    let deadline = t.bench.now() + lease;
    t.run(RUN, lease);
    if !t.expect_halt_at(RUN, deadline) {
        return;
    }
    // Its time is over, too.
    t.extend(&[RUN], deadline + QUIET);
    t.pass(LATE);
    t.expect_state(RUN, RunState::Frozen);
    let second = t.bench.now() + lease;
    t.extend(&[RUN], second);
    t.list_until(&[RunView { run: RUN, state: RunState::Running }]);
    t.expect_work(Ordering::Greater);
    assert!(t.expect_halt_at(RUN, second), "{}: could not be frozen again", t.name);
    t.extend(&[RUN], t.bench.now() + LONG);
    t.list_until(&[RunView { run: RUN, state: RunState::Running }]);
    t.stop_gracefully(RUN);
}

fn extension<B: Bench>(t: &mut Trial<B>) {
    let first = t.bench.now() + Duration::from_secs(2);
    t.run(RUN, Duration::from_secs(2));
    let second = first + Duration::from_secs(1);
    t.extend(&[OTHER, RUN], second);
    t.extend(&[RUN], first);
    t.extend(&[NEXT], second + LONG);
    t.pass_until(first + Duration::from_millis(400));
    t.expect_alive(RUN, true);
    t.expect_halt_at(RUN, second);
}

fn no_extension<B: Bench>(t: &mut Trial<B>) {
    let deadline = t.bench.now() + Duration::from_secs(3);
    for run in [RUN, OTHER] {
        t.run(run, deadline.since(t.bench.now()));
    }
    t.extend(&[OTHER], deadline + LONG);
    if t.expect_halt_at(RUN, deadline) {
        t.kill(RUN);
    }
    t.expect_alive(OTHER, true);
    t.expect_running(OTHER);
}

fn reported_exit<B: Bench>(t: &mut Trial<B>) {
    for (guest, exit) in [(Guest::PowersOff, Exit::PoweredOff), (Guest::Crashes, Exit::Crashed)] {
        if !t.run_guest(guest) {
            continue;
        }
        let reported = t.expect_exit(RUN, exit);
        let words = t.bench.words(guest);
        assert!(reported.reason.contains(words), "{}: {guest:?}: {:?}", t.name, reported.reason);
        t.expect_nothing_listed();
        t.expect_no_exit();
    }
}
