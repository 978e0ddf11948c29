use std::process::{Child, Command, Stdio};

use super::*;
use crate::hypervisor::tool;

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

    /// Runs a command of `qemu-io` on an export.
    fn io(&self, export: &str, command: &str) -> bool {
        let address =
            format!("nbd+unix:///{export}?socket={}", self.folder.path().join("nbd.sock").display());
        let outcome = Command::new("qemu-io").args(["-f", "raw", "-c", command, &address]).output().unwrap();
        outcome.status.success() && !String::from_utf8_lossy(&outcome.stdout).contains("failed")
    }
}

fn spawn(disks: &DiskServer) -> Child {
    let (nbd, monitor) = (disks.folder.join("nbd.sock"), disks.monitor.display());
    let process = Command::new("qemu-storage-daemon")
        .args(["--nbd-server", &format!("addr.type=unix,addr.path={}", nbd.display())])
        .args([
            "--chardev",
            &format!("socket,id=m,path={monitor},server=on,wait=off"),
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
    assert_eq!(server.disks.reopen().unwrap(), ["web.data"]);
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
