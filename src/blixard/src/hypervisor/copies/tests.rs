use std::os::unix::fs::FileExt as _;
use std::os::unix::net::UnixListener;
use std::process::Command;

use blixard_node::hypervisor::Run;
use blixard_node::ids::{Epoch, VmId};
use tempfile::TempDir;

use super::super::run_dir::{FORMAT, Plan, Record as RunRecord, RunDir};
use super::super::tool;
use super::super::volumes::{MONITOR_SOCKET, Size, qemu_img};
use super::archive::{Form, Place};
use super::*;

fn name(text: &str) -> VmName {
    VmName::new(text).unwrap()
}

/// A host with volumes of the VM "db".
struct Host {
    folder: TempDir,
    copies: Copies,
}

impl Host {
    fn new() -> Self {
        Self::at(tempfile::tempdir().unwrap())
    }

    fn at(folder: TempDir) -> Self {
        let state = StateDir::open(folder.path()).unwrap();
        let host = Self { folder, copies: Copies::new(state, NodeId(1)) };
        create_private_folder(&host.path("db")).unwrap();
        host.write("old");
        host
    }

    fn path(&self, vm: &str) -> PathBuf {
        self.folder.path().join("volumes").join(vm)
    }

    fn write(&self, content: &str) {
        fs::write(self.path("db/data.raw"), content).unwrap();
        fs::write(self.path("db/log.raw"), content).unwrap();
    }

    fn content(&self, vm: &str) -> (String, String) {
        let read = |disk| fs::read_to_string(self.path(vm).join(disk)).unwrap();
        (read("data.raw"), read("log.raw"))
    }

    fn snapshot(&self, snapshot: &str) -> Result<Snapshot, CopyError> {
        self.copies.snapshot(&name("db"), &name(snapshot), &mut |_| Ok(()))
    }

    fn restore(&self, snapshot: &str) -> Result<(), CopyError> {
        self.copies.restore(&name("db"), &name(snapshot), &mut |_| Ok(()))
    }

    fn export(&self) -> Vec<u8> {
        let mut file = Vec::new();
        self.copies.export(&name("db"), None, Form::complete(), &mut file, &mut |_| Ok(())).unwrap();
        file
    }

    fn import(&self, vm: &str, replace: bool, file: &[u8]) -> Result<(), CopyError> {
        self.copies.import(&name(vm), replace, file, &mut |_| Ok(()))
    }

    /// Copies the volumes of "db" from another host. The connection breaks after `len` bytes. Returns how many
    /// have arrived.
    fn fetch(&self, from: &Self, len: usize) -> (usize, Result<(), CopyError>) {
        self.fetch_and_watch(from, len, &mut |_| Ok(()))
    }

    fn fetch_and_watch(&self, from: &Self, len: usize, watch: Watch<'_>) -> (usize, Result<(), CopyError>) {
        let mut sent = 0;
        let connect = |held: HeldDisks| {
            let mut known = Vec::new();
            held.read(|blocks| {
                known.push(blocks);
                Ok(())
            })
            .unwrap();
            let mut known = known.into_iter();
            let known = Known::new(move || Ok(known.next()));
            let form = Form { place: Place::default(), known, is_transfer: true };
            let mut file = Vec::new();
            from.copies.export(&name("db"), None, form, &mut file, &mut |_| Ok(()))?;
            file.truncate(len);
            sent = file.len();
            Ok(io::Cursor::new(file))
        };
        let fetched = self.copies.fetch(&name("db"), connect, watch);
        (sent, fetched)
    }

    /// Records a run of the VM, without processes.
    fn run(&self, vm: &str) -> RunDir {
        self.run_command(vm, Vec::new())
    }

    fn run_command(&self, vm: &str, command: Vec<String>) -> RunDir {
        let run = Run { vm: VmId(1), epoch: Epoch(1) };
        let dir = self.copies.state.attempt(run, "0123456789");
        let record = RunRecord {
            format: FORMAT,
            run: run.into(),
            name: vm.into(),
            token: "0123456789".into(),
            boot: "b".into(),
            deadline: 0,
            plan: Plan { command, ..Plan::default() },
        };
        dir.create(&record).unwrap();
        dir
    }
}

