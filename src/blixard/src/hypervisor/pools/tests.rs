use blixard_node::ids::{Epoch, VmId};
use blixard_node::spec::VmSpec;
use expect_test::{Expect, expect};

use super::*;
use crate::hypervisor::backend::test_spec;

const NBD: &str = "fence = ['true', 'x']\n[disk]\ndriver = 'nbd'\nserver = { type = 'inet', port = '1' }\n\
                   export = '{disk}.{run}'\n[[objects]]\nid = 'key'\n";

fn plan(pool: &str, spec: &VmSpec) -> Result<SharedDisks, String> {
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("fast.toml"), pool).unwrap();
    let name = VmName::new("web").unwrap();
    let run = Run { vm: VmId(12), epoch: Epoch(3) };
    let vm = Vm { run: Some(run), ..Vm::new(&name, spec, None) };
    let disk = |volume: &str, size| SharedDisk { volume: volume.into(), pool: "fast".into(), size };
    let disks = [disk("root", None), disk("data", Some(Size(1 << 30)))];
    let plan = Pools::new(folder.path()).plan(vm, &disks);
    plan.map_err(|error| error.replace(folder.path().to_str().unwrap(), "/pools"))
}

#[test]
fn each_disk_has_its_fence_and_its_own_address() {
    let plan = plan(NBD, &test_spec("qemu", Vec::new())).unwrap();
    assert_eq!(
        plan.fences,
        [vec!["true", "x", "web.root", "vm12.e3"], vec!["true", "x", "web.data", "vm12.e3", "1GiB"]]
    );
    let lines: Vec<_> = plan.objects.iter().chain(&plan.blockdevs).map(ToString::to_string).collect();
    expect![[r#"
        {"id":"key"}
        {"driver":"nbd","export":"web.root.vm12.e3","node-name":"shared0","server":{"port":"1","type":"inet"}}
        {"driver":"nbd","export":"web.data.vm12.e3","node-name":"shared1","server":{"port":"1","type":"inet"}}"#]]
    .assert_eq(&lines.join("\n"));
}

#[test]
fn errors_name_the_fix() {
    let moves = test_spec("qemu", Vec::new());
    let check =
        |pool: &str, spec: &VmSpec, expected: Expect| expected.assert_eq(&plan(pool, spec).unwrap_err());
    check(
        "[disk]\ndriver = 'nbd'",
        &moves,
        expect!["/pools/fast.toml: write {disk} into a value of [disk], or all VMs would share one disk"],
    );
    check(
        "[disk]\nexport = '{disk}'\nnode-name = 'a'",
        &moves,
        expect!["/pools/fast.toml: remove node-name from [disk]: Blixard sets it"],
    );
    check(
        "fence = ['no-such-program']\n[disk]\nexport = '{disk}'",
        &moves,
        expect![[r#"/pools/fast.toml: the fence "no-such-program" is not installed"#]],
    );
    check(
        "[disk]\nfilename = '/mnt/{disk}'",
        &moves,
        expect![[
            r#"the pool "fast" has no fence, so the VM must not fail over: set failover = "wait", or add a fence to the pool"#
        ]],
    );
    let waits = VmSpec { failover: FailoverPolicy::Wait, ..moves };
    assert_eq!(plan("[disk]\nfilename = '/mnt/{disk}'", &waits).unwrap().fences, [[""; 0]; 0]);
    let missing = Pools::new(Path::new("/no/pools")).open("fast").unwrap_err();
    assert_eq!(missing, "this host does not have the pool \"fast\": create /no/pools/fast.toml");
}

/// Without the pin, `vm stop` and `vm start` would move it while its host is cut off.
#[test]
fn vm_without_a_fence_must_be_pinned() {
    for isolation in [Isolation::Freeze, Isolation::Stop] {
        let (failover, on_isolation) = (FailoverPolicy::Wait, Some(isolation));
        let spec = VmSpec { failover, on_isolation, ..test_spec("qemu", Vec::new()) };
        let refused = plan("[disk]\nfilename = '/mnt/{disk}'", &spec).unwrap_err();
        assert!(refused.contains("remove on_isolation"), "{refused}");
        plan(NBD, &spec).unwrap();
    }
}
