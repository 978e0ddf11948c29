use std::io::{BufRead as _, BufReader};
use std::process::{Child, Command, Stdio};

use super::*;
use crate::hypervisor::tool;
use crate::hypervisor::volumes::qemu_img;

/// A running `qemu-storage-daemon`.
struct Server {
    process: Child,
    disks: DiskServer,
    folder: tempfile::TempDir,
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

impl Server {
    /// `None` if this machine lacks a program. Debian has them in two packages.
    fn start() -> Option<Self> {
        let programs = ["qemu-storage-daemon", "qemu-io"];
        if let Some(missing) = programs.into_iter().find(|name| tool::find(name).is_none()) {
            eprintln!("skipped: {missing} is not installed");
            return None;
        }
        let folder = tempfile::tempdir().unwrap();
        let disks = DiskServer { folder: folder.path().into(), monitor: folder.path().join("monitor.sock") };
        Some(Self { process: spawn(&disks), disks, folder })
    }

    fn restart(&mut self) {
        self.process.kill().unwrap();
        self.process.wait().unwrap();
        let _ = fs::remove_file(&self.disks.monitor);
        self.process = spawn(&self.disks);
    }

    fn address(&self, export: &str) -> String {
        format!("nbd+unix:///{export}?socket={}", self.folder.path().join("nbd.sock").display())
    }

    /// Runs a command of `qemu-io` on an export.
    fn io(&self, export: &str, command: &str) -> bool {
        let address = self.address(export);
        let outcome = Command::new("qemu-io").args(["-f", "raw", "-c", command, &address]).output().unwrap();
        outcome.status.success() && !String::from_utf8_lossy(&outcome.stdout).contains("failed")
    }
}

/// With `wait=off`, an early connection can hang or crash the server.
fn spawn(disks: &DiskServer) -> Child {
    let (nbd, monitor) = (disks.folder.join("nbd.sock"), disks.monitor.display());
    let process = Command::new("qemu-storage-daemon")
        .args(["--nbd-server", &format!("addr.type=unix,addr.path={}", nbd.display())])
        .args([
            "--chardev",
            &format!("socket,id=m,path={monitor},server=on,wait=on"),
            "--monitor",
            "chardev=m",
        ])
        .stdin(Stdio::null())
        .spawn()
        .unwrap();
    disks.connect().unwrap();
    process
}

#[test]
fn disk_is_open_only_for_the_last_run() {
    let Some(mut server) = Server::start() else { return };
    let size = Some(Size(1 << 20));
    server.disks.open("web.data", "vm12.e3", size).unwrap();
    assert!(server.io("web.data.vm12.e3", "write -P 1 0 64k"));
    server.disks.open("web.data", "vm12.e10", Some(Size(2 << 20))).unwrap();
    assert!(!server.io("web.data.vm12.e3", "write -P 2 0 64k"), "the earlier run has lost the disk");
    assert!(server.io("web.data.vm12.e10", "read -P 1 0 64k"), "the data is still there");
    assert!(server.io("web.data.vm12.e10", "write -P 1 1M 64k"), "it has grown");
    let refused = server.disks.open("web.data", "vm12.e3", size).unwrap_err();
    assert!(refused.starts_with("vm12.e10 has opened the disk web.data already"), "{refused}");
    server.restart();
    assert!(!server.io("web.data.vm12.e10", "read 0 64k"));
    assert_eq!(server.disks.reopen().unwrap(), [("web.data".into(), Ok(()))].into());
    assert!(server.io("web.data.vm12.e10", "read -P 1 0 64k"));
    // The run may start again under the same epoch.
    server.disks.open("web.data", "vm12.e10", None).unwrap();
    assert!(server.io("web.data.vm12.e10", "read -P 1 0 64k"));
}

#[test]
fn wrong_names_are_refused_before_anything_happens() {
    let folder = tempfile::tempdir().unwrap();
    let server = DiskServer { folder: folder.path().into(), monitor: folder.path().join("none") };
    for (disk, run, reason) in [
        ("../x.data", "vm1.e1", "invalid disk \"../x.data\": write VM.VOLUME, as in web.data"),
        ("web", "vm1.e1", "invalid disk \"web\": write VM.VOLUME, as in web.data"),
        ("web.data", "3", "invalid run \"3\": write it as in vm12.e3"),
        ("web.data", "vm1.e1.x", "invalid run \"vm1.e1.x\": write it as in vm12.e3"),
    ] {
        assert_eq!(server.open(disk, run, None).unwrap_err(), reason);
    }
    assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 0);
}

#[test]
fn fence_works_with_hundreds_of_disks() {
    let Some(server) = Server::start() else { return };
    for vm in 0..400 {
        fs::write(server.disks.path(&format!("web-{vm}.data")), [1; 512]).unwrap();
        fs::write(server.disks.run_path(&format!("web-{vm}.data")), format!("vm{vm}.e1")).unwrap();
    }
    server.disks.reopen().unwrap();
    server.disks.open("web-7.data", "vm7.e2", None).unwrap();
    assert!(server.io("web-7.data.vm7.e2", "read -P 1 0 512"));
    assert!(server.io("web-399.data.vm399.e1", "read -P 1 0 512"));
}

#[test]
fn damaged_record_does_not_keep_other_disks_closed() {
    let Some(mut server) = Server::start() else { return };
    for disk in ["db.data", "web.data"] {
        server.disks.open(disk, "vm1.e1", Some(Size(1 << 20))).unwrap();
    }
    fs::write(server.disks.run_path("db.data"), "").unwrap();
    server.restart();
    assert!(server.disks.reopen().unwrap()["db.data"].as_ref().unwrap_err().contains("is damaged"));
    assert!(server.io("web.data.vm1.e1", "read 0 64k") && !server.io("db.data.vm1.e1", "read 0 64k"));
}

/// After a power loss of the server, QEMU connects again and does not repeat such writes.
#[test]
fn acknowledged_write_is_synced_without_a_flush_of_the_guest() {
    if tool::find("strace").is_none() {
        return eprintln!("skipped: strace is not installed");
    }
    let Some(server) = Server::start() else { return };
    server.disks.open("web.data", "vm1.e1", Some(Size(1 << 20))).unwrap();
    let mut strace = Command::new("strace");
    strace.args(["-f", "-e", "fdatasync,pwritev2", "-p", &server.process.id().to_string()]);
    let mut strace = strace.stderr(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(strace.stderr.take().unwrap()).lines().map(Result::unwrap);
    let is_attached = lines.next().unwrap().contains("attached");
    // The client flushes only at its end.
    let writes = ["bench", "-w", "-f", "raw", "-c", "20", "-d", "1", &server.address("web.data.vm1.e1")];
    qemu_img(&writes, CLOSE_MAX).unwrap();
    drop(server);
    let calls: String = lines.collect();
    strace.wait().unwrap();
    if !is_attached {
        return eprintln!("skipped: this user cannot trace a process");
    }
    assert!(calls.matches("fdatasync(").chain(calls.matches("RWF_DSYNC")).count() >= 20, "{calls}");
}
