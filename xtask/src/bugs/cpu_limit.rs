//! A limit on the CPU time of a program.
//!
//! A limit on the wall clock would give a search fewer runs on a busy machine.

use std::io;
use std::process::{Command, Output, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

/// The unit of the times in `/proc`, in milliseconds.
const TICK_MS: u64 = 10;

/// Runs a program, and asks it to end after `limit_ms` of CPU time. Returns its output and that time.
pub(super) fn output(command: &mut Command, limit_ms: u64) -> io::Result<(Output, u64)> {
    let child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    let (pid, began) = (Pid::from_child(&child), Instant::now());
    let has_proc = used_ms(pid).is_some();
    let waiter = std::thread::spawn(|| child.wait_with_output());
    let mut used = 0;
    while !waiter.is_finished() {
        used = if has_proc { used_ms(pid).unwrap_or(used) } else { began.elapsed().as_millis() as u64 };
        if used >= limit_ms {
            // The program may have ended by itself.
            let _ = kill_process(pid, Signal::TERM);
            break;
        }
        std::thread::sleep(Duration::from_millis(TICK_MS));
    }
    let output = waiter.join().map_err(|_| io::Error::other("cannot wait for the program"))??;
    Ok((output, used))
}

/// User and system time of all threads of a process.
fn used_ms(pid: Pid) -> Option<u64> {
    let stat = std::fs::read_to_string(format!("/proc/{}/stat", pid.as_raw_nonzero())).ok()?;
    let fields = stat.rsplit_once(") ")?.1.split(' ');
    fields.skip(11).take(2).map(|ticks| Some(ticks.parse::<u64>().ok()? * TICK_MS)).sum()
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn only_time_on_the_cpu_counts() {
        let run = |script| output(Command::new("sh").args(["-c", script]), 100).unwrap();
        assert!(run("sleep 0.3").0.status.success());
        let (busy, used) = run("while :; do :; done");
        assert!(!busy.status.success() && used >= 100);
    }
}
