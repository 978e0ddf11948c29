//! Files of this host that VM files may name: kernels, initial RAM disks and images of disks.
//!
//! A guest sees their content. Without limits, `base = "/dev/sda"` would show it the disk of the
//! host.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Read, Seek};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use tracing::warn;

use super::Config;
use super::run_dir::RunDir;
use super::trusted_path::untrusted_part;

/// Folder with images that a daemon of root accepts without being told.
pub const FOLDER: &str = "/var/lib/blixard/images";

/// The places for secrets that the guides name, and the environment of the daemon.
const SECRET_PATHS: [&str; 4] = ["/etc/blixard", "/etc/blixard.env", "/etc/blixard-metrics-token", "/proc"];

/// Time limit for opening a file. A dead network mount would otherwise block for hours.
const OPEN_TIMEOUT: Duration = Duration::from_secs(10);

/// A copy that has not advanced for this long is aborted.
const COPY_TIMEOUT: Duration = Duration::from_secs(60);

/// Length of the header of a qcow2 image, without its extensions (QEMU, `docs/interop/qcow2.txt`).
const HEADER_LEN: u64 = 104;

/// The rule for this host.
#[derive(Clone, Debug)]
pub struct Images {
    /// Folders with permitted files. If there are none, all folders are permitted.
    folders: Vec<PathBuf>,
    /// The same folders as the operator has named them, perhaps through links.
    named_folders: Vec<PathBuf>,
    data_dir: PathBuf,
    secret_paths: Vec<PathBuf>,
    /// Files that VMs had when this daemon started.
    earlier: Arc<BTreeSet<PathBuf>>,
    /// Threads that still wait for a file.
    stuck: Arc<Mutex<BTreeMap<PathBuf, JoinHandle<()>>>>,
}

/// A file that VMs may use.
#[derive(Debug)]
pub struct Image {
    /// Path without symbolic links.
    pub path: PathBuf,
    file: File,
    header: Vec<u8>,
}

impl Images {
    #[must_use]
    pub fn new(config: &Config) -> Self {
        let real = |path: &PathBuf| fs::canonicalize(path).unwrap_or_else(|_| path.clone());
        let mut secret_paths = vec![config.secrets_dir.clone(), config.pool_dir.clone()];
        secret_paths.extend(SECRET_PATHS.map(PathBuf::from));
        Self {
            folders: config.image_dirs.iter().map(real).collect(),
            named_folders: config.image_dirs.clone(),
            data_dir: real(&config.data_dir),
            secret_paths: secret_paths.iter().map(real).collect(),
            earlier: Arc::new(earlier_files(&config.state_dir)),
            stuck: Arc::default(),
        }
    }

    /// Opens the file that a VM file names as `key`. Takes [`OPEN_TIMEOUT`] at most.
    pub fn open(&self, key: &str, path: &Path) -> Result<Image, String> {
        let name = format!("{key} {}", path.display());
        let named = path.to_owned();
        let open = move || io::Result::Ok((untrusted_part(&named)?, Image::open(&named)?));
        let opened = self.in_time(path, OPEN_TIMEOUT, open).ok_or_else(|| {
            format!("{name} cannot be opened within {} s: check its file system", OPEN_TIMEOUT.as_secs())
        })?;
        let (untrusted, image) = opened.map_err(|error| format!("{name}: {error}"))?;
        if let Err(reason) = self.check(&image.path) {
            if !self.earlier.contains(path) {
                return Err(format!("{name} {reason}"));
            }
            warn!(path = %path.display(), reason, "kept a file that would be refused if its VM were new");
        }
        self.check_trust(path, untrusted).map_err(|reason| format!("{name} {reason}"))?;
        Ok(image)
    }

    /// Accesses a file in another thread. `None` if that takes too long, or if an earlier access to
    /// the same file has not ended yet.
    fn in_time<T: Send + 'static>(
        &self,
        path: &Path,
        timeout: Duration,
        access: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T> {
        let stuck = || self.stuck.lock().unwrap_or_else(PoisonError::into_inner);
        stuck().retain(|_, thread| !thread.is_finished());
        if stuck().contains_key(path) {
            return None;
        }
        let (sender, receiver) = channel();
        let thread = thread::spawn(move || {
            let _ = sender.send(access());
        });
        let result = receiver.recv_timeout(timeout).ok();
        if result.is_none() {
            stuck().insert(path.to_owned(), thread);
        }
        result
    }

