//! VMs as files: `apply` before it changes anything, `vm show -o toml` and `vm edit`.

use std::path::Path;

use blixard::cli::vm_file;

use super::*;

const ALL_KEYS: &str = r#"
[[vm]]
name = "job"
start = false
memory = 100
restart = "never"
failover = "wait"
on_isolation = "run"
local_volume = true
priority = -3
spread = "zone"
anti_affinity = "host"
labels = { "a.b" = "c" }
secrets = { "db.key" = { keep = true } }
process = { command = ["sh", "-c", "echo \"'\n"], env = { A = "b" }, workdir = "/tmp" }

[[vm]]
name = "db"
vcpus = 3
memory = "2GiB"
balloon = "1GiB"
ports = ["8080:80", "53:53/udp"]
wait = "http://:80/health"
boot_timeout = "90s"
unhealthy_after = "1500ms"
requires = { zone = "a" }
snapshots = { every = "90m", keep = 2 }
[vm.qemu]
kernel = "/k"
network = "private"
disks = [{ volume = "a", size = "1GiB" }]
shared_disks = [{ volume = "b", pool = "fast" }]

[[vm]]
name = "nixos"
memory = 512
microvm-nix = { file = "{ ... }:\n{ }\n", base = "./base" }

[[vm]]
name = "cloud"
memory = 512
cloud-hypervisor = { kernel = "/k", tap = "tap0" }
"#;

#[test]
fn printed_file_has_the_same_specs() {
    let vms = vm_file::read_all("vms.toml", ALL_KEYS, Path::new("/here")).unwrap();
    assert_eq!(vms.len(), 4);
    for vms in vms.chunks(1).chain([&vms[..]]) {
        let text = vm_file::print(vms).unwrap();
        assert_eq!(
            vm_file::read_all("printed", &text, Path::new("/elsewhere")).as_deref(),
            Ok(vms),
            "{text}"
        );
    }
}

#[test]
fn broken_file_changes_nothing_and_is_no_plan() {
    let cli = TestCli::new();
    let vm = "memory = 64\nprocess.command = ['true']\n";
    cli.write("empty", "");
    for broken in [
        format!("[[vm]]\nname = 'a'\n{vm}[[vm]]\nname = 'b'\nvcpus = 0\n{vm}"),
        format!("[[vm]]\n{vm}"),
        format!("[[vm]]\nname = 'a'\n{vm}[labels]"),
        format!("name = 'vm'\n{vm}"),
        format!("{vm}secrets.key.keep = true"),
        format!("{vm}secrets.key = 'empty'"),
        format!("{vm}secrets.blixard-identity = 'vm.toml'"),
    ] {
        cli.write("web.toml", &broken);
        cli.show("apply . --dry-run");
        assert_eq!(cli.command("apply -f .").output().unwrap().status.code(), Some(2), "{broken}");
    }
    assert_eq!(cli.command("apply vm.toml --prune --dry-run").output().unwrap().status.code(), Some(1));
    cli.show("apply vm.toml --dry-run");
    cli.state(|state| assert!(state.ids.is_empty()));
    cli.check(&expect![[r#"
        $ apply . --dry-run
        err: error[BLX-CLI-001]: ./web.toml:7:9: `vcpus`: a VM has at least 1
        exit: 1
        $ apply . --dry-run
        err: error[BLX-CLI-001]: ./web.toml:1:1: `vm`: the key `name` is missing
        exit: 1
        $ apply . --dry-run
        err: error[BLX-CLI-001]: ./web.toml:5:1: `labels`: belongs to no VM: move it below a [[vm]], and write a table as [vm.labels]
        exit: 1
        $ apply . --dry-run
        err: error[BLX-CLI-001]: VM "vm" is in ./vm.toml, and again in ./web.toml: remove one
        exit: 1
        $ apply . --dry-run
        err: error[BLX-CLI-001]: VM "web" has no value of the secret "key" to keep: name a file with it
        exit: 1
        $ apply . --dry-run
        err: error[BLX-CLI-001]: ./web.toml:3:15: `key`: HERE/./empty is empty: write the secret into it
        exit: 1
        $ apply . --dry-run
        err: error[BLX-CLI-001]: ./web.toml:3:28: `blixard-identity`: this name is reserved for the VM's SSH keys: choose another one
        exit: 1
        $ apply vm.toml --dry-run
        out: vm: create and start
        out: 1 to create, 0 unchanged
        exit: 2
    "#]]);
}

#[test]
fn interrupted_apply_is_finished_by_the_next_one() {
    let cli = TestCli::new();
    cli.run("vm create vm --config vm.toml");
    cli.show("vm show vm -o toml");
    cli.show("apply .");
    cli.show("apply . --dry-run");
    cli.check(&expect![[r#"
        $ vm show vm -o toml
        out: name = "vm"
        out: start = false
        out: vcpus = 1
        out: memory = "64MiB"
        out: 
        out: [process]
        out: command = ["true"]
        exit: 0
        $ apply .
        out: vm: start
        out: 1 to start, 0 unchanged
        err: All changes are applied.
        exit: 0
        $ apply . --dry-run
        out: No changes.
        exit: 0
    "#]]);
}

#[test]
fn edit_updates_the_vm_and_keeps_only_a_refused_draft() {
    let cli = TestCli::new();
    cli.run("vm create web --config vm.toml");
    for (editor, exit, drafts) in
        [("false", 2, 0), ("sed -i s/64MiB/1GiB/", 0, 0), ("sed -i s/web/db/", 2, 1)]
    {
        let folder = tempfile::tempdir().unwrap();
        let mut edit = cli.command("vm edit web");
        edit.env("EDITOR", editor).env("TMPDIR", folder.path()).env("PATH", std::env::var("PATH").unwrap());
        let output = edit.output().unwrap();
        assert_eq!(output.status.code(), Some(exit), "{}", printed(&output));
        assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), drafts, "{editor}");
    }
    cli.state(|state| {
        assert_eq!(state.vms["web"].spec.as_ref().unwrap().resources.unwrap().memory_mib, 1_024);
    });
}

#[test]
fn result_that_meets_a_full_disk_is_an_error_but_a_closed_pipe_is_not() {
    let cli = TestCli::new();
    let list = |out: std::process::Stdio| cli.command("vm list -o json").stdout(out).output().unwrap();
    let full = super::printed(&list(std::fs::File::create("/dev/full").unwrap().into()));
    assert!(full.contains("No space left") && full.ends_with("exit: 1\n"), "{full}");
    let (_, closed) = std::io::pipe().unwrap();
    assert_eq!(super::printed(&list(closed.into())), "exit: 0\n");
}
