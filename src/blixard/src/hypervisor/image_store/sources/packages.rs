//! Builds a kernel and an initrd from Debian packages.

use std::fs::File;
use std::io::{self, BufReader, Read, Seek as _};
use std::path::{Path, PathBuf};

use super::archive::each_entry;
use crate::hypervisor::image_store::cpio::{Cpio, PROGRAM};
use crate::hypervisor::image_store::{Draft, ImageError, Part, Result};

const SYMLINK: u32 = 0o120_777;

/// The most bytes that are taken from the packages.
const TAKEN_MAX: u64 = 128 << 20;

/// Writes the kernel, and an initrd with the files whose names start with one of `wanted`.
pub(super) fn build(
    draft: &Draft<'_>,
    packages: &[PathBuf],
    wanted: &[String],
) -> Result<[(Part, PathBuf); 2]> {
    let (mut kernel, mut initrd) = (Vec::new(), Cpio::default());
    let (mut taken, mut read) = (0_u64, 0_u64);
    for package in packages {
        each_entry(BufReader::new(data_of(package)?), |entry| {
            read = read.saturating_add(entry.size());
            (draft.watch)("unpacking", read, 0)?;
            let path = String::from_utf8_lossy(&entry.path_bytes()).trim_start_matches("./").to_owned();
            let name = path.rsplit('/').next().unwrap_or_default();
            let is_kernel = name.starts_with("vmlinuz");
            if path.starts_with("usr/share/")
                || !(is_kernel || wanted.iter().any(|start| name.starts_with(start)))
            {
                return Ok(io::copy(entry, &mut io::sink()).map(drop)?);
            }
            taken = taken.saturating_add(entry.size());
            if taken > TAKEN_MAX {
                return Err(ImageError::Invalid(format!(
                    "the files have more than {TAKEN_MAX} bytes: choose fewer"
                )));
            }
            let mut content = Vec::new();
            entry.read_to_end(&mut content)?;
            match entry.link_name_bytes() {
                Some(target) => initrd.add(&path, SYMLINK, &target),
                None if is_kernel => kernel = content,
                None => initrd.add(&path, PROGRAM, &content),
            }
            Ok(())
        })?;
    }
    for (part, content) in [(Part::Kernel, kernel), (Part::Initrd, initrd.finish())] {
        draft.write(&draft.create(part.as_str())?, 0, &content)?;
    }
    Ok([Part::Kernel, Part::Initrd].map(|part| (part, draft.path(part.as_str()))))
}

/// The member `data.tar` of a package, which is an `ar` archive; see deb(5).
fn data_of(package: &Path) -> io::Result<impl Read> {
    let mut file = File::open(package)?;
    file.seek_relative("!<arch>\n".len() as i64)?;
    loop {
        let mut header = [0; 60];
        file.read_exact(&mut header)?;
        let len = String::from_utf8_lossy(&header[48..58]).trim().parse::<u32>();
        let len = len.map_err(|_| io::Error::other("it is not a Debian package"))?;
        if header.starts_with(b"data.tar") {
            return Ok(file.take(len.into()));
        }
        file.seek_relative(i64::from(len) + i64::from(len % 2))?;
    }
}