    /// Refuses a path with an untrusted part, unless it is in a folder for images. The operator trusts those.
    fn check_trust(&self, path: &Path, untrusted: Option<PathBuf>) -> Result<(), String> {
        let contains =
            |folder| path.strip_prefix(folder).is_ok_and(|rest| rest.iter().all(|part| part != ".."));
        match untrusted {
            Some(part) if !self.folders.iter().chain(&self.named_folders).any(contains) => Err(format!(
                "is not safe, because other users can change {}: copy the file to a folder of root",
                part.display()
            )),
            _ => Ok(()),
        }
    }

    fn check(&self, path: &Path) -> Result<(), String> {
        let mut folders = self.folders.iter().filter(|folder| path.starts_with(folder));
        let hides = |private: &Path| {
            path.starts_with(private) && !folders.clone().any(|one| one.starts_with(private))
        };
        if hides(&self.data_dir) {
            return Err("is in the data directory of the node: move it to another folder".into());
        }
        if let Some(folder) = self.secret_paths.iter().find(|folder| hides(folder)) {
            let folder = folder.display();
            return Err(format!("is in {folder}, which has secrets of the node: move it to another folder"));
        }
        if self.folders.is_empty() || folders.next().is_some() {
            return Ok(());
        }
        let folders: Vec<String> = self.folders.iter().map(|folder| folder.display().to_string()).collect();
        let folders = folders.join(", ");
        Err(format!(
            "is not in a folder for images ({folders}): move it there, or start \"blixard node\" with --image-dir"
        ))
    }
}

impl Image {
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        let path = fs::canonicalize(path)?;
        // Checked first, because opening a pipe blocks.
        if !fs::metadata(&path)?.is_file() {
            return Err(io::Error::other("not a regular file"));
        }
        let mut file = File::open(&path)?;
        let mut header = Vec::new();
        (&mut file).take(HEADER_LEN).read_to_end(&mut header)?;
        file.rewind()?;
        Ok(Self { path, file, header })
    }

    #[must_use]
    pub fn is_qcow2(&self) -> bool {
        self.header.starts_with(super::volumes::QCOW2_MAGIC)
    }

    /// Whether it is a qcow2 image that consists of several files. The others could be any files of
    /// this host.
    #[must_use]
    pub fn names_other_files(&self) -> bool {
        let number = |at: usize| self.header.get(at..at + 8).is_some_and(|bytes| bytes != [0; 8]);
        let has_data_file = self.header.get(79).is_some_and(|features| features & 4 != 0);
        self.is_qcow2() && (number(8) || has_data_file)
    }

    /// Copies the content. Fails if the copy does not advance for [`COPY_TIMEOUT`].
    pub fn copy_to(mut self, file: &File) -> io::Result<()> {
        let mut target = file.try_clone()?;
        let (sender, receiver) = channel();
        // Shares the blocks if the file system can.
        thread::spawn(move || sender.send(io::copy(&mut self.file, &mut target).map(drop)));
        let mut copied = 0;
        loop {
            match receiver.recv_timeout(COPY_TIMEOUT) {
                Ok(result) => return result,
                Err(RecvTimeoutError::Disconnected) => return Err(io::Error::other("the copy has failed")),
                Err(RecvTimeoutError::Timeout) => {}
            }
            let len = file.metadata()?.len();
            if len == copied {
                return Err(io::ErrorKind::TimedOut.into());
            }
            copied = len;
        }
    }
}

