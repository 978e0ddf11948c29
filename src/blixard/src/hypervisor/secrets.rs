//! The secrets of running VMs: files in memory that only this user can read.
//!
//! Each run has a folder with one file for each secret. Programs find it as systemd's services do, in the
//! variable `CREDENTIALS_DIRECTORY`. QEMU passes the files on to its guest.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use blixard_node::hypervisor::Run;
use blixard_node::secrets::Secrets;

use super::backend::{Backend, Vm};

/// The files that a run gets: the secrets of the VM without its identity, and those of its backend.
pub(super) fn of_run(backend: &dyn Backend, vm: Vm<'_>) -> Result<Secrets, String> {
    let mut secrets = vm.spec.secrets.clone();
    if let Secrets::Open(files) = &mut secrets {
        files.remove(Secrets::IDENTITY);
        files.extend(backend.secret_files(vm)?);
    }
    Ok(secrets)
}

/// The folders of all runs of one daemon.
#[derive(Clone, Debug)]
pub(super) struct SecretFiles {
    root: PathBuf,
}

impl SecretFiles {
    /// For the daemon whose runs are in the folder `state`. Others may use `root` too.
    pub(super) fn of(root: &Path, state: &Path) -> io::Result<Self> {
        let state = fs::metadata(state)?;
        let name = format!("{:x}-{:x}", state.dev(), state.ino());
        Ok(Self { root: root.join(name) })
    }

    pub(super) fn folder(&self, run: Run) -> PathBuf {
        self.root.join(format!("{}.{}", run.vm, run.epoch))
    }

    /// Writes the secrets of a run that is about to start.
    pub(super) fn write(&self, run: Run, secrets: &Secrets) -> io::Result<()> {
        let secrets = match secrets {
            Secrets::Open(secrets) if secrets.is_empty() => return Ok(()),
            Secrets::Open(secrets) => secrets,
            Secrets::Sealed { .. } => return Err(io::Error::other(SEALED)),
        };
        self.remove(run);
        let folder = self.folder(run);
        DirBuilder::new().recursive(true).mode(0o700).create(&folder)?;
        for (name, secret) in secrets {
            let mut file =
                OpenOptions::new().write(true).create_new(true).mode(0o400).open(folder.join(name))?;
            file.write_all(&secret.0)?;
        }
        Ok(())
    }

    pub(super) fn remove(&self, run: Run) {
        let _ = fs::remove_dir_all(self.folder(run));
        // Fails if other runs have secrets.
        let _ = fs::remove_dir(&self.root);
    }

    /// Removes the secrets of all other runs. They have ended while no daemon ran.
    pub(super) fn keep_only(&self, runs: impl Iterator<Item = Run>) {
        let kept: BTreeSet<PathBuf> = runs.map(|run| self.folder(run)).collect();
        for entry in fs::read_dir(&self.root).into_iter().flatten().flatten() {
            if !kept.contains(&entry.path()) {
                let _ = fs::remove_dir_all(entry.path());
            }
        }
    }
}

/// The reason why a VM cannot start after the cluster has lost the key for its secrets.
const SEALED: &str = "the cluster has lost the key: give the VM its secrets again with \"blixard vm update\"";

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use blixard_node::ids::{Epoch, VmId};
    use blixard_node::secrets::Secret;

    use super::*;

    const RUN: Run = Run { vm: VmId(7), epoch: Epoch(2) };

    #[test]
    fn only_the_owner_can_read_secrets_and_only_while_the_vm_runs() {
        let state = tempfile::tempdir().unwrap();
        let files = SecretFiles::of(&state.path().join("secrets"), state.path()).unwrap();
        let secrets = Secrets::Open(BTreeMap::from([("key".into(), b"1234".to_vec().into())]));
        files.write(RUN, &secrets).unwrap();
        files.write(RUN, &secrets).expect("a repeated start replaces the files");
        let file = files.folder(RUN).join("key");
        assert_eq!(fs::read(&file).unwrap(), b"1234");
        assert_eq!(fs::metadata(&file).unwrap().mode() & 0o777, 0o400);
        assert_eq!(fs::metadata(files.folder(RUN)).unwrap().mode() & 0o777, 0o700);

        let other = Run { epoch: Epoch(3), ..RUN };
        files.write(other, &secrets).unwrap();
        files.keep_only([other].into_iter());
        assert!(!file.exists() && files.folder(other).exists());
        files.remove(other);
        assert!(!files.folder(other).exists());
    }

    #[test]
    fn sealed_secrets_name_the_way_out() {
        let state = tempfile::tempdir().unwrap();
        let sealed = Secrets::Open(BTreeMap::from([("key".into(), Secret::default())])).hidden();
        let error = SecretFiles::of(state.path(), state.path()).unwrap().write(RUN, &sealed).unwrap_err();
        assert_eq!(error.to_string(), SEALED);
    }
}
