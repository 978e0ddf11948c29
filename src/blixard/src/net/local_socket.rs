//! Unix sockets for clients on the same machine.
//!
//! The kernel says which user has connected, so a local client needs no credentials. A guest cannot
//! reach a Unix socket of its host.
//!
//! A daemon's socket has the name of the address that the daemon listens on. A client that is given
//! such an address finds the socket without asking anybody.

use std::fs::{self, DirBuilder, Permissions};
use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs as _, UdpSocket};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, PermissionsExt as _, chown};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::time::Duration;

use blixard_node::access::UserRole;
use rustix::process::geteuid;

use crate::operators::operators;

const SUFFIX: &str = ".sock";

/// The folder of root's daemons, and of a service to which systemd has given it.
const SYSTEM_FOLDER: &str = "/run/blixard";

/// The socket of a daemon. The file is removed when this is dropped.
#[derive(Debug)]
pub struct LocalSocket {
    listener: UnixListener,
    file: SocketFile,
}

/// Removes the file of a socket when dropped.
#[derive(Debug)]
pub(super) struct SocketFile(PathBuf);

impl Drop for SocketFile {
    fn drop(&mut self) {
        // After a crash it remains, and the next daemon at this address replaces it.
        let _ = fs::remove_file(&self.0);
    }
}

impl LocalSocket {
    /// Opens the socket of a daemon that has bound `address`. The file of an earlier daemon at this
    /// address is replaced.
    ///
    /// # Errors
    /// When the folder or the socket cannot be created, or when the folder belongs to another user.
    pub fn bind(address: SocketAddr) -> io::Result<Self> {
        let path = path(address);
        let folder = open_own_folder()?;
        match fs::remove_file(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        remove_abandoned(&folder);
        let listener = UnixListener::bind(&path)?;
        let file = SocketFile(path);
        // Nobody else can connect before the group is set.
        fs::set_permissions(&file.0, Permissions::from_mode(0o600))?;
        if folder == Path::new(SYSTEM_FOLDER)
            && let Some(group) = operators()
            && chown(&file.0, None, Some(group)).is_ok()
        {
            fs::set_permissions(&file.0, Permissions::from_mode(0o660))?;
        }
        listener.set_nonblocking(true)?;
        Ok(Self { listener, file })
    }

    /// The path of the socket.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.file.0
    }

    /// Waits for a connection. Returns the user and their role too.
    ///
    /// Root and the daemon's own user control the daemon anyway. Of all others, the kernel lets only the
    /// group of the socket connect.
    pub(super) async fn accept(
        listener: &tokio::net::UnixListener,
    ) -> io::Result<(tokio::net::UnixStream, u32, UserRole)> {
        let (connection, _) = listener.accept().await?;
        let uid = connection.peer_cred()?.uid();
        let controls = [0, geteuid().as_raw()].contains(&uid);
        Ok((connection, uid, if controls { UserRole::Admin } else { UserRole::Operator }))
    }

    /// The listener, and the file, which must exist as long as the listener is used.
    pub(super) fn into_parts(self) -> io::Result<(tokio::net::UnixListener, SocketFile)> {
        Ok((tokio::net::UnixListener::from_std(self.listener)?, self.file))
    }
}

/// Removes the sockets of daemons that were killed. New ones stay, because their daemon may not
/// listen yet.
fn remove_abandoned(folder: &Path) {
    let is_old = |path: &Path| {
        let created = fs::metadata(path).and_then(|found| found.modified()).ok();
        created.and_then(|created| created.elapsed().ok()).is_some_and(|age| age > Duration::from_secs(60))
    };
    for socket in sockets_in(folder).filter(|path| is_old(path)) {
        let refused = io::ErrorKind::ConnectionRefused;
        if UnixStream::connect(&socket).is_err_and(|error| error.kind() == refused) {
            let _ = fs::remove_file(socket);
        }
    }
}

fn sockets_in(folder: &Path) -> impl Iterator<Item = PathBuf> {
    let files = fs::read_dir(folder).into_iter().flatten();
    let paths = files.filter_map(|file| Some(file.ok()?.path()));
    paths.filter(|path| path.to_str().is_some_and(|path| path.ends_with(SUFFIX)))
}

/// The socket of a daemon of this user that listens on `address`.
#[must_use]
pub fn path(address: SocketAddr) -> PathBuf {
    own_folder().join(file_name(address))
}

/// The socket of the daemon at `server`, a `HOST:PORT`, if that daemon runs on this machine.
#[must_use]
pub fn find(server: &str) -> Option<PathBuf> {
    let all = all();
    if all.is_empty() {
        return None;
    }
    let addresses: Vec<SocketAddr> = match server.parse() {
        Ok(address) => vec![address],
        // Other names may need a name server, which can take seconds.
        Err(_) if server.starts_with("localhost:") => server.to_socket_addrs().ok()?.collect(),
        Err(_) => return None,
    };
    let named = |address| all.iter().find(|path| path.file_name() == Some(file_name(address).as_ref()));
    let exact = addresses.iter().find_map(|address| named(*address));
    // A daemon that listens on all addresses of this machine.
    let any = || {
        let own = addresses.iter().filter(|address| is_of_this_machine(address.ip()));
        own.flat_map(|address| ["0.0.0.0", "::"].map(|ip| (ip, address.port())))
            .find_map(|(ip, port)| named(SocketAddr::new(ip.parse().ok()?, port)))
    };
    exact.or_else(any).cloned()
}