fn code<T>(result: Result<T, CopyError>) -> &'static str {
    result.map_or_else(|error| error.code(), |_| "ok")
}

#[test]
fn snapshot_is_restored_to_the_vm_and_copied_to_another() {
    let host = Host::new();
    let snapshot = host.snapshot("monday").unwrap();
    assert_eq!((snapshot.bytes, snapshot.guest), (6, GuestState::Stopped));
    assert_eq!(code(host.snapshot("monday")), "BLX-VOL-007");
    host.write("new");
    fs::write(host.path("db/later.raw"), "").unwrap();
    host.restore("monday").unwrap();
    assert_eq!(host.content("db"), ("old".into(), "old".into()));
    assert!(!host.path("db/later.raw").exists(), "volumes are replaced as a whole");
    let copy = |to: &str| host.copies.copy_to((&name("db"), &name("monday")), &name(to), &mut |_| Ok(()));
    copy("copy").unwrap();
    assert_eq!(host.content("copy"), ("old".into(), "old".into()));
    assert_eq!(code(copy("copy")), "BLX-VOL-004");
    assert_eq!(host.copies.snapshots(None).unwrap(), [snapshot]);
    host.copies.delete_snapshot(&name("db"), &name("monday")).unwrap();
    assert_eq!(code(host.restore("monday")), "BLX-VOL-006");
    assert_eq!(host.copies.snapshots(Some(&name("db"))).unwrap(), []);
}

#[test]
fn restore_does_not_remove_a_folder_that_no_snapshot_contains() {
    let host = Host::new();
    fs::create_dir(host.path("db/share")).unwrap();
    fs::write(host.path("db/share/letter"), "only copy").unwrap();
    host.snapshot("monday").unwrap();
    host.write("new");
    let error = host.restore("monday").unwrap_err().to_string();
    assert!(error.contains("db/share: move it elsewhere"), "{error}");
    assert_eq!(host.content("db"), ("new".into(), "new".into()));
    fs::remove_file(host.path("db/share/letter")).unwrap();
    host.restore("monday").unwrap();
}

#[test]
fn volumes_of_a_running_or_busy_vm_are_not_replaced() {
    let host = Host::new();
    host.snapshot("monday").unwrap();
    let file = host.export();
    let lock = host.copies.lock(&name("db")).unwrap();
    assert_eq!(code(host.restore("monday")), "BLX-VOL-001");
    drop(lock);
    let run = host.run("db");
    assert_eq!(code(host.restore("monday")), "BLX-VOL-002");
    assert_eq!(code(host.import("db", true, &file)), "BLX-VOL-002");
    assert_eq!(code(host.copies.delete_volumes(&name("db"))), "BLX-VOL-002");
    assert_eq!(code(host.snapshot("tuesday")), "BLX-VOL-009", "nobody can pause it");
    run.remove().unwrap();
    host.restore("monday").unwrap();
}

#[test]
fn damaged_import_changes_nothing_and_leaves_nothing() {
    let host = Host::new();
    let file = host.export();
    host.write("new");
    assert_eq!(code(host.import("db", false, &file)), "BLX-VOL-004");
    assert_eq!(code(host.import("db", true, &file[..file.len() - 1])), "BLX-VOL-010");
    assert_eq!(host.content("db").0, "new");
    host.import("db", true, &file).unwrap();
    host.import("other", false, &file).unwrap();
    assert_eq!(
        (host.content("db"), host.content("other")),
        (("old".into(), "old".into()), ("old".into(), "old".into()))
    );
    assert_eq!(fs::read_dir(host.path(".drafts")).unwrap().count(), 0);
    host.copies.delete_volumes(&name("other")).unwrap();
    assert!(!host.path("other").exists());
}

