//! Writes an EROFS file system without compression (Linux, `fs/erofs/erofs_fs.h`).
//!
//! ```text
//! superblock | contents of files | contents of folders | inodes
//! ```
//!
//! The digests of OCI images depend on every byte of it.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read;

use crate::hypervisor::image_store::{Draft, ImageError, Part, Result, blocks};

const MAGIC: u32 = 0xe0f5_e1e2;
const SUPERBLOCK_AT: u64 = 1_024;
const BLOCK_BITS: u8 = 12;
const BLOCK_LEN: usize = 1 << BLOCK_BITS;
const INODE_LEN: usize = 64;
const DIRENT_LEN: usize = 12;

/// The type of a file, as in its mode.
pub(super) const FIFO: u16 = 0o010_000;
pub(super) const FOLDER: u16 = 0o040_000;
pub(super) const FILE: u16 = 0o100_000;
pub(super) const SYMLINK: u16 = 0o120_000;

/// The index of the root among the inodes.
pub(super) const ROOT: usize = 0;

#[derive(Default)]
pub(super) struct Inode {
    pub(super) kind: u16,
    pub(super) mode: u16,
    pub(super) uid: u32,
    pub(super) gid: u32,
    pub(super) mtime: u64,
    pub(super) extent: Extent,
    /// The target of a symbolic link.
    pub(super) target: Vec<u8>,
    pub(super) children: BTreeMap<Vec<u8>, Link>,
}

/// A name of an inode.
#[derive(Clone, Copy)]
pub(super) struct Link {
    pub(super) inode: usize,
    /// The last layer that contains the name.
    pub(super) layer: usize,
}

/// The place of a file's content.
#[derive(Clone, Copy, Default)]
pub(super) struct Extent {
    block: u32,
    len: u64,
}

impl Inode {
    pub(super) fn folder() -> Self {
        Self { kind: FOLDER, mode: 0o755, ..Self::default() }
    }

    /// `struct erofs_inode_extended`, with the layout `EROFS_INODE_FLAT_PLAIN`.
    fn encode(&self, index: usize, links: u32, out: &mut Vec<u8>) {
        out.extend([1, 0, self.kind | self.mode, 0].map(u16::to_le_bytes).as_flattened());
        out.extend(self.extent.len.to_le_bytes());
        out.extend(
            [self.extent.block, index as u32 + 1, self.uid, self.gid].map(u32::to_le_bytes).as_flattened(),
        );
        out.extend(self.mtime.to_le_bytes());
        out.extend([0, links, 0, 0, 0, 0].map(u32::to_le_bytes).as_flattened());
    }

    /// The type in an entry of a folder.
    fn file_type(&self) -> u8 {
        match self.kind {
            FOLDER => 2,
            FIFO => 5,
            SYMLINK => 7,
            _ => 1,
        }
    }
}

/// The position of an inode, in units of 32 bytes. The first place is empty, because programs skip inode 0.
fn nid(index: usize) -> u64 {
    ((index + 1) * INODE_LEN / 32) as u64
}

pub(super) struct Erofs<'a> {
    draft: &'a Draft<'a>,
    file: File,
    len: u64,
}

impl<'a> Erofs<'a> {
    pub(super) fn new(draft: &'a Draft<'a>) -> Result<Self> {
        Ok(Self { draft, file: draft.create(Part::Disk.as_str())?, len: BLOCK_LEN as u64 })
    }

    pub(super) fn report(&self) -> Result<()> {
        (self.draft.watch)("unpacking", self.len, 0)
    }

    fn next_block(&self) -> Result<u32> {
        let too_large = |_| ImageError::Invalid("the layers have more than 16 TiB: use a disk image".into());
        u32::try_from(self.len >> BLOCK_BITS).map_err(too_large)
    }

    pub(super) fn append(&mut self, content: impl Read) -> Result<Extent> {
        let block = self.next_block()?;
        let len = blocks::of_stream(content, &mut |_, mut data| {
            data.extend_from_slice(&[0; BLOCK_LEN][..data.len().next_multiple_of(BLOCK_LEN) - data.len()]);
            self.draft.write(&self.file, self.len, &data)?;
            self.len += data.len() as u64;
            self.report()
        })?;
        Ok(Extent { block, len })
    }

    pub(super) fn finish(mut self, mut inodes: Vec<Inode>) -> Result<()> {
        let mut links = vec![0; inodes.len()];
        let mut folders = vec![(ROOT, ROOT)];
        while let Some((folder, parent)) = folders.pop() {
            let mut entries: Vec<_> =
                inodes[folder].children.iter().map(|(name, link)| (&name[..], link.inode)).collect();
            let below = entries.iter().filter(|(_, child)| inodes[*child].kind == FOLDER);
            folders.extend(below.map(|(_, child)| (*child, folder)));
            entries.extend([(&b"."[..], folder), (&b".."[..], parent)]);
            entries.sort_unstable();
            entries.iter().for_each(|(_, inode)| links[*inode] += 1);
            let content = encode_folder(&entries, &inodes);
            inodes[folder].extent = self.append(&content[..])?;
        }
        let mut table = vec![0; INODE_LEN];
        inodes.iter().enumerate().for_each(|(index, inode)| inode.encode(index, links[index], &mut table));
        let table = self.append(&table[..])?;
        // `struct erofs_super_block`, without checksum, features and time.
        let mut superblock = [MAGIC, 0, 0].map(u32::to_le_bytes).concat();
        superblock.extend([BLOCK_BITS, 0]);
        superblock.extend((nid(ROOT) as u16).to_le_bytes());
        superblock.extend([inodes.len() as u64, 0].map(u64::to_le_bytes).concat());
        superblock.extend([0, self.next_block()?, table.block].map(u32::to_le_bytes).concat());
        self.draft.write(&self.file, SUPERBLOCK_AT, &superblock)
    }
}

/// The blocks of a folder. Each has some `struct erofs_dirent`, and then their names.
fn encode_folder(mut entries: &[(&[u8], usize)], inodes: &[Inode]) -> Vec<u8> {
    let mut out = Vec::new();
    while !entries.is_empty() {
        out.resize(out.len().next_multiple_of(BLOCK_LEN), 0);
        let ends = entries.iter().scan(0, |end, (name, _)| {
            *end += DIRENT_LEN + name.len();
            Some(*end)
        });
        let (block, rest) = entries.split_at(ends.take_while(|end| *end <= BLOCK_LEN).count());
        let mut name_at = block.len() * DIRENT_LEN;
        for (name, inode) in block {
            out.extend(nid(*inode).to_le_bytes());
            out.extend((name_at as u16).to_le_bytes());
            out.extend([inodes[*inode].file_type(), 0]);
            name_at += name.len();
        }
        block.iter().for_each(|(name, _)| out.extend_from_slice(name));
        entries = rest;
    }
    out
}
