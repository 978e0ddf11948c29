//! Receives an image with a known manifest, from a client or a member.

use std::collections::BTreeMap;
use std::fs::File;
use std::num::NonZero;

use bytes::Bytes;
use rustix::fs::{Advice, fadvise};

use super::blocks::{BLOCK_LEN, Hasher};
use super::{Content, Draft, ImageError, Manifest, Result, Stored};

/// The bytes after which the kernel is asked to write. The last sync is short then.
const FLUSH_LEN: u64 = 8 << 20;

/// The offset from which on a receiver needs each part.
pub type Held = BTreeMap<String, u64>;

#[derive(Clone, Debug)]
pub struct Block {
    pub part: String,
    pub offset: u64,
    pub data: Bytes,
}

#[derive(Debug)]
pub struct Receiver<'a> {
    draft: &'a Draft<'a>,
    manifest: &'a Manifest,
    parts: BTreeMap<&'static str, Arriving<'a>>,
}

#[derive(Debug)]
struct Arriving<'a> {
    expected: &'a Content,
    file: File,
    hasher: Hasher,
    next: u64,
    flushed: u64,
}

impl<'a> Receiver<'a> {
    /// Continues after the last whole block that the draft has of each part.
    pub fn new(draft: &'a Draft<'a>, manifest: &'a Manifest) -> Result<Self> {
        let mut parts = BTreeMap::new();
        for (part, expected) in &manifest.parts {
            let file = draft.open(part.as_str())?;
            file.set_len(file.metadata()?.len() / BLOCK_LEN * BLOCK_LEN)?;
            let (hasher, next) = draft.hash(*part)?;
            parts.insert(part.as_str(), Arriving { expected, file, hasher, next, flushed: next });
        }
        let receiver = Self { draft, manifest, parts };
        draft.reserve(manifest.bytes().saturating_sub(receiver.received()))?;
        Ok(receiver)
    }

    #[must_use]
    pub fn held(&self) -> Held {
        self.parts.iter().map(|(name, part)| ((*name).to_owned(), part.next)).collect()
    }

    fn received(&self) -> u64 {
        self.parts.values().map(|part| part.hasher.data()).sum()
    }

    pub fn write(&mut self, block: &Block) -> Result<()> {
        let (offset, len) = (block.offset, block.data.len() as u64);
        // The hash determines the file only if each block has its exact place and length.
        let fits = |part: &&mut Arriving<'_>| {
            (part.next..part.expected.len).contains(&offset)
                && offset.is_multiple_of(BLOCK_LEN)
                && len == BLOCK_LEN.min(part.expected.len - offset)
                && part.hasher.data() + len <= part.expected.data
        };
        let part =
            self.parts.get_mut(block.part.as_str()).filter(fits).ok_or_else(|| mismatch(self.manifest))?;
        part.next = offset + len;
        if part.hasher.add(offset, &block.data) {
            self.draft.write(&part.file, offset, &block.data)?;
        }
        if part.next - part.flushed >= FLUSH_LEN {
            // Begins to write the new pages, and frees those that are written.
            let _ = fadvise(&part.file, 0, NonZero::new(part.next), Advice::DontNeed);
            part.flushed = part.next;
        }
        (self.draft.watch)("copying", self.received(), self.manifest.bytes())
    }

    /// Verifies the image, and moves it into the store. Call it when the sender has sent everything.
    pub fn finish(self) -> Result<Stored> {
        for Arriving { expected, file, hasher, .. } in self.parts.into_values() {
            if hasher.finish(expected.len) != *expected {
                return Err(mismatch(self.manifest));
            }
            file.set_len(expected.len)?;
        }
        self.draft.finish(self.manifest)
    }
}

fn mismatch(manifest: &Manifest) -> ImageError {
    let digest = manifest.digest();
    ImageError::Unverified(format!("the received bytes are not image {digest}: import or pull it again"))
}