#[test]
fn imported_disk_cannot_name_files_of_the_host() {
    let host = Host::new();
    let image = copy_file::create(&host.path("db/root.ephemeral.qcow2")).unwrap();
    // A qcow2 image with a base.
    let header = [super::super::volumes::QCOW2_MAGIC, &[0, 0, 0, 3], &[0, 0, 0, 0, 0, 0, 0, 104]].concat();
    image.write_all_at(&header, 0).unwrap();
    image.set_len(4_096).unwrap();
    let disks =
        [("root.ephemeral.qcow2".to_owned(), fs::File::open(host.path("db/root.ephemeral.qcow2")).unwrap())];
    let mut file = Vec::new();
    archive::pack("db", &disks, Form::complete(), &mut file, &mut |_| Ok(())).unwrap();
    let refused = host.import("other", false, &file).unwrap_err();
    assert!(refused.to_string().contains("needs other files"), "{refused}");
    assert!(!host.path("other").exists());
}

#[test]
fn drafts_of_an_earlier_daemon_are_removed() {
    let host = Host::new();
    std::mem::forget(host.copies.new_draft().unwrap());
    remove_drafts(host.folder.path());
    assert!(!host.path(".drafts").exists());
    purge(host.folder.path(), &name("db")).unwrap();
}

#[test]
fn broken_copy_from_another_host_is_continued() {
    const MIB: usize = 1 << 20;
    let (from, to) = (Host::new(), Host::new());
    let data: Vec<u8> = (0..8 * MIB).map(|at| (at >> 18) as u8 | 1).collect();
    fs::write(from.path("db/data.raw"), &data).unwrap();
    let (sent, broken) = to.fetch(&from, 5 * MIB);
    assert_eq!((sent, code(broken)), (5 * MIB, "BLX-VOL-010"));
    assert_eq!(to.content("db").0, "old", "the old volumes still count");
    remove_drafts(to.folder.path());
    fetch::remove_abandoned(to.folder.path());
    let (sent, done) = to.fetch(&from, usize::MAX);
    done.unwrap();
    assert!((3 * MIB..4 * MIB).contains(&sent), "sent {sent} bytes again");
    assert!(fs::read(to.path("db/data.raw")).unwrap() == data);
    assert!(!to.path(".partial/db").exists());

    // The next copy uses the old volumes.
    fs::File::options().write(true).open(from.path("db/data.raw")).unwrap().write_all_at(b"new", 9).unwrap();
    let (sent, done) = to.fetch(&from, usize::MAX);
    done.unwrap();
    assert!(sent < MIB / 2, "sent {sent} bytes again");
    assert_eq!(&fs::read(to.path("db/data.raw")).unwrap()[9..12], b"new");
    let run = to.run("db");
    assert_eq!(code(to.fetch(&from, usize::MAX).1), "BLX-VOL-002");
    run.remove().unwrap();
}

#[test]
fn abandoned_copy_is_removed_after_a_day() {
    let (from, to) = (Host::new(), Host::new());
    let _ = to.fetch(&from, 200);
    let partial = to.path(".partial/db");
    let written = |age: u64| {
        for disk in fs::read_dir(&partial).unwrap() {
            let disk = fs::File::options().write(true).open(disk.unwrap().path()).unwrap();
            disk.set_modified(SystemTime::now() - Duration::from_secs(age)).unwrap();
        }
    };
    written(23 * 3_600);
    fetch::remove_abandoned(to.folder.path());
    assert!(partial.exists());
    written(25 * 3_600);
    fetch::remove_abandoned(to.folder.path());
    assert!(!partial.exists());
}

/// A file system with 64 MiB in memory.
struct SmallDisk(PathBuf);

impl SmallDisk {
    /// Returns `None` if this user cannot mount.
    fn mount() -> Option<(Self, TempDir)> {
        let folder = tempfile::tempdir().unwrap();
        let mut mount = Command::new("mount");
        mount.args(["-t", "tmpfs", "-o", "size=64m,nr_inodes=1000", "tmpfs"]).arg(folder.path());
        if mount.output().is_ok_and(|done| done.status.success()) {
            return Some((Self(folder.path().into()), folder));
        }
        eprintln!("skipped: this user cannot mount a small file system");
        None
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("--lazy").arg(&self.0).output();
    }
}

