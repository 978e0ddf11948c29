//! `blixard cluster restore` and `blixard cluster recover`: new clusters from the state of an old one.
//! Both work on the data directory of a node that does not run.

use std::fmt::Display;
use std::io::{self, IsTerminal as _};
use std::path::Path;

use blixard_node::OpenError;
use blixard_node::ids::{ClusterId, NodeId};
use blixard_node::key::Key;
use blixard_node::recovery::{self, read_backup};
use blixard_node::secrets::{PrivateKey, Reader};
use blixard_runtime::Disk as _;

use super::args::{DataPlace, OfflineCommand};
use super::data_dir;
use super::error::{CliError, Exit};
use super::output::Output;
use super::view::SavedState;
use crate::daemon::{AnyDisk, DataDir, Storage, store};
use crate::net::KeyPair;

pub(super) fn run(command: &OfflineCommand, output: Output) -> Exit {
    let result = match command {
        OfflineCommand::Restore { file, recovery_key, id, place } => {
            restore(file, recovery_key.as_deref(), id.map(NodeId), place, output)
        }
        OfflineCommand::Recover { place, dry_run, yes } => recover(place, *dry_run, *yes, output),
    };
    match result {
        Ok(saved) => {
            output.show(&saved);
            Exit::Ok
        }
        Err(error) => {
            output.fail(&error, None);
            error.exit()
        }
    }
}

/// Creates a cluster from the backup in `file`.
fn restore(
    file: &Path,
    recovery_key: Option<&Path>,
    id: Option<NodeId>,
    place: &DataPlace,
    output: Output,
) -> Result<SavedState, CliError> {
    let cannot_read =
        |error: &dyn Display| CliError::Usage(format!("cannot restore {}: {error}", file.display()));
    let content = std::fs::read(file).map_err(|error| cannot_read(&error))?;
    let mut saved = read_backup(&content.into()).map_err(|error| cannot_read(&reason(error)))?;
    let operator = recovery_key.map(read_key).transpose()?;
    let dir = data_dir::choose(place.data_dir.as_deref(), None).map_err(CliError::Usage)?;
    let dir = open(&dir)?;
    if store::exists(dir.path()) {
        return Err(CliError::Usage(format!(
            "{} has the data of a node already: choose an empty --data-dir",
            dir.path().display()
        )));
    }
    let key =
        KeyPair::open_for_owner(dir.path()).map_err(|error| CliError::Usage(error.to_string()))?.public();
    let shown = SavedState::new(&saved, Some(file));
    let first = first_node(&saved, key, id).map_err(CliError::Usage)?;
    if let Some(operator) = operator
        && !saved.open_secrets(&operator, Reader { node: first, key })
    {
        return Err(CliError::Usage(format!(
            "{} does not open the secrets in {}: use the key that was the newest one at that time",
            recovery_key.unwrap_or(Path::new("")).display(),
            file.display()
        )));
    }
    if !saved.can_open_secrets(first) {
        output.progress(
            "Without --recovery-key, VMs with secrets cannot start until \"blixard vm update\" gives them new ones.",
        );
    }
    begin_cluster(saved, first, &dir, output)?;
    Ok(shown)
}

/// The ID of the first node of the new cluster. A host of the backup keeps its own.
fn first_node(saved: &recovery::SavedState, key: Key, wanted: Option<NodeId>) -> Result<NodeId, String> {
    let (own, next) = (saved.node_with(key), saved.state.next_id());
    match wanted.unwrap_or(own) {
        id if id == own => Ok(id),
        _ if own != next => Err(format!("the data directory has the key of node {}: remove --id", own.0)),
        id if id < next => {
            Err(format!("node ID {} may have been used: choose an --id from {} on", id.0, next.0))
        }
        id => Ok(id),
    }
}