/// Kernels and initial RAM disks in the commands of this host's runs.
fn earlier_files(state_dir: &Path) -> BTreeSet<PathBuf> {
    let runs = fs::read_dir(state_dir.join("runs")).into_iter().flatten().flatten();
    let records = runs.filter_map(|run| RunDir::new(run.path()).record().ok());
    let options = ["-kernel", "-initrd", "--kernel", "--firmware", "--initramfs"];
    let mut files = BTreeSet::new();
    for record in records {
        let values = record.plan.command.windows(2).filter(|pair| options.contains(&pair[0].as_str()));
        files.extend(values.map(|pair| PathBuf::from(&pair[1])));
    }
    files
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt as _, symlink};

    use rustix::fs::{CWD, FileType, Mode, mknodat};

    use super::*;

    #[test]
    fn file_that_blocks_times_out_and_is_not_opened_again_meanwhile() {
        let images = Images::new(&Config::new("/no/such/folder"));
        let (unblock, blocked) = channel::<()>();
        let short = Duration::from_millis(10);
        assert_eq!(images.in_time(Path::new("/dead"), short, move || blocked.recv().is_ok()), None);
        assert_eq!(images.in_time(Path::new("/dead"), OPEN_TIMEOUT, || true), None);
        assert_eq!(images.in_time(Path::new("/alive"), OPEN_TIMEOUT, || true), Some(true));
        drop(unblock);
        while images.in_time(Path::new("/dead"), OPEN_TIMEOUT, || true).is_none() {
            thread::yield_now();
        }
    }

    #[test]
    fn qcow2_image_with_other_files_is_recognized() {
        let folder = tempfile::tempdir().unwrap();
        let names_other_files = |at: usize, value: u8| {
            let mut header = [super::super::volumes::QCOW2_MAGIC, &[0; 100]].concat();
            header[at] = value;
            fs::write(folder.path().join("a"), header).unwrap();
            Image::open(&folder.path().join("a")).unwrap().names_other_files()
        };
        assert!(names_other_files(15, 1), "a backing file");
        assert!(names_other_files(79, 4), "a data file");
        assert!(!names_other_files(79, 1));
    }

    #[test]
    fn only_regular_files_in_permitted_folders_are_opened() {
        let folder = tempfile::tempdir().unwrap();
        let path = |name: &str| folder.path().join(name);
        for name in ["images", "other", "images/data"] {
            fs::create_dir(path(name)).unwrap();
        }
        for name in ["images/a", "other/b", "images/data/store"] {
            fs::write(path(name), "content").unwrap();
        }
        mknodat(CWD, path("images/pipe"), FileType::Fifo, Mode::RUSR, 0).unwrap();
        symlink(path("other/b"), path("images/link")).unwrap();
        let config = Config {
            image_dirs: vec![path("images")],
            data_dir: path("images/data"),
            ..Config::new(path("images/data/vms"))
        };
        let images = Images::new(&config);
        let reason = |images: &Images, file: &Path| images.open("base", file).err().unwrap_or_default();
        assert_eq!(reason(&images, &path("images/a")), "");
        for (file, expected) in [
            (path("other/b"), "is not in a folder for images"),
            (path("images/link"), "is not in a folder for images"),
            (path("images/../other/b"), "start \"blixard node\" with --image-dir"),
            (path("images/data/store"), "is in the data directory"),
            (path("images"), "not a regular file"),
            (path("images/pipe"), "not a regular file"),
            ("/dev/zero".into(), "not a regular file"),
        ] {
            let reason = reason(&images, &file);
            assert!(reason.contains(expected), "{reason}");
        }
        let everywhere = Images::new(&Config { image_dirs: Vec::new(), ..config });
        assert_eq!(reason(&everywhere, &path("other/b")), "");
        assert!(reason(&everywhere, &path("images/data/store")).contains("is in the data directory"));
    }

    #[test]
    fn secrets_outside_the_data_directory_are_refused() {
        let folder = tempfile::tempdir().unwrap();
        let path = |name: &str| folder.path().join(name);
        for name in ["secrets", "pools"] {
            fs::create_dir(path(name)).unwrap();
            fs::write(path(name).join("key"), "secret").unwrap();
        }
        let (secrets_dir, pool_dir) = (path("secrets"), path("pools"));
        let config = Config { image_dirs: Vec::new(), secrets_dir, pool_dir, ..Config::new(path("data")) };
        for file in [path("secrets/key"), path("pools/key"), "/proc/self/environ".into()] {
            let reason = Images::new(&config).open("base", &file).unwrap_err();
            assert!(reason.contains("which has secrets of the node"), "{reason}");
        }
    }

    /// The hypervisor opens the path again at each start. It could lead to the node's key by then.
    #[test]
    fn path_that_another_user_can_change_is_refused() {
        let folder = tempfile::tempdir().unwrap();
        let path = |name: &str| folder.path().join(name);
        for name in ["images", "shared"] {
            fs::create_dir(path(name)).unwrap();
            fs::set_permissions(path(name), fs::Permissions::from_mode(0o777)).unwrap();
        }
        fs::write(path("images/a"), "content").unwrap();
        symlink("../images/a", path("shared/link")).unwrap();
        symlink("shared/link", path("indirect")).unwrap();
        let images = Images::new(&Config { image_dirs: vec![path("images")], ..Config::new(path("data")) });
        images.open("initrd", &path("images/a")).unwrap();
        for file in ["shared/link", "indirect", "images/../shared/link"] {
            let reason = images.open("initrd", &path(file)).unwrap_err();
            assert!(reason.contains("other users can change"), "{reason}");
        }
    }
}
