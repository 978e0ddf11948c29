//! Patterns, labels and formats.

use super::*;

#[test]
fn patterns_and_labels_select_vms() {
    let cli = TestCli::new();
    cli.write("prod.toml", "memory = 64\nlabels.env = 'prod'\nprocess.command = ['true']");
    for (name, file) in [("db", "prod"), ("web-1", "prod"), ("web-10", "vm")] {
        cli.run(&format!("vm create {name} --config {file}.toml"));
    }
    for args in [
        "vm ls web-? *b -o name",
        "vm ps -l env=prod -o wide",
        "vm start w*1* -l env=prod -o name",
        "wait web-1",
        "wait db --for running --timeout 2s",
        "vm restart db",
        "vm rm web-* mail-*",
        "vm rm -l env=test",
        "vm rm d* -o json",
        "cluster status -o name",
        "vm rm --all -o toml",
        "wait db --for deleted",
    ] {
        cli.show(args);
    }
    cli.check(&expect![[r#"
        $ vm ls web-? *b -o name
        out: db
        out: web-1
        exit: 0
        $ vm ps -l env=prod -o wide
        out: NAME   PHASE    HEALTH  ROLLOUT  WANTED   NODE  ADDRESS  VCPUS  MEMORY  HYPERVISOR  PORTS  LABELS    RESTARTS  SINCE  REASON
        out: db     stopped  -       -        stopped  -     -        1      64MiB   process     -      env=prod  0         0s
        out: web-1  stopped  -       -        stopped  -     -        1      64MiB   process     -      env=prod  0         0s
        exit: 0
        $ vm start w*1* -l env=prod -o name
        out: web-1
        exit: 0
        $ wait web-1
        out: web-1: running on node 2 for 0s
        exit: 0
        $ wait db --for running --timeout 2s
        err: db: stopped
        err: error[BLX-CLI-003]: VM "db" is not running yet, and --timeout is over. The cluster continues. Current state: stopped.
        exit: 6
        $ vm restart db
        out: db: running on node 2 for 0s
        exit: 0
        $ vm rm web-* mail-*
        err: error[BLX-CLI-012]: no VM matches "mail-*". Run "blixard vm list -o wide" to see all VMs.
        exit: 3
        $ vm rm -l env=test
        err: error[BLX-CLI-012]: no VM matches env=test. Run "blixard vm list -o wide" to see all VMs.
        exit: 3
        $ vm rm d* -o json
        out: [
        out:   {
        out:     "name": "db",
        out:     "revision": 9,
        out:     "generation": 3,
        out:     "deleted": true
        out:   }
        out: ]
        exit: 0
        $ cluster status -o name
        out: 2
        exit: 0
        $ vm rm --all -o toml
        out: [[results]]
        out: deleted = true
        out: generation = 3
        out: name = "web-1"
        out: revision = 9
        out: 
        out: [[results]]
        out: deleted = true
        out: generation = 2
        out: name = "web-10"
        out: revision = 9
        exit: 0
        $ wait db --for deleted
        exit: 0
    "#]]);
}

#[test]
fn all_vms_and_a_name_in_a_variable_exclude_each_other() {
    let cli = TestCli::new();
    cli.run("vm create web --config vm.toml");
    let output = cli.command("vm stop --all").env("BLIXARD_NAME", "web").output().unwrap();
    assert_eq!(output.status.code(), Some(2), "{}", printed(&output));
}
