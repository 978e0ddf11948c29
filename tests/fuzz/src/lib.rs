//! Fuzz targets: functions that take any bytes, and panic if Blixard does something wrong with them.
//!
//! | module | bytes |
//! |---|---|
//! | [`wire`] | messages of members, commands, records of a disk |
//! | [`state`] | commands that change a state, and states from a backup |
//! | [`api`] | requests and answers of the gRPC interface |
//! | [`text`] | invites, logins, names, VM files |
//! | [`tls`] | the start of a connection |
//! | [`guest`] | frames in the private network |
//! | [`member`] | messages for a running node |
//!
//! `cargo xtask fuzz` looks for new bytes. The tests replay those that it has found before.

mod api;
mod guest;
mod member;
mod state;
mod text;
mod tls;
mod wire;

use peak_alloc::PeakAlloc;

#[global_allocator]
static MEMORY: PeakAlloc = PeakAlloc;

/// A function that takes any bytes.
pub type Target = fn(&[u8]);

/// All targets, by name.
pub const TARGETS: [(&str, Target); 10] = [
    ("api", api::requests_and_answers),
    ("backup", state::backup),
    ("commands", state::commands),
    ("frame", guest::frame),
    ("member", member::messages),
    ("message", wire::message),
    ("record", wire::record),
    ("text", text::texts),
    ("tls", tls::handshake),
    ("vm-file", text::vm_file),
];

/// The largest memory for each byte of an encoded value.
const BYTES_PER_BYTE: usize = 100;

/// Calls `decode`, and checks that it needs little memory for an input of `len` bytes.
fn with_little_memory<T>(len: usize, decode: impl FnOnce() -> T) -> T {
    MEMORY.reset_peak_usage();
    let before = MEMORY.current_usage();
    let decoded = decode();
    let used = MEMORY.peak_usage() - before;
    assert!(used <= 4_096 + BYTES_PER_BYTE * len, "{used} bytes of memory for an input of {len} bytes");
    decoded
}
