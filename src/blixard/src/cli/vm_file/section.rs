//! The part of a file that describes one VM.

use std::fmt::Display;

use blixard_toml::{File, FileError};
use serde::de::DeserializeOwned;

/// A table of a [`File`]. Paths begin at the table, and errors have their place in the whole file.
pub(super) struct Section<'a> {
    file: &'a File<'a>,
    table: &'a str,
}

impl<'a> Section<'a> {
    pub(super) fn new(file: &'a File<'a>, table: &'a str) -> Self {
        Self { file, table }
    }

    fn path(&self, path: &str) -> String {
        format!("{}.{path}", self.table)
    }

    pub(super) fn read<T: DeserializeOwned>(&self, path: &str) -> Result<T, FileError> {
        self.file.read(&self.path(path))
    }

    pub(super) fn contains(&self, path: &str) -> bool {
        self.file.contains(&self.path(path))
    }

    pub(super) fn error(&self, path: &str, message: impl Display) -> FileError {
        self.file.error(&self.path(path), message)
    }
}
