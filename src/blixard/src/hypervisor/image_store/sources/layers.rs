//! Merges the layers of an OCI image into one file system (OCI Image Specification, `layer.md`).
//!
//! The tree of names exists only in memory. So `..` and symbolic links cannot reach the host's files.

use std::collections::VecDeque;
use std::fs::File;
use std::io::BufReader;
use std::path::PathBuf;

use tar::EntryType;

use super::archive::{Entry, each_entry};
use super::erofs::{Erofs, FIFO, FILE, FOLDER, Inode, Link, ROOT, SYMLINK};
use crate::hypervisor::image_store::{Draft, ImageError, Result};

/// The memory for the tree, in bytes. It is enough for more than half a million files.
const MEMORY_MAX: usize = 256 << 20;

/// The estimated memory of a file and of a folder, without their names.
const FILE_COST: usize = 256;
const FOLDER_COST: usize = 1_024;

/// Limits of Linux.
const NAME_MAX: usize = 255;
const PATH_MAX: usize = 4_095;
const SYMLINKS_MAX: usize = 40;

const WHITEOUT: &[u8] = b".wh.";
const OPAQUE: &[u8] = b".wh..wh..opq";

struct Tree {
    inodes: Vec<Inode>,
    /// The layer that is being read.
    layer: usize,
    memory: usize,
}

/// Writes the disk of a draft.
pub(super) fn merge(draft: &Draft<'_>, layers: &[PathBuf]) -> Result<()> {
    let mut disk = Erofs::new(draft)?;
    let mut tree = Tree { inodes: vec![Inode::folder()], layer: 0, memory: 0 };
    for layer in layers {
        tree.layer += 1;
        each_entry(BufReader::new(File::open(layer)?), |entry| {
            disk.report()?;
            tree.apply(entry, &mut disk)
        })?;
    }
    disk.finish(tree.inodes)
}

impl Tree {
    fn apply(&mut self, entry: &mut Entry<'_, '_>, disk: &mut Erofs<'_>) -> Result<()> {
        let (path, target) =
            (entry.path_bytes().into_owned(), entry.link_name_bytes().unwrap_or_default().into_owned());
        self.spend(FILE_COST + path.len() + target.len())?;
        let header = entry.header();
        let kind = header.entry_type();
        if kind.is_pax_global_extensions() {
            return Ok(());
        }
        // Some archivers leave these fields empty.
        let inode = Inode {
            mode: (header.mode().unwrap_or(0) & 0o7777) as u16,
            uid: header.uid().unwrap_or(0) as u32,
            gid: header.gid().unwrap_or(0) as u32,
            mtime: header.mtime().unwrap_or(0),
            ..Inode::default()
        };
        let Some((parent, name)) = self.place(&path)? else { return Ok(()) };
        if let Some(hidden) = name.strip_prefix(WHITEOUT) {
            self.hide(parent, (name != OPAQUE).then_some(hidden));
            return Ok(());
        }
        let number = match kind {
            EntryType::Directory => {
                let old = self.child(parent, name).map(|old| std::mem::take(&mut self.inodes[old].children));
                self.add(Inode { kind: FOLDER, children: old.unwrap_or_default(), ..inode })?
            }
            EntryType::Regular | EntryType::Continuous | EntryType::GNUSparse => {
                self.add(Inode { kind: FILE, extent: disk.append(entry)?, ..inode })?
            }
            EntryType::Symlink if target.len() <= PATH_MAX => {
                self.add(Inode { kind: SYMLINK, extent: disk.append(&target[..])?, target, ..inode })?
            }
            EntryType::Link => {
                let file = self.place(&target)?.and_then(|(parent, name)| self.child(parent, name));
                let file = file.filter(|file| self.inodes[*file].kind != FOLDER);
                file.ok_or_else(|| invalid(&path, "is a hard link to no file of the image"))?
            }
            EntryType::Fifo => self.add(Inode { kind: FIFO, ..inode })?,
            // The guest's kernel creates the devices.
            EntryType::Char | EntryType::Block => return Ok(()),
            _ => return Err(invalid(&path, "is no file that Linux can have")),
        };
        self.link(parent, name, number);
        Ok(())
    }

