//! The file that a backup or an export is written to.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use super::error::CliError;

/// Readable for the owner only: the file contains VM files, or everything that a guest has stored.
const FILE_MODE: u32 = 0o600;

/// A file that gets its name when it is complete. Removed if it is dropped before that.
pub(super) struct BackupFile<'a> {
    path: &'a Path,
    /// None for standard output.
    draft: Option<(PathBuf, File)>,
    written: u64,
}

impl<'a> BackupFile<'a> {
    /// The path `-` stands for standard output.
    pub(super) fn create(path: &'a Path) -> Result<Self, CliError> {
        let draft = (path != Path::new("-")).then(|| create_draft(path)).transpose();
        let wrong = |error| CliError::Usage(format!("cannot write {}: {error}", path.display()));
        Ok(Self { path, draft: draft.map_err(wrong)?, written: 0 })
    }

    /// Unlike for other results, a closed pipe is an error: the backup is incomplete.
    pub(super) fn write(&mut self, data: &[u8]) -> Result<(), CliError> {
        self.written += data.len() as u64;
        match &mut self.draft {
            Some((_, file)) => file.write_all(data).map_err(|error| self.failed(&error)),
            None => super::stdout::write(data).map_err(|error| super::stdout::failed(&error)),
        }
    }

    /// The number of bytes so far.
    pub(super) fn written(&self) -> u64 {
        self.written
    }

    /// Returns the path of the complete file, or none for standard output.
    pub(super) fn finish(self) -> Result<Option<&'a Path>, CliError> {
        let Some((draft, file)) = &self.draft else { return Ok(None) };
        let folder = self.path.parent().filter(|folder| !folder.as_os_str().is_empty());
        file.sync_all()
            .and_then(|()| fs::rename(draft, self.path))
            .and_then(|()| File::open(folder.unwrap_or(Path::new(".")))?.sync_all())
            .map_err(|error| self.failed(&error))?;
        Ok(Some(self.path))
    }

    fn failed(&self, error: &io::Error) -> CliError {
        CliError::NotWritten { to: self.path.display().to_string(), reason: error.to_string() }
    }
}

impl Drop for BackupFile<'_> {
    fn drop(&mut self) {
        if let Some((draft, _)) = &self.draft {
            let _ = fs::remove_file(draft);
        }
    }
}

fn create_draft(path: &Path) -> io::Result<(PathBuf, File)> {
    // The draft would replace a device, or a link such as /dev/stdout.
    if path.symlink_metadata().is_ok_and(|file| !file.is_file()) {
        return Err(io::Error::other("it is not a regular file. Name one, or - for standard output."));
    }
    let draft = path.with_added_extension("draft");
    let _ = fs::remove_file(&draft);
    let file = OpenOptions::new().write(true).create_new(true).mode(FILE_MODE).open(&draft)?;
    Ok((draft, file))
}
