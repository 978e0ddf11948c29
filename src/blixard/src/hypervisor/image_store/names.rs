//! The names of images. Each host stores those of its own images. If hosts disagree, the newest counts.

use std::collections::BTreeMap;
use std::fs;

use serde::{Deserialize, Serialize};

use super::{Digest, ImageError, Result, Store, Stored, reference, sync};

/// The start of a name that stands for a client's files, as long as they do not change.
pub const FILE_PREFIX: &str = "file:";

/// The start of a name that stands for the checksums of downloads.
pub const VERSION_PREFIX: &str = "version:";

/// The most names of an image. The oldest automatic name is dropped first.
const NAMES_MAX: usize = 32;

const FILE: &str = "names.json";

pub type Names = BTreeMap<String, Name>;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Name {
    /// Milliseconds since 1970.
    pub given_ms: u64,
    /// Whether a person chose the name. Such an image stays until it is deleted.
    pub chosen: bool,
}

impl Stored {
    #[must_use]
    pub fn names(&self) -> Names {
        let json = fs::read(self.folder.join(FILE)).unwrap_or_default();
        serde_json::from_slice(&json).unwrap_or_default()
    }

    fn write_names(&self, mut names: Names) -> Result<()> {
        while names.len() > NAMES_MAX {
            let automatic = names.iter().filter(|(_, name)| !name.chosen);
            let Some(oldest) = automatic.min_by_key(|(_, name)| name.given_ms).map(|(text, _)| text.clone())
            else {
                return Err(ImageError::Invalid(format!("the image has {NAMES_MAX} names: delete one")));
            };
            names.remove(&oldest);
        }
        let new = self.folder.join("names.new");
        fs::write(&new, serde_json::to_vec(&names).map_err(std::io::Error::from)?)?;
        sync(&new)?;
        fs::rename(new, self.folder.join(FILE))?;
        Ok(sync(&self.folder)?)
    }
}

impl Store {
    /// Gives names to an image, and takes them from all others. Newer names stay as they are.
    pub fn name(&self, digest: Option<&Digest>, names: &Names) -> Result<()> {
        if names.keys().any(|text| text.len() > reference::LEN_MAX || text.contains(char::is_control)) {
            return Err(ImageError::Invalid("invalid name of an image: use a short, printable one".into()));
        }
        let _lock = self.lock();
        for image in self.list()? {
            let old = image.names();
            let mut new = old.clone();
            for (text, name) in names {
                if old.get(text).is_some_and(|old| old.given_ms > name.given_ms) {
                    continue;
                }
                if Some(&image.digest) == digest {
                    new.insert(text.clone(), *name);
                } else {
                    new.remove(text);
                }
            }
            if new != old {
                image.write_names(new)?;
            }
        }
        Ok(())
    }
}
