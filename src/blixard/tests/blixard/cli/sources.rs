//! Commands that create and update VMs from files and flakes.

use blixard_node::error::RequestError;
use blixard_node::spec::VmName;
use blixard_proto::error::status;
use expect_test::expect;

use super::*;

impl TestCli {
    fn payload(&self, name: &str) -> String {
        self.cluster.0.lock().unwrap().vms[name].spec.clone().unwrap().payload
    }
}

#[test]
fn vm_is_created_from_a_nix_file_or_a_flake() {
    let cli = TestCli::new();
    cli.write("web.nix", "{ ... }: { }\n");
    cli.show("vm create --config web.nix");
    assert_eq!(cli.payload("web"), "file = \"\"\"\n{ ... }: { }\n\"\"\"\n");
    cli.run("vm create db --config web.nix --vcpus 2 --memory 2GiB");
    cli.show("vm status db");
    cli.show("vm create --flake .#proxy");
    cli.run("vm create other --flake git+https://example.org/vms#web");
    assert_eq!(cli.payload("other"), "flake = \"git+https://example.org/vms#web\"\n");
    cli.write(
        "flake.toml",
        "name = 'dns'\nmemory = 512\nports = ['53:53/udp']\n[microvm-nix]\nflake = 'path:.#dns'\n",
    );
    cli.show("vm create --config flake.toml");
    cli.check(&expect![[r#"
        $ vm create --config web.nix
        out: web: created, not started
        exit: 0
        $ vm status db
        out: db: stopped for 0s
        out:   needs       2 vCPUs, 2GiB
        out:   hypervisor  microvm-nix
        out:   restart     always
        out:   failover    move
        out:   generation  1
        exit: 0
        $ vm create --flake .#proxy
        out: proxy: created, not started
        err: note: each host that runs the VM builds it from its own HERE; a git URL means the same everywhere
        exit: 0
        $ vm create --config flake.toml
        out: dns: created, not started
        err: note: each host that runs the VM builds it from its own HERE; a git URL means the same everywhere
        exit: 0
    "#]]);
}

#[test]
fn invalid_source_is_refused_before_anything_is_sent() {
    let cli = TestCli::new();
    cli.write("My VM.nix", "{ }");
    cli.write("empty.nix", " ");
    cli.write("Web.nix", "{ }");
    cli.show("vm create web");
    cli.show("vm create web --config vm.toml --flake .#web");
    cli.show("vm create --config Web.nix");
    cli.show("vm create --config empty.nix");
    cli.show("vm create --config none.nix");
    cli.show("vm create --flake github:me/vms");
    cli.show("vm create --flake github:me/vms#My_VM");
    cli.show("vm create web --flake vms#web");
    std::fs::create_dir(cli.folder.path().join("vms")).unwrap();
    cli.show("vm create web --flake vms#web");
    cli.show("vm create web --config vm.toml --memory 2GiB");
    cli.show("vm create web --config web.nix --memory 2GB");
    cli.state(|state| assert!(state.ids.is_empty()));
    cli.check(&expect![[r#"
        $ vm create web
        err: error[BLX-CLI-001]: no VM file given: add --config FILE (TOML or .nix) or --flake REF#NAME
        exit: 2
        $ vm create web --config vm.toml --flake .#web
        err: error: the argument '--config <FILE>' cannot be used with '--flake <REF[#NAME]>'
        err: 
        err: Usage: blixard vm create --config <FILE> --server <HOST:PORT> <NAME>
        err: 
        err: For more information, try '--help'.
        exit: 2
        $ vm create --config Web.nix
        err: error[BLX-CLI-001]: "Web", the file's name, is no VM name: add --name
        exit: 2
        $ vm create --config empty.nix
        err: error[BLX-CLI-001]: empty.nix: file is empty or contains a NUL byte: it must be the text of a NixOS module
        exit: 2
        $ vm create --config none.nix
        err: error[BLX-CLI-001]: none.nix cannot be read: No such file or directory (os error 2)
        exit: 2
        $ vm create --flake github:me/vms
        err: error[BLX-CLI-001]: the VM has no name: add --name, or #NAME to the flake
        exit: 2
        $ vm create --flake github:me/vms#My_VM
        err: error[BLX-CLI-001]: "My_VM", the flake's configuration, is no VM name: add --name
        exit: 2
        $ vm create web --flake vms#web
        err: error[BLX-CLI-001]: flake "vms" is not absolute, and other hosts would look for it elsewhere: write github:OWNER/REPO, git+https://… or path:/FOLDER; `blixard vm create --flake` makes relative ones absolute
        exit: 2
        $ vm create web --flake vms#web
        err: error[BLX-CLI-001]: vms is a name of nix's registry, which hosts do not share: for the folder write ./vms#web
        exit: 2
        $ vm create web --config vm.toml --memory 2GiB
        err: error[BLX-CLI-001]: --vcpus and --memory are for .nix files and flakes: vm.toml says both itself
        exit: 2
        $ vm create web --config web.nix --memory 2GB
        err: error: invalid value '2GB' for '--memory <SIZE>': write a size such as 512MiB or 2GiB, or a whole number of MiB
        err: 
        err: For more information, try '--help'.
        exit: 2
    "#]]);
}

#[test]
fn update_shows_the_fields_that_differ() {
    let cli = TestCli::new();
    cli.run("vm create web --config vm.toml");
    cli.show("vm update web --config vm.toml");
    cli.write("vm.toml", "memory = 128\n[process]\ncommand = ['false']\n");
    cli.show("vm update web --config vm.toml --dry-run");
    cli.show("vm update web --config vm.toml --generation 7");
    let stopped = RequestError::VmNotStopped { name: VmName::new("web").unwrap() };
    cli.state(|state| state.failures = [status(&stopped)].into());
    cli.show("vm update web --config vm.toml");
    cli.show("vm update web --config vm.toml --format json");
    cli.show("vm update none --config vm.toml");
    cli.show("vm update web");
    cli.check(&expect![[r#"
        $ vm update web --config vm.toml
        out: web: no changes
        exit: 0
        $ vm update web --config vm.toml --dry-run
        out: web: would change
        out:   memory: 64MiB -> 128MiB
        out:   process.command: ["true"] -> ["false"]
        exit: 0
        $ vm update web --config vm.toml --generation 7
        err: error[BLX-VM-003]: VM "web" is at generation 1, not 7. Check the VM, then repeat the command.
        exit: 4
        $ vm update web --config vm.toml
        err: error[BLX-VM-008]: VM "web" is not stopped. Run "blixard vm stop web" first.
        exit: 4
        $ vm update web --config vm.toml --format json
        out: {
        out:   "name": "web",
        out:   "updated": true,
        out:   "generation": 2,
        out:   "changes": [
        out:     {
        out:       "field": "memory",
        out:       "before": "64MiB",
        out:       "after": "128MiB"
        out:     },
        out:     {
        out:       "field": "process.command",
        out:       "before": "[\"true\"]",
        out:       "after": "[\"false\"]"
        out:     }
        out:   ],
        out:   "restart": [],
        out:   "packages": null
        out: }
        exit: 0
        $ vm update none --config vm.toml
        err: error[BLX-VM-002]: VM "none" not found. Run "blixard vm list" to see all VMs.
        exit: 3
        $ vm update web
        err: error[BLX-CLI-001]: give the changed VM file with --config, or the flake with --flake
        exit: 2
    "#]]);
}