    fn spend(&mut self, bytes: usize) -> Result<()> {
        self.memory += bytes;
        if self.memory > MEMORY_MAX {
            let files = self.inodes.len();
            return Err(ImageError::Invalid(format!(
                "the image has too many files (over {files}): use a disk image"
            )));
        }
        Ok(())
    }

    fn add(&mut self, inode: Inode) -> Result<usize> {
        self.spend(if inode.kind == FOLDER { FOLDER_COST } else { 0 })?;
        self.inodes.push(inode);
        Ok(self.inodes.len() - 1)
    }

    fn child(&self, parent: usize, name: &[u8]) -> Option<usize> {
        self.inodes[parent].children.get(name).map(|link| link.inode)
    }

    fn link(&mut self, parent: usize, name: &[u8], inode: usize) {
        self.inodes[parent].children.insert(name.into(), Link { inode, layer: self.layer });
    }

    /// Removes one name of the lower layers from a folder, or all of them.
    fn hide(&mut self, folder: usize, name: Option<&[u8]>) {
        let children = &mut self.inodes[folder].children;
        let mut folders = match name.map(|name| (name, children.get(name).copied())) {
            None => vec![folder],
            Some((_, Some(link))) if link.layer == self.layer => vec![link.inode],
            Some((name, _)) => {
                children.remove(name);
                return;
            }
        };
        while let Some(folder) = folders.pop() {
            let children = &mut self.inodes[folder].children;
            children.retain(|_, link| link.layer == self.layer);
            folders.extend(children.values().map(|link| link.inode));
        }
    }

    /// The folder and the name of a path, as the guest would resolve it. Creates missing folders. None for
    /// the root.
    fn place<'p>(&mut self, path: &'p [u8]) -> Result<Option<(usize, &'p [u8])>> {
        let is_valid = |name: &[u8]| name.len() <= NAME_MAX && !name.contains(&0);
        if path.len() > PATH_MAX || names(path).any(|name| name == b".." || !is_valid(name)) {
            return Err(invalid(path, "leaves the image or is too long"));
        }
        let mut parents = names(path);
        let Some(last) = parents.next_back() else { return Ok(None) };
        let mut left: VecDeque<Vec<u8>> = parents.map(Vec::from).collect();
        let (mut folders, mut followed) = (Vec::new(), 0);
        while let Some(name) = left.pop_front() {
            if name == b".." {
                folders.pop();
                continue;
            }
            let folder = folders.last().copied().unwrap_or(ROOT);
            let next = self.child(folder, &name).map_or_else(|| self.add(Inode::folder()), Ok)?;
            let Inode { kind, target, .. } = &self.inodes[next];
            match *kind {
                FOLDER if is_valid(&name) => {
                    self.link(folder, &name, next);
                    folders.push(next);
                }
                SYMLINK if followed < SYMLINKS_MAX => {
                    followed += 1;
                    if target.starts_with(b"/") {
                        folders.clear();
                    }
                    names(target).rev().for_each(|name| left.push_front(name.into()));
                }
                _ => return Err(invalid(path, "is not in a folder")),
            }
        }
        Ok(Some((folders.last().copied().unwrap_or(ROOT), last)))
    }
}

fn names(path: &[u8]) -> impl DoubleEndedIterator<Item = &[u8]> {
    path.split(|byte| *byte == b'/').filter(|name| !name.is_empty() && *name != b".")
}

fn invalid(path: &[u8], reason: &str) -> ImageError {
    let path = path[..path.len().min(NAME_MAX)].escape_ascii();
    ImageError::Invalid(format!("the path \"{path}\" in a layer {reason}: build the image again"))
}
