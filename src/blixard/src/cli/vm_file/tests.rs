use expect_test::{Expect, expect};

use super::*;

fn check(text: &str, expected: Expect) {
    match read("web.toml", text, Path::new("/home/me")) {
        Ok(file) => expected.assert_eq(&format!("{file:?}")),
        Err(error) => expected.assert_eq(&error.to_string()),
    }
}

#[test]
fn file_with_all_keys() {
    check(
        "name = 'web'\nvcpus = 2\nmemory = '2GiB'\nhypervisor = 'process'\nrestart = 'never'\nfailover = 'wait'\n\
         local_volume = true\n[requires]\nzone = 'a'\n[process]\ncommand = ['sleep', '9']\nenv = { A = 'b' }\n",
        expect![[
            r#"VmFile { name: Some("web"), spec: VmSpec { resources: Resources { vcpus: 2, memory_mib: 2048 }, requires: {"zone": "a"}, restart: Never, failover: Wait, local_volume: true, hypervisor: "process", payload: "command = [\"sleep\", \"9\"]\n\n[env]\nA = \"b\"\n", ports: [], secrets: Open({}), on_isolation: None, scheduling: Scheduling { labels: {}, priority: 0, spread: "", anti_affinity: "" }, health: None, balloon_mib: None, private_network: false }, start: true }"#
        ]],
    );
}

#[test]
fn secrets_are_read_from_files_and_never_shown() {
    let folder = tempfile::tempdir().unwrap();
    let check = |secrets: &str| {
        let text = format!("memory = 64\nprocess.command = ['true']\n[secrets]\n{secrets}");
        read("web.toml", &text, folder.path()).map_err(|error| error.to_string())
    };
    std::fs::write(folder.path().join("short"), "1234").unwrap();
    std::fs::write(folder.path().join("long"), [0; 65_537]).unwrap();
    let file = check("key = 'short'").unwrap();
    assert!(!format!("{file:?}").contains("1234"));
    assert_eq!(file.spec.secrets, Secrets::Open([("key".into(), b"1234".to_vec().into())].into()));
    let path = folder.path().display();
    for (secrets, error) in [
        (
            "key = 'none'",
            format!(
                "web.toml:4:7: `key`: {path}/none cannot be read: No such file or directory (os error 2)"
            ),
        ),
        (
            "key = 'long'",
            format!(
                "web.toml:4:7: `key`: {path}/long is longer than 65536 bytes, the maximum for the secrets of a VM"
            ),
        ),
    ] {
        assert_eq!(check(secrets), Err(error));
    }
    assert!(check("'a/b' = 'short'").unwrap_err().contains("is not the name of a secret"));
}

#[test]
fn missing_keys_have_their_defaults() {
    check(
        "memory = 64\nprocess.command = ['true']",
        expect![[
            r#"VmFile { name: None, spec: VmSpec { resources: Resources { vcpus: 1, memory_mib: 64 }, requires: {}, restart: Always, failover: Move, local_volume: false, hypervisor: "process", payload: "command = [\"true\"]\n", ports: [], secrets: Open({}), on_isolation: None, scheduling: Scheduling { labels: {}, priority: 0, spread: "", anti_affinity: "" }, health: None, balloon_mib: None, private_network: false }, start: true }"#
        ]],
    );
}