#[test]
fn copy_ends_before_the_disk_is_full_and_continues_when_there_is_space() {
    const MIB: usize = 1 << 20;
    let Some((_disk, folder)) = SmallDisk::mount() else { return };
    let (from, to) = (Host::new(), Host::at(folder));
    fs::write(from.path("db/data.raw"), vec![7; 70 * MIB]).unwrap();
    let refused = to.fetch(&from, usize::MAX).1.unwrap_err();
    assert!(refused.to_string().contains("the copy needs 69 MiB"), "{refused}");

    fs::write(from.path("db/data.raw"), vec![7; 30 * MIB]).unwrap();
    let other = to.path("other");
    let broken = to.fetch_and_watch(&from, usize::MAX, &mut |progress| {
        // Something else fills the disk after a third of the copy.
        if progress.copied == 10 * MIB as u64 { fs::write(&other, vec![1; 50 * MIB]) } else { Ok(()) }
    });
    let error = broken.1.unwrap_err();
    assert!(error.code() == "BLX-VOL-008" && error.to_string().contains("needs 19 MiB"), "{error}");
    assert_eq!(to.content("db").0, "old", "the old volumes still count");
    fs::remove_file(&other).unwrap();
    let (sent, done) = to.fetch(&from, usize::MAX);
    done.unwrap();
    assert!((19 * MIB..21 * MIB).contains(&sent), "sent {sent} bytes again");

    // The host removes the parts of a broken copy if its disk is nearly full.
    let _ = from.fetch(&to, 100);
    let _ = to.fetch(&from, 100);
    let partial = to.path(".partial/db");
    assert!(partial.exists());
    fs::write(&other, vec![1; 28 * MIB]).unwrap();
    fetch::remove_abandoned(to.folder.path());
    assert!(!partial.exists());
}

fn resize(host: &Host, disk: &str, size: u64) -> Result<u64, CopyError> {
    host.copies.resize(&name("db"), disk, Size(size)).map(|before| before.0)
}

#[test]
fn disk_of_stopped_vm_grows_and_never_shrinks() {
    let host = Host::new();
    assert_eq!(resize(&host, "data", 1 << 20).unwrap(), 3);
    assert_eq!(resize(&host, "data.raw", 1 << 20).unwrap(), 1 << 20, "nothing is left to do");
    let disk = fs::read(host.path("db/data.raw")).unwrap();
    assert!(disk.len() == 1 << 20 && disk.starts_with(b"old\0"));
    let refused = resize(&host, "data", 4_096).unwrap_err();
    assert_eq!(
        refused.to_string(),
        "disk \"data\" of VM \"db\" has 1MiB, and disks never shrink to 4KiB: choose a larger size"
    );
    let refused = resize(&host, "dat", 1 << 20).unwrap_err().to_string();
    assert!(refused.contains("no disk \"dat\" here: its disks are data.raw, log.raw"), "{refused}");
    // Not under QEMU.
    let run = host.run("db");
    assert_eq!(code(resize(&host, "data", 1 << 21).map(drop)), "BLX-VOL-002");
    run.remove().unwrap();
}

#[test]
fn disk_is_given_to_another_stopped_vm() {
    let host = Host::new();
    let attach = |disk: &str, to: &str, rename: Option<&str>| {
        host.copies.attach((&name("db"), disk), &name(to), rename)
    };
    attach("data", "web", None).unwrap();
    assert_eq!(fs::read_to_string(host.path("web/data.raw")).unwrap(), "old");
    assert!(!host.path("db/data.raw").exists());
    fs::write(host.path("db/data.qcow2"), "new").unwrap();
    let refused = attach("data", "web", None).unwrap_err();
    assert!(refused.code() == "BLX-VOL-015" && refused.to_string().contains("--rename"), "{refused}");
    assert!(attach("data", "web", Some("../x")).unwrap_err().to_string().contains("invalid volume"));
    attach("data", "web", Some("more")).unwrap();
    assert_eq!(fs::read_to_string(host.path("web/more.qcow2")).unwrap(), "new");
    for vm in ["db", "web"] {
        let run = host.run(vm);
        assert_eq!(code(attach("log", "web", None)), "BLX-VOL-002", "{vm} runs");
        run.remove().unwrap();
    }
    attach("log", "web", None).unwrap();
    assert_eq!(code(attach("log", "web", None)), "BLX-VOL-003");
}

