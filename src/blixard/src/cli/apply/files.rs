//! The VMs of files and folders.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::{fs, io};

use blixard_node::spec::VmName;

use crate::cli::error::CliError;
use crate::cli::source;
use crate::cli::vm_file::VmFile;

/// Each VM with the path of its file.
pub(super) type Files = BTreeMap<VmName, (PathBuf, VmFile)>;

/// Reads everything or fails, because `--prune` deletes a VM that is missing.
pub(super) fn read<'a>(paths: impl Iterator<Item = &'a PathBuf>) -> Result<Files, CliError> {
    let mut vms = Files::new();
    for path in paths {
        let before = vms.len();
        for file in files_at(path, &mut BTreeSet::new())? {
            add(&file, &mut vms)?;
        }
        if vms.len() == before {
            let path = path.display();
            return Err(CliError::Usage(format!(
                "{path} has no VMs: name a VM file, or a folder with .toml files"
            )));
        }
    }
    Ok(vms)
}

fn add(file: &Path, vms: &mut Files) -> Result<(), CliError> {
    let (shown, stem) = (file.display(), file.file_stem().unwrap_or_default().to_string_lossy());
    for vm in source::read_vms(file)? {
        let name = VmName::new(vm.name.as_deref().unwrap_or(&stem))
            .map_err(|error| CliError::Usage(format!("{shown}: set the key `name`: {error}")))?;
        if let Some((other, _)) = vms.insert(name.clone(), (file.to_owned(), vm)) {
            let other = other.display();
            return Err(CliError::Usage(format!(
                "VM \"{name}\" is in {other}, and again in {shown}: remove one"
            )));
        }
    }
    Ok(())
}

/// The file itself, or all VM files below a folder. Links may lead to a folder that was `seen` already.
fn files_at(path: &Path, seen: &mut BTreeSet<PathBuf>) -> Result<Vec<PathBuf>, CliError> {
    if path.as_os_str() == "-" || !path.is_dir() {
        return Ok(vec![path.to_owned()]);
    }
    let mut files = Vec::new();
    if !seen.insert(fs::canonicalize(path).map_err(unreadable(path))?) {
        return Ok(files);
    }
    for entry in fs::read_dir(path).map_err(unreadable(path))? {
        let entry = entry.map_err(unreadable(path))?;
        if entry.file_name().as_encoded_bytes().starts_with(b".") {
            continue;
        }
        let path = entry.path();
        let is_folder = fs::metadata(&path).map_err(unreadable(&path))?.is_dir();
        if is_folder || path.extension().is_some_and(|ending| ending == "toml") {
            files.extend(files_at(&path, seen)?);
        }
    }
    files.sort();
    Ok(files)
}

fn unreadable(path: &Path) -> impl Fn(io::Error) -> CliError {
    move |error| CliError::Usage(format!("{} cannot be read: {error}", path.display()))
}