#[test]
fn errors_name_the_place_and_the_fix() {
    check(
        "memroy = 64\n[process]\ncommand = ['true']",
        expect!["web.toml:1:1: unknown key `memroy`; did you mean `memory`?"],
    );
    check(
        "memory = 64\ncolour = 'red'\n[process]\ncommand = ['true']",
        expect![
            "web.toml:2:1: unknown key `colour`; known here: name, start, vcpus, memory, hypervisor, restart, failover, on_isolation, local_volume, wait, boot_timeout, unhealthy_after, balloon, labels, priority, spread, anti_affinity, ports, requires, snapshots, secrets, process, qemu, microvm-nix, cloud-hypervisor"
        ],
    );
    check(
        "memory = 64\n[process]\ncomand = ['true']",
        expect!["web.toml:3:1: unknown key `comand`; did you mean `command`?"],
    );
    check(
        "memory = '64MB'\n[process]\ncommand = ['true']",
        expect![[
            r#"web.toml:1:10: `memory`: write a size such as "512MiB" or "2GiB", or a whole number of MiB"#
        ]],
    );
    check(
        "vcpus = 0\nmemory = 64\n[process]\ncommand = ['true']",
        expect!["web.toml:1:9: `vcpus`: a VM has at least 1"],
    );
    check(
        "memory = 64\nrestart = 'onfailure'\n[process]\ncommand = ['true']",
        expect![[r#"web.toml:2:11: `restart`: unknown value "onfailure"; did you mean `on-failure`?"#]],
    );
    check(
        "memory = 64\nhypervisor = 'proces'\n[process]\ncommand = ['true']",
        expect![[r#"web.toml:2:14: `hypervisor`: unknown value "proces"; did you mean `process`?"#]],
    );
    check(
        "memory = 64\nhypervisor = 'qemu'\n[process]\ncommand = ['true']",
        expect!["web.toml:2:14: `hypervisor`: the table [qemu] is missing"],
    );
    check(
        "memory = 64\n[process]\ncommand = ['true']\n[qemu]",
        expect![[
            r#"web.toml:4:1: `qemu`: the file has tables of two hypervisors: choose one with hypervisor = "…""#
        ]],
    );
    check(
        "memory = 64\n",
        expect![[
            r#"web.toml:1:1: add the table of a hypervisor, as in [process] with command = ["sleep", "1000"]"#
        ]],
    );
    check(
        "[process]\ncommand = ['true']",
        expect![[
            r#"web.toml:1:1: `memory`: write a size such as "512MiB" or "2GiB", or a whole number of MiB"#
        ]],
    );
    check(
        "memory = 64\n[process]\ncommand = 'true'",
        expect![[r#"web.toml:3:11: `command`: invalid type: string "true", expected a list"#]],
    );
    check(
        "memory = 64\n[process]\ncommand = []",
        expect![[
            r#"web.toml:2:1: `process`: command is empty: name a program, as in command = ["sleep", "1000"]"#
        ]],
    );
    check(
        "memory = 64\n[requires]\nzone = 1\n[process]\ncommand = ['true']",
        expect!["web.toml:3:8: `zone`: invalid type: integer `1`, expected text in quotes"],
    );
    check("memory = \n", expect!["web.toml:1:10: string values must be quoted, expected literal string"]);
}

#[test]
fn ports_are_texts_or_tables() {
    let text = "memory = 64\nports = ['8080:80', '53:5353/udp', { host = 8443, guest = 443 },\n\
                { host = 54, guest = 54, protocol = 'udp' }]\n[process]\ncommand = ['true']";
    let ports = read("web.toml", text, Path::new("/home/me")).unwrap().spec.ports;
    let shown: Vec<String> =
        ports.iter().map(|port| format!("{}:{}/{}", port.host, port.guest, port.protocol)).collect();
    assert_eq!(shown, ["8080:80/tcp", "53:5353/udp", "8443:443/tcp", "54:54/udp"]);
}

#[test]
fn errors_in_ports_name_the_place() {
    let check = |ports: &str, expected: Expect| {
        check(&format!("memory = 64\nports = {ports}\n[process]\ncommand = ['true']"), expected);
    };
    check("'80:80'", expect![[r#"web.toml:2:9: `ports`: invalid type: string "80:80", expected a list"#]]);
    check(
        "[80]",
        expect![[
            r#"web.toml:2:10: `ports`: invalid port 80: write HOST:GUEST, as in ports = ["8080:80", "53:53/udp", { host = 8443, guest = 443 }]"#
        ]],
    );
    check(
        "['80:80', '81']",
        expect![[
            r#"web.toml:2:19: `ports`: invalid port "81": write HOST:GUEST, as in ports = ["8080:80", "53:53/udp", { host = 8443, guest = 443 }]"#
        ]],
    );
    check(
        "['+80:80']",
        expect![[
            r#"web.toml:2:10: `ports`: invalid port "+80:80": write HOST:GUEST, as in ports = ["8080:80", "53:53/udp", { host = 8443, guest = 443 }]"#
        ]],
    );
    check(
        "['80:65536']",
        expect![[
            r#"web.toml:2:10: `ports`: invalid port "80:65536": write HOST:GUEST, as in ports = ["8080:80", "53:53/udp", { host = 8443, guest = 443 }]"#
        ]],
    );
    check(
        "['80:80/sctp']",
        expect![[
            r#"web.toml:2:10: `ports`: invalid port "80:80/sctp": write HOST:GUEST, as in ports = ["8080:80", "53:53/udp", { host = 8443, guest = 443 }]"#
        ]],
    );
    check(
        "[{ host = 0, guest = 80 }]",
        expect![[
            r#"web.toml:2:10: `ports`: invalid port { guest = 80, host = 0 }: write HOST:GUEST, as in ports = ["8080:80", "53:53/udp", { host = 8443, guest = 443 }]"#
        ]],
    );
    check("[{ host = 80 }]", expect!["web.toml:2:10: `ports`: the key `guest` is missing"]);
    check("[{ host = 80, gest = 80 }]", expect!["web.toml:2:23: unknown key `gest`; did you mean `guest`?"]);
    check(
        "[{ host = 80, guest = 80, protocol = 'udb' }]",
        expect![[r#"web.toml:2:46: `protocol`: unknown value "udb"; did you mean `udp`?"#]],
    );
    check("['80:80', '80:81']", expect!["web.toml:2:19: `ports`: the host's port 80/tcp is used twice"]);
}

#[test]
fn errors_in_hypervisor_tables_name_the_place() {
    check(
        "memory = 64\n[qemu]\nkernel = '/k'\ncmdlin = 'x'",
        expect!["web.toml:4:1: unknown key `cmdlin`; did you mean `cmdline`?"],
    );
    check(
        "memory = 64\n[qemu]\nkernel = '/k'\nnetwork = 'usr'",
        expect![[r#"web.toml:4:11: `network`: unknown value "usr"; did you mean `user`?"#]],
    );
    check(
        "memory = 64\n[qemu]\nkernel = '/k'\ndisks = [{ volume = 'a', size = '1GB' }]",
        expect![[
            r#"web.toml:4:33: `size`: invalid size "1GB": write a whole number with KiB, MiB, GiB or TiB, as in "1GiB""#
        ]],
    );
    check(
        "memory = 64\nlocal_volume = false\n[qemu]\nkernel = '/k'\ndisks = [{ volume = 'a', size = '1GiB' }]",
        expect![[
            r#"web.toml:2:16: `local_volume`: the VM starts only where its disk "a" is: remove local_volume = false, or add ephemeral = true to the disk if the VM can do without its content"#
        ]],
    );
    check(
        "memory = 64\n[qemu]\ncmdline = 'x'",
        expect!["web.toml:2:1: `qemu`: the VM has nothing to boot: add image, kernel or disks"],
    );
}

#[test]
fn paths_are_relative_to_the_folder_of_the_file() {
    let folder = tempfile::tempdir().unwrap();
    std::fs::write(folder.path().join("web.nix"), "{ ... }: { }\n").unwrap();
    let read = |table: &str| {
        let text = format!("memory = 512\n[microvm-nix]\n{table}");
        read("web.toml", &text, folder.path()).map(|file| NixSpec::parse(&file.spec.payload).unwrap())
    };
    let module = NixSpec::File { text: "{ ... }: { }\n".into(), base: None };
    assert_eq!(read("file = 'web.nix'"), Ok(module.clone()));
    assert_eq!(read("file = '''\n{ ... }: { }\n'''"), Ok(module));
    let reference = folder.path().display().to_string();
    assert_eq!(
        read("flake = '.#web'"),
        Ok(NixSpec::Flake { reference, name: Some("web".into()), locked: None })
    );
    let error = read("file = 'none.nix'").unwrap_err();
    assert_eq!((error.line, error.column), (3, 8));
    assert!(error.message.contains("none.nix cannot be read: No such file"), "{}", error.message);
    std::fs::write(folder.path().join("long.nix"), " ".repeat(VmSpec::PAYLOAD_LEN_MAX + 1)).unwrap();
    let error = read("file = 'long.nix'").unwrap_err();
    assert!(error.message.contains("is longer than 262144 bytes"), "{}", error.message);
}

#[test]
fn snapshots_are_a_part_of_the_payload_that_hypervisors_skip() {
    let text = "memory = 64\nsnapshots = { every = '1h', keep = 24 }\nprocess.command = ['true']\n";
    check(
        text,
        expect![[
            r#"VmFile { name: None, spec: VmSpec { resources: Resources { vcpus: 1, memory_mib: 64 }, requires: {}, restart: Always, failover: Move, local_volume: false, hypervisor: "process", payload: "command = [\"true\"]\n[snapshots]\nevery = \"1h\"\nkeep = 24\n", ports: [], secrets: Open({}), on_isolation: None, scheduling: Scheduling { labels: {}, priority: 0, spread: "", anti_affinity: "" }, health: None, balloon_mib: None, private_network: false }, start: true }"#
        ]],
    );
    for (wrong, error) in [
        (text.replace("1h", "1s"), "web.toml:2:"),
        (text.replace("24", "0"), "web.toml:2:"),
        (text.replace("process.command = ['true']", "qemu.kernel = '/k'"), "the VM has no disk that is kept"),
    ] {
        let found = read("web.toml", &wrong, Path::new("/")).unwrap_err().to_string();
        assert!(found.contains(error), "{found}");
    }
}
