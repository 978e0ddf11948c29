//! A machine that has nothing yet: no node, or no QEMU.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;

use blixard::hypervisor::{qemu, tool};
use blixard_node::request::ClusterView;

use super::cluster::{Cluster, Place};
use super::guest_output::build_guest;
use super::shell::check;

#[test]
fn run_local_starts_one_node_and_can_be_repeated() {
    let cluster = Cluster::new(1);
    let Some(kernel) = build_guest(cluster.folder()) else { return };
    cluster.write_file("image/cmdline", "name=web");
    fs::copy(kernel, cluster.folder().join("image/vmlinuz")).unwrap();
    let run = |options: &str| {
        let mut command = cluster.typed(&format!("run --local ./image web {options}"));
        command.env("BLIXARD_BIND", cluster.address(1)).env("BLIXARD_DATA_DIR", cluster.data_dir(1));
        command
    };
    let started = check(&mut run("--memory 32 -l app=web"), 0, "started a node on this machine");
    assert!(started.starts_with("web: running on node 1"));
    check(&mut run("--memory 32 -l app=web"), 0, "web: running");
    check(&mut run("--memory 64"), 4, "BLX-VM-001");
    let log = fs::read_to_string(cluster.data_dir(1).join("node.log")).unwrap();
    assert!(!log.contains("error["), "no second node has tried to start: {log}");
    cluster.write_file("web.toml", &cluster.check("vm show web -o toml", 0, "@sha256:"));
    cluster.check("apply web.toml --dry-run", 0, "No changes.");
}

#[tokio::test]
async fn options_of_run_become_a_file_that_hides_secrets() {
    if tool::find(&qemu::program()).is_none() {
        return eprintln!("skipped: run needs QEMU");
    }
    let cluster = Cluster::one().await;
    // No guest boots.
    cluster.check("cluster cordon 1", 0, "");
    let key = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIEhOvY29xHZC7aoGie2g1o+R0nA00E49t2Y79t37NCuw test";
    cluster.write_file("id.pub", key);
    cluster.write_file("id", "-----BEGIN OPENSSH PRIVATE KEY-----");
    cluster.write_file("init", "#cloud-config\npackages: [nginx]\n");
    cluster.write_file("token", "hunter2");
    cluster.write_file("disk.raw", &"x".repeat(4_096));
    cluster.check("run ./disk.raw web --ssh-key id", 2, "no public key");
    cluster.check("run ./disk.raw web -- true", 2, "no OCI image");
    let run = "vm run ./disk.raw web --cpus 2 --memory 2GiB --disk 20GiB --ssh-key id.pub -p 8080:80 \
               --user-data init -e A=b --secret token=token --network private --ephemeral --no-wait";
    cluster.check(run, 0, "web: pending");
    let file = cluster.check("vm show web -o toml", 0, key);
    for part in
        ["vcpus = 2", "2GiB", "20GiB", "8080:80", "nginx", "A = ", "wait = \"ssh", "ephemeral", "token"]
    {
        assert!(file.contains(part), "{part}");
    }
    cluster.write_file("web.toml", &file);
    cluster.check("apply web.toml --dry-run", 0, "No changes.");
    let shown = file + &cluster.check("vm show web", 0, "web.internal");
    assert!(!shown.contains("hunter2") && !shown.contains("identity"));
}

#[tokio::test]
async fn qemu_that_is_installed_later_is_offered() {
    let programs = tempfile::tempdir().unwrap();
    let install = |script: &str| {
        let program = programs.path().join(qemu::program());
        fs::write(&program, format!("#!/bin/sh\n{script}\n")).unwrap();
        fs::set_permissions(program, Permissions::from_mode(0o755)).unwrap();
    };
    // Hides the QEMU of this machine.
    install("exit 127");
    let env = vec![("PATH".to_owned(), programs.path().display().to_string())];
    let mut cluster = Cluster::at(1, Place { env, ..Place::default() });
    cluster.begin().await;
    cluster.check("run debian/13 web", 4, "No host offers the hypervisor qemu");
    install("echo QEMU emulator version 10.0.0");
    let offers = |view: &ClusterView| view.members[0].labels.contains_key("hypervisor.qemu");
    cluster.until("the host offers QEMU", offers).await;
}