/// The addresses of all daemons that this user can find on this machine.
#[must_use]
pub fn addresses() -> Vec<String> {
    let address = |path: &PathBuf| Some(path.file_name()?.to_str()?.strip_suffix(SUFFIX)?.to_owned());
    all().iter().filter_map(address).collect()
}

/// The sockets of all daemons that this user can find, in the order of their names.
#[must_use]
pub fn all() -> Vec<PathBuf> {
    let mut folders = vec![PathBuf::from(SYSTEM_FOLDER), own_folder()];
    folders.dedup();
    folders.retain(|folder| is_safe(folder));
    let mut sockets: Vec<PathBuf> = folders.iter().flat_map(|folder| sockets_in(folder)).collect();
    sockets.sort();
    sockets
}

fn file_name(address: SocketAddr) -> String {
    format!("{address}{SUFFIX}")
}

/// Creates [`own_folder`] if necessary.
///
/// # Errors
/// When the folder cannot be created, or belongs to another user.
pub fn open_own_folder() -> io::Result<PathBuf> {
    let folder = own_folder();
    // Everybody may see which daemons of the system run, but not connect to them.
    let mode = if folder == Path::new(SYSTEM_FOLDER) { 0o755 } else { 0o700 };
    DirBuilder::new().recursive(true).mode(mode).create(&folder)?;
    if !is_safe(&folder) {
        let reason = format!("{} belongs to another user, or others can write to it", folder.display());
        return Err(io::Error::new(io::ErrorKind::PermissionDenied, reason));
    }
    Ok(folder)
}

/// The folder for the sockets of this user's daemons. It does not depend on the environment, so that
/// a daemon and a client always agree.
fn own_folder() -> PathBuf {
    let user = geteuid();
    if user.is_root() || owner(SYSTEM_FOLDER.as_ref()) == Some(user.as_raw()) {
        return SYSTEM_FOLDER.into();
    }
    let runtime = PathBuf::from(format!("/run/user/{}", user.as_raw()));
    if is_safe(&runtime) { runtime.join("blixard") } else { format!("/tmp/blixard-{}", user.as_raw()).into() }
}

fn owner(folder: &Path) -> Option<u32> {
    fs::symlink_metadata(folder).ok().filter(fs::Metadata::is_dir).map(|found| found.uid())
}

/// Whether nobody but root, this user and the user of the system's daemon can put files into a
/// folder.
fn is_safe(folder: &Path) -> bool {
    // Only root can create the system's folder, and give it to the daemon's user.
    let is_trusted = |owner| folder == Path::new(SYSTEM_FOLDER) || [0, geteuid().as_raw()].contains(&owner);
    let is_private = || fs::metadata(folder).is_ok_and(|found| found.mode() & 0o022 == 0);
    owner(folder).is_some_and(is_trusted) && is_private()
}

fn is_of_this_machine(ip: IpAddr) -> bool {
    ip.is_loopback() || UdpSocket::bind((ip, 0)).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn unused_address() -> SocketAddr {
        std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap()
    }

    #[test]
    fn socket_is_found_by_the_address_of_its_daemon_until_that_ends() {
        let address = unused_address();
        let server = address.to_string();
        assert_eq!(find(&server), None);
        let socket = LocalSocket::bind(address).unwrap();
        let path = socket.path().to_owned();
        assert_eq!(find(&server), Some(path.clone()));
        assert_eq!(find(&format!("localhost:{}", address.port())), Some(path.clone()));
        assert_eq!(find(&format!("127.0.0.9:{}", address.port())), None, "another address");
        assert!(addresses().contains(&server));
        assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, 0o600);
        drop(socket);
        assert_eq!(find(&server), None);
    }

    #[test]
    fn daemon_that_listens_everywhere_is_found_by_every_address_of_the_machine() {
        let port = unused_address().port();
        let socket = LocalSocket::bind(SocketAddr::new("0.0.0.0".parse().unwrap(), port)).unwrap();
        assert_eq!(find(&format!("127.0.0.1:{port}")).as_deref(), Some(socket.path()));
        assert_eq!(find(&format!("192.0.2.1:{port}")), None, "an address of another machine");
    }

    #[test]
    fn socket_that_remains_from_a_crash_is_replaced() {
        let address = unused_address();
        let crashed = LocalSocket::bind(address).unwrap();
        std::mem::forget(crashed);
        LocalSocket::bind(address).unwrap();
    }

    #[test]
    fn folder_that_others_can_write_to_is_not_used() {
        let folder = tempfile::tempdir().unwrap();
        assert!(is_safe(folder.path()));
        fs::set_permissions(folder.path(), Permissions::from_mode(0o777)).unwrap();
        assert!(!is_safe(folder.path()));
        let link = folder.path().join("link");
        std::os::unix::fs::symlink("/run", &link).unwrap();
        assert!(!is_safe(&link));
    }
}