/// Creates a cluster from the state of a voter.
fn recover(place: &DataPlace, dry_run: bool, yes: bool, output: Output) -> Result<SavedState, CliError> {
    let dir = data_dir::choose(place.data_dir.as_deref(), None).map_err(CliError::Usage)?;
    if !store::exists(&dir) {
        return Err(CliError::Usage(format!("{} has no data of a node: check --data-dir", dir.display())));
    }
    let dir = open(&dir)?;
    let disk = AnyDisk::open(Storage::Redb, dir.path());
    let stored = disk.and_then(|mut disk| disk.load());
    let stored = stored.map_err(|error| refused(error.code(), &error))?;
    let saved = recovery::SavedState::on_disk(&stored).map_err(|error| refused(error.code(), &error))?;
    let (Some(identity), Some(saved)) = (stored.identity, saved) else {
        return Err(CliError::Usage(format!(
            "the node in {} has no copy of the cluster's state: use a host that was a voter",
            dir.path().display()
        )));
    };
    let shown = SavedState::new(&saved, None);
    if dry_run {
        return Ok(shown);
    }
    output.progress(&format!(
        "This creates a new cluster from the state that node {} has: revision {}, term {}. Changes that only \
         other voters have are lost. If another voter has a higher term, or the same term and a higher \
         revision, recover there instead. This node cannot return to its old cluster.",
        identity.node.0, shown.revision, shown.term
    ));
    if !yes {
        confirm(output)?;
    }
    begin_cluster(saved, identity.node, &dir, output)?;
    Ok(shown)
}

fn read_key(path: &Path) -> Result<PrivateKey, CliError> {
    let key = match std::fs::metadata(path) {
        Ok(_) => KeyPair::in_file(path),
        Err(error) => Err(std::io::Error::new(error.kind(), format!("{}: {error}", path.display()))),
    };
    key.map(|key| key.private_key()).map_err(|error| CliError::Usage(error.to_string()))
}

fn open(dir: &Path) -> Result<DataDir, CliError> {
    DataDir::open(dir).map_err(|error| refused(error.code(), &error))
}

fn refused(code: &str, error: &impl Display) -> CliError {
    CliError::Refused { code: code.into(), message: error.to_string() }
}

/// The reason of an error, without the advice for a damaged store.
fn reason(error: OpenError) -> String {
    match error {
        OpenError::Corrupt { reason } => reason,
        error => error.to_string(),
    }
}

pub(super) fn confirm(output: Output) -> Result<(), CliError> {
    if !io::stdin().is_terminal() {
        return Err(CliError::Usage("there is no terminal to ask for confirmation: add --yes".into()));
    }
    output.progress("Type \"yes\" to continue:");
    let mut answer = String::new();
    match io::stdin().read_line(&mut answer) {
        Ok(_) if answer.trim() == "yes" => Ok(()),
        _ => Err(CliError::Usage("nothing was changed".into())),
    }
}

/// Writes the store of the first node of a new cluster.
fn begin_cluster(
    saved: recovery::SavedState,
    first: NodeId,
    dir: &DataDir,
    output: Output,
) -> Result<(), CliError> {
    let random = || {
        super::random_u64().map_err(|error| CliError::Usage(format!("cannot get a random number: {error}")))
    };
    let (cluster, revision) = (ClusterId(random()?.max(1)), saved.state.revision.0);
    let others: Vec<_> =
        saved.state.hosts.keys().filter(|node| **node != first).map(|node| node.0.to_string()).collect();
    let stored = saved.into_new_cluster(first, cluster, random()?);
    let stored = stored.map_err(|error| CliError::Usage(reason(error)))?;
    store::replace(dir.path(), stored).map_err(|error| refused(error.code(), &error))?;
    output.progress(&format!(
        "Created cluster {:016x} with node {}. Power off all hosts that joined the old cluster after revision \
         {revision}, or VMs may run twice. Then start \"blixard node\" with --data-dir {}.",
        cluster.0,
        first.0,
        dir.path().display()
    ));
    if !others.is_empty() {
        output.progress(&format!(
            "No VM runs until all other hosts have joined or are marked lost: {}. For each of them, run \"blixard \
             cluster invite ID\" or \"blixard cluster mark-lost ID\". Before that, stop each VM whose volumes have \
             moved since revision {revision}: it would start with the old ones.",
            others.join(", ")
        ));
    }
    Ok(())
}
