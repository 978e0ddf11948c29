//! Reads an incident from exports, and from the folders of hosts.
#![expect(clippy::disallowed_methods, reason = "the user asked for these files")]

use std::cmp::Reverse;
use std::fs;
use std::path::{Path, PathBuf};

use blixard_node::ids::ClusterId;
use blixard_runtime::record::{Incident, ReadError};

/// Reads exports, data directories, and the folders with their records.
///
/// # Errors
/// When a file cannot be read or is no record, when the records are of several clusters, or when there is none.
pub fn read(paths: &[PathBuf]) -> Result<Incident, String> {
    let mut incident = Incident::default();
    for path in paths {
        match [path.join("record"), path.clone()].into_iter().find(|path| path.is_dir()) {
            Some(folder) => add_folder(&mut incident, &folder)?,
            None => add_file(&mut incident, path)?,
        }
    }
    if paths.len() > 1 {
        join_overlaps(&mut incident);
    }
    if incident.segments.is_empty() {
        let reasons: String = incident.missing.iter().map(|sentence| format!("; {sentence}")).collect();
        return Err(format!("there is no record to replay{reasons}"));
    }
    Ok(incident)
}

fn add_file(incident: &mut Incident, path: &Path) -> Result<(), String> {
    let name = path.display().to_string();
    let file = fs::read(path).map_err(|error| format!("cannot read {name}: {error}"))?;
    incident.add(&name, &file.into()).map_err(|error| error.to_string())
}

/// Leaves out the files that are of no use. A power loss may leave an empty one, and a restore those of the
/// earlier cluster.
fn add_folder(incident: &mut Incident, folder: &Path) -> Result<(), String> {
    let name = folder.display().to_string();
    let entries = fs::read_dir(folder).map_err(|error| format!("cannot read {name}: {error}"))?;
    let mut files: Vec<_> = entries.flatten().map(|entry| entry.path()).collect();
    // First the snapshots, then the turns in their order.
    files.sort();
    let (found, expected) = (files.iter().rev().find_map(|file| cluster_of(file)), incident.cluster);
    if let Some(found) = found {
        if ![ClusterId(0), found].contains(&expected) {
            return Err(ReadError::OtherCluster { name, found, expected }.to_string());
        }
        incident.cluster = found;
    }
    for file in files {
        if let Err(reason) = add_file(incident, &file) {
            incident.missing.push(format!("a file was left out: {reason}"));
        }
    }
    Ok(())
}

fn cluster_of(file: &Path) -> Option<ClusterId> {
    let mut alone = Incident::default();
    add_file(&mut alone, file).ok().map(|()| alone.cluster).filter(|cluster| cluster.0 != 0)
}

/// The folder of a host may repeat the records of an export, or have those that it lacks.
fn join_overlaps(Incident { segments, missing, .. }: &mut Incident) {
    segments.sort_by_key(|segment| {
        let origin = segment.checkpoint.origin;
        (origin.identity.node, origin.at.wall, origin.turn, Reverse(segment.turns.len()))
    });
    segments.dedup_by_key(|segment| segment.checkpoint.origin);
    for segment in segments {
        let host = segment.checkpoint.origin.identity.node.0;
        missing.retain(|sentence| !sentence.starts_with(&format!("the record of host {host} is missing")));
    }
}
