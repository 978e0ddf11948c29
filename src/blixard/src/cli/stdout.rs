//! Standard output. A result that cannot be written does not interrupt its command, but fails it at its end.

use std::io::{self, Write as _};
use std::sync::OnceLock;

use super::error::CliError;

static FIRST_ERROR: OnceLock<CliError> = OnceLock::new();

/// Prints a result, and returns whether it was written. A closed pipe is no error.
pub(super) fn print(data: &[u8]) -> bool {
    let Err(error) = write(data) else { return true };
    if error.kind() != io::ErrorKind::BrokenPipe {
        FIRST_ERROR.get_or_init(|| failed(&error));
    }
    false
}

/// The first error of [`print`].
pub(super) fn error() -> Option<&'static CliError> {
    FIRST_ERROR.get()
}

pub(super) fn write(data: &[u8]) -> io::Result<()> {
    let mut out = io::stdout().lock();
    out.write_all(data).and_then(|()| out.flush())
}

pub(super) fn failed(error: &io::Error) -> CliError {
    CliError::NotWritten { to: "standard output".into(), reason: error.to_string() }
}
