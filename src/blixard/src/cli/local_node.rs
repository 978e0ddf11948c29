//! The node of `blixard run --local`. It has the defaults and the variables of `blixard node`.

use std::fs::{DirBuilder, File, OpenOptions};
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::client::of_one_cluster;
use super::data_dir;
use super::error::CliError;
use super::output::Output;
use crate::net::local_socket;

const LOG: &str = "node.log";
/// The size from which the next node begins its log anew, in bytes.
const LOG_LEN_MAX: u64 = 1 << 20;
const START_MAX: Duration = Duration::from_secs(60);
/// How long to look for a node after the own one has ended. Another command may have been faster.
const RIVAL_MAX: Duration = Duration::from_secs(2);
const POLL: Duration = Duration::from_millis(10);

/// The addresses of the nodes on this machine. Starts one if there is none.
pub(super) async fn servers(output: Output) -> Result<Vec<String>, CliError> {
    if running().is_empty() {
        start(output).await.map_err(CliError::NoLocalNode)?;
    }
    let servers = running();
    if servers.len() > 1 { of_one_cluster(servers).await } else { Ok(servers) }
}

/// The nodes that accept this user. The socket of a killed one stays.
fn running() -> Vec<String> {
    let mut addresses =
        std::env::var("BLIXARD_BIND").map_or_else(|_| local_socket::addresses(), |bind| vec![bind]);
    addresses
        .retain(|address| local_socket::find(address).is_some_and(|path| UnixStream::connect(path).is_ok()));
    addresses
}

async fn start(output: Output) -> Result<(), String> {
    let given = std::env::var_os("BLIXARD_DATA_DIR").map(PathBuf::from);
    let folder = data_dir::choose(given.as_deref(), None)?;
    let mut node = spawn(&folder).map_err(|error| format!("{}: {error}", folder.display()))?;
    let (log, pid) = (folder.join(LOG), node.id());
    let mut has_ended = || !matches!(node.try_wait(), Ok(None));
    let mut until = Instant::now() + START_MAX;
    while running().is_empty() {
        if has_ended() {
            until = until.min(Instant::now() + RIVAL_MAX);
        }
        if Instant::now() >= until {
            let (last, log) = (last_line(&log).unwrap_or_default(), log.display());
            return Err(format!("{last} (from {log}). Set its options as variables, such as BLIXARD_BIND."));
        }
        sleep(POLL).await;
    }
    if !has_ended() {
        output.progress(&format!("started a node on this machine: process {pid}, log {}", log.display()));
    }
    Ok(())
}

fn spawn(folder: &Path) -> io::Result<Child> {
    DirBuilder::new().recursive(true).mode(0o700).create(folder)?;
    let log = OpenOptions::new().create(true).append(true).mode(0o600).open(folder.join(LOG))?;
    if log.metadata()?.len() > LOG_LEN_MAX {
        log.set_len(0)?;
    }
    let mut node = Command::new(std::env::current_exe()?);
    node.args(["node", "--data-dir"]).arg(folder.canonicalize()?).current_dir("/");
    // In its own process group, it gets neither Ctrl-C nor the terminal's hangup.
    node.process_group(0).stdin(Stdio::null()).stdout(Stdio::null()).stderr(log).spawn()
}

fn last_line(log: &Path) -> io::Result<String> {
    let (mut file, mut end) = (File::open(log)?, Vec::new());
    file.seek(SeekFrom::Start(file.metadata()?.len().saturating_sub(4_096)))?;
    file.read_to_end(&mut end)?;
    Ok(String::from_utf8_lossy(&end).lines().next_back().unwrap_or_default().to_owned())
}
