//! Non-blocking Unix sockets at paths of any length.

use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use rustix::fs::Mode;
use rustix::net::{AddressFamily, SocketAddrUnix, SocketFlags, SocketType, socket_with};
use rustix::process::umask;

/// Limit of connections that wait to be accepted.
pub(crate) const BACKLOG: u16 = 8;

pub(crate) fn connect(path: &Path, kind: SocketType) -> io::Result<OwnedFd> {
    with_address(path, |address| {
        let socket = new_socket(kind)?;
        rustix::net::connect(&socket, address)?;
        Ok(socket)
    })
}

/// Creates a socket at `path` that only this user can connect to.
pub(crate) fn listen(path: &Path, kind: SocketType) -> io::Result<OwnedFd> {
    with_address(path, |address| {
        let socket = new_socket(kind)?;
        let old_mask = umask(Mode::from_raw_mode(0o177));
        let bound = rustix::net::bind(&socket, address);
        umask(old_mask);
        bound?;
        rustix::net::listen(&socket, BACKLOG.into())?;
        Ok(socket)
    })
}

fn new_socket(kind: SocketType) -> io::Result<OwnedFd> {
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    Ok(socket_with(AddressFamily::UNIX, kind, flags, None)?)
}

/// The address leads through a file descriptor of the folder, because a socket's path has 108 bytes
/// at most.
fn with_address<T>(path: &Path, use_address: impl FnOnce(&SocketAddrUnix) -> io::Result<T>) -> io::Result<T> {
    let folder = File::open(path.with_file_name("."))?;
    let mut address = format!("/proc/self/fd/{}/", folder.as_raw_fd()).into_bytes();
    address.extend(path.file_name().unwrap_or_default().as_bytes());
    use_address(&SocketAddrUnix::new(address)?)
}