/// QEMU without a guest.
struct Qemu(std::process::Child);

impl Drop for Qemu {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn disk_grows_while_qemu_starts_and_while_it_runs() {
    let Some(program) = tool::find("qemu-system-x86_64").filter(|_| tool::find("qemu-img").is_some()) else {
        eprintln!("skipped: QEMU is not installed");
        return;
    };
    // The first start of QEMU on a machine can be slow.
    Command::new(&program).arg("--version").output().unwrap();
    let host = Host::new();
    let folder = host.path("db");
    let root = folder.join("root.qcow2").display().to_string();
    qemu_img(&["create", "-q", "-f", "qcow2", &root, "1M"], Duration::from_secs(10)).unwrap();
    let drive = |id: &str, file: &str, format: &str| {
        let file = folder.join(file).display().to_string();
        ["-drive".to_owned(), format!("id={id},if=none,file={file},format={format}")]
    };
    let monitor = folder.join(MONITOR_SOCKET);
    let socket = format!("socket,id=copies,path={},server=on,wait=off", monitor.display());
    let run = host.run_command("db", vec![socket.clone()]);
    // This socket refuses connections, like that of QEMU before it listens.
    drop(UnixListener::bind(&monitor).unwrap());
    let qemu = Qemu(
        Command::new(program)
            .args(["-nodefaults", "-S", "-display", "none", "-mon", "chardev=copies,mode=control"])
            .args(drive("disk0", "data.raw", "raw").iter().chain(&drive("disk1", "root.qcow2", "qcow2")))
            .args(["-device", "virtio-blk-pci,drive=disk0", "-device", "virtio-blk-pci,drive=disk1"])
            .args(["-chardev", &socket])
            .spawn()
            .unwrap(),
    );
    assert_eq!(resize(&host, "data", 1 << 21).unwrap(), 3);
    assert_eq!(resize(&host, "root", 1 << 22).unwrap(), 1 << 20);
    assert_eq!(resize(&host, "root", 1 << 22).unwrap(), 1 << 22);
    assert_eq!(fs::metadata(folder.join("data.raw")).unwrap().len(), 1 << 21);
    drop(qemu);
    let refused = resize(&host, "data", 1 << 22).unwrap_err().to_string();
    assert!(refused.contains("QEMU does not answer (Connection refused"), "{refused}");
    run.remove().unwrap();
}

#[test]
fn old_scheduled_snapshots_are_removed_and_others_stay() {
    let host = Host::new();
    let take = |name: &str, scheduled: bool| {
        let snapshot = VmName::new(name).unwrap();
        host.copies.take_snapshot(&self::name("db"), &snapshot, scheduled, &mut |_| Ok(())).unwrap();
        thread::sleep(Duration::from_millis(2));
    };
    take("mine", false);
    for number in 1..=4 {
        take(&format!("auto-{number}"), true);
    }
    let names = || {
        let all = host.copies.snapshots(Some(&name("db"))).unwrap();
        all.into_iter().map(|snapshot| snapshot.name.to_string()).collect::<Vec<_>>()
    };
    let mut scheduler = schedule::Scheduler::new(host.copies.clone());
    scheduler.run();
    assert_eq!(names().len(), 5, "there is no schedule");
    let schedule = toml::from_str("every = '1h'\nkeep = 2").unwrap();
    remember_schedule(host.folder.path(), &name("db"), Some(schedule)).unwrap();
    scheduler.run();
    assert_eq!(names(), ["mine", "auto-3", "auto-4"]);
    remember_schedule(host.folder.path(), &name("db"), None).unwrap();
    take("auto-5", true);
    scheduler.run();
    assert_eq!(names().len(), 4);
}

#[test]
fn nearly_full_disk_loses_old_scheduled_snapshots_but_not_the_newest() {
    let Some((_disk, folder)) = SmallDisk::mount() else { return };
    let host = Host::at(folder);
    for snapshot in ["old", "new"] {
        host.copies.take_snapshot(&name("db"), &name(snapshot), true, &mut |_| Ok(())).unwrap();
        thread::sleep(Duration::from_millis(2));
    }
    host.snapshot("mine").unwrap();
    let mut scheduler = schedule::Scheduler::new(host.copies.clone());
    let count = || host.copies.snapshots(None).unwrap().len();
    scheduler.run();
    assert_eq!(count(), 3);
    fs::write(host.path("other"), vec![1; 60 << 20]).unwrap();
    for _ in 0..3 {
        scheduler.run();
        assert_eq!(count(), 2);
    }
    assert!(!host.path(".snapshots/db/old").exists());
}

#[test]
fn guest_cannot_make_the_copies_of_a_raw_disk_unusable() {
    let (from, to) = (Host::new(), Host::new());
    let content = [volumes::QCOW2_MAGIC, &[1; 100]].concat();
    fs::write(from.path("db/data.raw"), &content).unwrap();
    to.import("copy", false, &from.export()).unwrap();
    to.fetch(&from, usize::MAX).1.unwrap();
    for disk in ["copy/data.raw", "db/data.raw"] {
        assert_eq!(fs::read(to.path(disk)).unwrap(), content);
    }
}

#[test]
fn new_disk_is_not_removed_with_those_of_a_broken_live_move() {
    let host = Host::new();
    for vm in ["web", "new"] {
        fs::create_dir(host.path(vm)).unwrap();
        fs::write(host.path(vm).join(volumes::INCOMPLETE), "").unwrap();
    }
    host.copies.attach((&name("db"), "data"), &name("web"), None).unwrap();
    host.copies.create_disk(&name("new"), "data", Size(1), volumes::Format::Raw).unwrap();
    for vm in ["web", "new"] {
        volumes::prepare_folder(&host.path(vm)).unwrap();
        assert!(host.path(vm).join("data.raw").exists(), "{vm}");
    }
}

/// The cluster may not know that the VM runs, if its host is cut off.
#[test]
fn volumes_of_a_running_vm_do_not_move() {
    let (from, to) = (Host::new(), Host::new());
    from.run("db");
    assert_eq!(code(to.fetch(&from, usize::MAX).1), "BLX-VOL-002");
}

#[test]
fn subfolder_on_either_host_prevents_a_move_before_the_copy() {
    let (with, without) = (Host::new(), Host::new());
    fs::create_dir(with.path("db/share")).unwrap();
    fs::write(with.path("db/share/letter"), "only copy").unwrap();
    for (from, to) in [(&with, &without), (&without, &with)] {
        let (sent, refused) = to.fetch(from, usize::MAX);
        assert!(refused.unwrap_err().to_string().contains("db/share: move it elsewhere"));
        assert_eq!(sent, 0);
    }
}

#[test]
fn snapshot_is_deleted_on_a_disk_without_room_for_a_folder() {
    let Some((_disk, folder)) = SmallDisk::mount() else { return };
    let host = Host::at(folder);
    host.snapshot("monday").unwrap();
    let full = (0..).find_map(|number| fs::write(host.path(&number.to_string()), "").err());
    assert_eq!(full.unwrap().kind(), io::ErrorKind::StorageFull);
    // On a full ext4, too, the empty file of the lock fits, and a folder does not.
    fs::remove_file(host.path("0")).unwrap();
    host.copies.delete_snapshot(&name("db"), &name("monday")).unwrap();
    assert!(!host.path(".snapshots/db/monday").exists());
}

#[test]
fn volumes_that_a_running_vm_has_created_must_not_vanish() {
    let host = Host::new();
    host.run("db");
    upkeep::record_new_volumes(&host.copies);
    fs::remove_dir_all(host.path("db")).unwrap();
    let refused = host.copies.state.used_volumes.check(host.folder.path(), &name("db")).unwrap_err();
    assert!(refused.contains("its volumes are missing"), "{refused}");
}
