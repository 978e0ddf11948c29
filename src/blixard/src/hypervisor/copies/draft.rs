//! A folder that is not complete yet. It gets to its place in one step, so that a crash leaves either the
//! old content there or the new one.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use rustix::fs::{CWD, RenameFlags, renameat_with};

use crate::hypervisor::volumes::purge;

/// The folder with all drafts, below the folder with the volumes.
pub(super) const FOLDER: &str = ".drafts";

/// No number is used twice. A draft that was placed still removes its old path when it is dropped.
static NEXT_NUMBER: AtomicU64 = AtomicU64::new(0);

/// Removed when dropped.
#[derive(Debug)]
pub(super) struct Draft(PathBuf);

impl Draft {
    pub(super) fn new(volumes: &Path) -> io::Result<Self> {
        let folder = volumes.join(FOLDER);
        DirBuilder::new().recursive(true).mode(0o700).create(&folder)?;
        loop {
            let path = folder.join(NEXT_NUMBER.fetch_add(1, Ordering::Relaxed).to_string());
            match DirBuilder::new().mode(0o700).create(&path) {
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
                created => return created.map(|()| Self(path)),
            }
        }
    }

    /// Takes a folder that an earlier operation has left, and that is complete now.
    pub(super) fn of(folder: PathBuf) -> Self {
        Self(folder)
    }

    pub(super) fn path(&self) -> &Path {
        &self.0
    }

    /// Moves the draft to `place`, where nothing exists yet.
    pub(super) fn place(self, place: &Path) -> io::Result<()> {
        sync(&self.0)?;
        fs::rename(&self.0, place)?;
        sync_parent(place)
    }

    /// Moves the draft to `place`, and removes the folder that was there.
    pub(super) fn replace(self, place: &Path) -> io::Result<()> {
        if !place.exists() {
            return self.place(place);
        }
        sync(&self.0)?;
        renameat_with(CWD, &self.0, CWD, place, RenameFlags::EXCHANGE)?;
        sync_parent(place)
    }
}

impl Drop for Draft {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

/// Removes a folder in one step, and then its content. On a full disk, it takes several steps.
pub(super) fn discard(volumes: &Path, folder: &Path) -> io::Result<()> {
    let draft = match Draft::new(volumes) {
        Err(error) if matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded) => {
            // First, so that nobody can restore half of a snapshot.
            let _ = fs::remove_file(folder.join(super::RECORD));
            return purge(folder).map_err(io::Error::other);
        }
        draft => draft?,
    };
    match fs::rename(folder, draft.path().join("discarded")) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
        Ok(()) => sync_parent(folder),
    }
}

/// Syncs a folder with everything in it.
fn sync(folder: &Path) -> io::Result<()> {
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            sync(&entry.path())?;
        } else {
            File::open(entry.path())?.sync_all()?;
        }
    }
    File::open(folder)?.sync_all()
}

fn sync_parent(path: &Path) -> io::Result<()> {
    File::open(path.parent().unwrap_or(Path::new("/")))?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn placed_draft_does_not_remove_the_next_one() {
        let volumes = tempfile::tempdir().unwrap();
        let first = Draft::new(volumes.path()).unwrap();
        // The middle of `place`.
        fs::rename(first.path(), volumes.path().join("web")).unwrap();
        let second = Draft::new(volumes.path()).unwrap();
        drop(first);
        assert!(second.path().exists());
    }

    #[test]
    fn draft_replaces_a_folder_as_a_whole_and_leaves_nothing_behind() {
        let volumes = tempfile::tempdir().unwrap();
        let place = volumes.path().join("web");
        for content in ["first", "second"] {
            let draft = Draft::new(volumes.path()).unwrap();
            fs::write(draft.path().join(content), content).unwrap();
            draft.replace(&place).unwrap();
            let files: Vec<_> = fs::read_dir(&place).unwrap().map(|file| file.unwrap().file_name()).collect();
            assert_eq!(files, [content]);
        }
        drop(Draft::new(volumes.path()).unwrap());
        discard(volumes.path(), &place).unwrap();
        discard(volumes.path(), &place).unwrap();
        assert!(!place.exists());
        assert_eq!(fs::read_dir(volumes.path().join(FOLDER)).unwrap().count(), 0);
    }
}
