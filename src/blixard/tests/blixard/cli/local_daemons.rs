//! Commands that begin before the daemon of their machine. Each has a folder of its own for sockets.

use std::io::{BufRead as _, BufReader};
use std::os::unix::fs::PermissionsExt as _;
use std::process::{Command, Stdio};

use blixard_proto::v1::cluster_service_server::ClusterServiceServer;
use blixard_proto::v1::vm_service_server::VmServiceServer;
use tokio::net::UnixListener;
use tokio_stream::wrappers::UnixListenerStream;

use super::TestCli;

/// Runs a command for which the working directory is `/run/blixard`.
const SCRIPT: &str =
    r#"mount -t tmpfs none /run && mkdir /run/blixard && mount --bind . /run/blixard && exec "$@""#;

/// Runs `vm list` beside the socket of a killed daemon, and starts another daemon after the first attempts have
/// failed. Returns the exit code, or `None` if the test cannot run here.
fn list_before_the_daemon_starts(options: &[&str]) -> Option<i32> {
    let cli = TestCli::new();
    let folder = cli.folder.path();
    std::fs::set_permissions(folder, std::fs::Permissions::from_mode(0o700)).unwrap();
    let isolated = |program| {
        let mut command = Command::new("unshare");
        command.args(["--map-root-user", "--mount", "sh", "-c", SCRIPT, "sh", program]).current_dir(folder);
        command.env_clear().envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
        command
    };
    if !isolated("true").output().is_ok_and(|output| output.status.success()) {
        eprintln!("skipped: needs unshare and user namespaces");
        return None;
    }
    let _runtime = cli.runtime.enter();
    drop(UnixListener::bind(folder.join("127.0.0.1:1.sock")).unwrap());
    let mut command = isolated(env!("CARGO_BIN_EXE_blixard"));
    command.args(["vm", "list"]).args(options).stdout(Stdio::null()).stderr(Stdio::piped());
    let mut list = command.spawn().unwrap();
    let mut progress = BufReader::new(list.stderr.take().unwrap()).lines();
    let line = progress.next().unwrap().unwrap();
    assert!(line.starts_with("127.0.0.1:1: ") && line.ends_with("still trying"), "{line}");

    let socket = UnixListener::bind(folder.join("127.0.0.1:2.sock")).unwrap();
    let daemon = tonic::transport::Server::builder()
        .add_service(VmServiceServer::new(cli.cluster.clone()))
        .add_service(ClusterServiceServer::new(cli.cluster.clone()));
    cli.runtime.spawn(daemon.serve_with_incoming(UnixListenerStream::new(socket)));
    Some(list.wait().unwrap().code().unwrap())
}

#[test]
fn command_finds_a_daemon_that_starts_after_it() {
    let Some(exit) = list_before_the_daemon_starts(&[]) else { return };
    assert_eq!(exit, 0);
}

#[test]
fn named_server_is_not_replaced_by_a_new_daemon() {
    let Some(exit) = list_before_the_daemon_starts(&["--server", "127.0.0.1:1"]) else { return };
    assert_eq!(exit, 6, "no member answers");
}
