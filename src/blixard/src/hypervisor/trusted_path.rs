//! Paths that only root and this user can change.
//!
//! A hypervisor opens a path long after the daemon has checked its file. Another user could make the path
//! lead to any file of the daemon by then.

use std::fs::{self, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use rustix::fs::Mode;
use rustix::io::Errno;
use rustix::process::{getegid, geteuid};

use crate::operators::operators;

/// The limit of links in one path, as in Linux.
const LINKS_MAX: u32 = 40;

/// The first folder, link or file on the way to `path` that another user can change.
pub(super) fn untrusted_part(path: &Path) -> io::Result<Option<PathBuf>> {
    follow(&mut PathBuf::new(), path, &mut 0)
}

/// Moves `at` along `path`. No part is read before the parts above it are known to be trusted.
fn follow(at: &mut PathBuf, path: &Path, links: &mut u32) -> io::Result<Option<PathBuf>> {
    for part in path {
        at.push(part);
        let file = at.symlink_metadata()?;
        if !is_trusted(&file) {
            return Ok(Some(at.clone()));
        }
        if file.is_symlink() {
            *links += 1;
            if *links > LINKS_MAX {
                return Err(Errno::LOOP.into());
            }
            let target = fs::read_link(&at)?;
            at.pop();
            if let Some(untrusted) = follow(at, &target, links)? {
                return Ok(Some(untrusted));
            }
        }
    }
    Ok(None)
}

fn is_trusted(file: &Metadata) -> bool {
    let (user, mode) = (geteuid().as_raw(), Mode::from_raw_mode(file.mode()));
    // Many systems give each user a group of their own. That of the system's daemon has the operators.
    let is_own_group = || {
        [(0, 0), (user, getegid().as_raw())].contains(&(file.uid(), file.gid()))
            && operators() != Some(file.gid())
    };
    let others_write = mode.contains(Mode::WOTH) || (mode.contains(Mode::WGRP) && !is_own_group());
    let is_sticky = file.is_dir() && mode.contains(Mode::SVTX);
    [0, user].contains(&file.uid()) && (file.is_symlink() || is_sticky || !others_write)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{lchown, symlink};

    use super::*;

    #[test]
    fn links_are_followed_and_must_not_belong_to_another_user() {
        let folder = tempfile::tempdir().unwrap();
        let path = |name: &str| folder.path().join(name);
        fs::create_dir(path("boot")).unwrap();
        fs::write(path("boot/kernel"), "").unwrap();
        symlink("../boot/kernel", path("boot/newest")).unwrap();
        symlink(path("boot"), path("link")).unwrap();
        symlink("loop", path("loop")).unwrap();
        assert_eq!(untrusted_part(&path("link/newest")).unwrap(), None);
        assert!(untrusted_part(&path("loop")).is_err());
        if lchown(path("boot/newest"), Some(4_242), None).is_err() {
            return eprintln!("skipped: this user cannot give a file to another one");
        }
        assert_eq!(untrusted_part(&path("link/newest")).unwrap(), Some(path("boot/newest")));
    }
}
