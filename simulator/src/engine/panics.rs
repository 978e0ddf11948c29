//! Panics of node code. They are the outcome of a run, so they are caught and reported, not
//! printed.

use std::cell::RefCell;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Once;

use crate::scenario::Scenario;

/// A panic that was caught.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Caught {
    /// The message.
    pub(crate) message: String,
    /// File and line.
    pub(crate) place: String,
}

thread_local! {
    /// The newest panic, while this thread catches panics.
    static CATCHING: RefCell<Option<Option<Caught>>> = const { RefCell::new(None) };
    /// The scenario and the seed that this thread has begun last.
    static RUN: RefCell<Option<(Scenario, u64)>> = const { RefCell::new(None) };
}

static HOOK: Once = Once::new();

/// Notes the run that begins on this thread, in case it aborts the process.
pub(crate) fn note_run(scenario: &Scenario, seed: u64) {
    RUN.set(Some((scenario.clone(), seed)));
}

/// The text with which a user can repeat a run that aborts the process.
fn last_words(Caught { message, place }: &Caught) -> String {
    let run = RUN.with_borrow(|run| {
        let (scenario, seed) = run.as_ref()?;
        Some(format!("\nRepeat it with --seed {seed} and this scenario:\n\n{}", scenario.to_toml()))
    });
    format!("A run aborts the process after a panic at {place}: {message}{}", run.unwrap_or_default())
}

/// Runs `work`. A panic in it becomes the error, and is not printed.
pub(crate) fn caught<T>(work: impl FnOnce() -> T) -> Result<T, Caught> {
    HOOK.call_once(|| {
        let before = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| {
            let message = info.payload_as_str().unwrap_or("(no message)").to_owned();
            let place = info.location().map_or_else(String::new, |at| format!("{}:{}", at.file(), at.line()));
            let is_in_cleanup = message.starts_with("panic in a destructor");
            let taken = CATCHING.with(|catching| match catching.borrow_mut().as_mut() {
                Some(slot) => {
                    // A panic in a destructor, while another one unwinds, aborts the process.
                    if let Some(first) = slot.replace(Caught { message, place }).filter(|_| is_in_cleanup) {
                        eprintln!("{}", last_words(&first));
                    }
                    !is_in_cleanup
                }
                None => false,
            });
            if !taken {
                before(info);
            }
        }));
    });
    // A call within another one must not end the outer one.
    let outer = CATCHING.replace(Some(None));
    let result = catch_unwind(AssertUnwindSafe(work));
    let panic = CATCHING.replace(outer).flatten();
    result.map_err(|thrown| {
        if super::run_timeout::is_cancellation(&*thrown) {
            resume_unwind(thrown);
        }
        panic.unwrap_or(Caught { message: String::new(), place: String::new() })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn panic_is_returned_with_its_place() {
        let panic = caught(|| -> () { panic!("index {} is gone", 7) }).unwrap_err();
        assert_eq!(panic.message, "index 7 is gone");
        assert!(panic.place.contains("panics.rs:"));
        assert_eq!(caught(|| 3), Ok(3));
    }

    #[test]
    fn run_that_aborts_names_its_scenario() {
        struct Bomb;
        impl Drop for Bomb {
            fn drop(&mut self) {
                panic!("second");
            }
        }
        const NAME: &str = "engine::panics::tests::run_that_aborts_names_its_scenario";
        if std::env::var_os("ABORT").is_some() {
            note_run(&Scenario { name: "fragile".into(), ..Scenario::default() }, 7);
            let _ = caught(|| -> () {
                let _bomb = Bomb;
                panic!("first")
            });
        }
        let mut test = std::process::Command::new(std::env::current_exe().unwrap());
        let output = test.args(["--exact", NAME, "--nocapture"]).env("ABORT", "1").output().unwrap();
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(said.contains("--seed 7") && said.contains("fragile"), "{said}");
    }

    #[test]
    fn inner_call_leaves_the_outer_one_in_place() {
        let outer = caught(|| -> () {
            assert_eq!(caught(|| -> () { panic!("inner") }).unwrap_err().message, "inner");
            panic!("outer")
        });
        assert_eq!(outer.unwrap_err().message, "outer");
    }
}
