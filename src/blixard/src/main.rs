//! The `blixard` binary.

mod allocator;

use std::process::ExitCode;

fn main() -> ExitCode {
    allocator::return_memory_soon();
    // Supervisors come first: they must stay small, without the argument parser and tokio.
    if let Some(code) = blixard::supervise::run_if_asked(std::env::args_os()) {
        return code;
    }
    #[cfg(not(madsim))]
    let code = blixard::cli::run();
    #[cfg(madsim)]
    let code = {
        eprintln!("blixard: this binary was built with --cfg madsim, which only works in simulations");
        ExitCode::FAILURE
    };
    code
}
