//! The service file in `docs/operate/install.md`: what it restricts, and whether VMs work under it.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::{PermissionsExt as _, chown};
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use serde_json::Value;

use crate::host::{eventually, is_missing, processes};
use crate::nixos_module;
use crate::systemd_units::Systemd;

/// Settings, each with its words.
type Settings = BTreeMap<String, Vec<String>>;

/// User and group `nobody`.
const NOBODY: u32 = 65_534;

/// Settings that depend on the host.
const OF_HOST: [&str; 3] = ["EnvironmentFile", "ExecStart", "SupplementaryGroups"];

/// Settings that the test replaces, because its systemd is that of a user.
const REPLACED: [&str; 7] = [
    "User",
    "Group",
    "StateDirectory",
    "StateDirectoryMode",
    "RuntimeDirectory",
    "RuntimeDirectoryPreserve",
    "LimitNOFILE",
];

/// Settings that fail in a container, where parts of `/proc` are mounts already.
const NOT_IN_CONTAINER: [&str; 3] = ["ProtectHome", "ProtectKernelLogs", "ProtectKernelTunables"];

fn read(page: &str) -> String {
    fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/operate").join(page)).unwrap()
}

fn unit() -> String {
    let page = read("install.md");
    page.split("```ini\n").nth(1).and_then(|rest| rest.split("```").next()).unwrap().to_owned()
}

/// The settings of the service that do not depend on the host.
fn lines() -> Vec<(String, String)> {
    let unit = unit();
    let service = unit.split("[Service]\n").nth(1).unwrap().split("\n[").next().unwrap();
    let lines = service.lines().filter_map(|line| line.split_once('='));
    let lines = lines.filter(|(key, _)| !OF_HOST.contains(key));
    lines.map(|(key, value)| (key.to_owned(), value.to_owned())).collect()
}

/// The words of a value that Nix has evaluated.
fn words(value: &Value) -> Vec<String> {
    match value {
        Value::Array(values) => values.iter().flat_map(words).collect(),
        Value::String(text) => text.split_whitespace().map(String::from).collect(),
        value => vec![value.to_string()],
    }
}

#[test]
fn nixos_module_has_the_settings_of_the_service_file() {
    let Some(nix) = nixos_module::nix() else { return };
    let module = nixos_module::value(&nix, "plain");
    let module = module["serviceConfig"].as_object().unwrap().iter();
    let module: Settings = module
        .filter(|(key, _)| !OF_HOST.contains(&key.as_str()))
        .map(|(key, value)| (key.clone(), words(value)))
        .collect();
    let mut settings = Settings::new();
    for (key, value) in lines() {
        settings.entry(key).or_default().extend(words(&value.into()));
    }
    assert_eq!(settings, module);
}

#[test]
fn page_explains_everything_that_is_not_restricted() {
    if is_missing(&["systemd-analyze"]) {
        return;
    }
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("blixard.service");
    fs::write(&file, unit()).unwrap();
    // The threshold is ten times the rating on the page.
    let options = ["security", "--offline=yes", "--threshold=30", "--json=short", "--no-pager"];
    let output = Command::new("systemd-analyze").args(options).arg(&file).output().unwrap();
    let error = String::from_utf8_lossy(&output.stderr);
    let Ok(checks) = serde_json::from_slice::<Vec<Value>>(&output.stdout) else {
        return eprintln!("skipped: {error}");
    };
    assert!(output.status.success(), "the rating is above 3.0: {error}");
    let open = checks.iter().filter(|check| check["set"] == false);
    let open: BTreeSet<&str> =
        open.map(|check| check["name"].as_str().unwrap().split('=').next().unwrap()).collect();
    let page = read("reference/service.md");
    let table = page.split("## Open settings").nth(1).unwrap().split("\n## ").next().unwrap();
    let rows = table.lines().filter_map(|line| line.strip_prefix("| `")?.split('`').next());
    assert_eq!(open, rows.collect());
}

/// A daemon in a service with all these settings.
struct Service {
    systemd: Systemd,
    program: PathBuf,
    address: String,
}

impl Service {
    fn start(systemd: Systemd) -> Self {
        let folder = systemd.folder().join("service");
        let (program, data) = (folder.join("blixard"), folder.join("data"));
        fs::create_dir_all(&data).unwrap();
        fs::set_permissions(systemd.folder(), fs::Permissions::from_mode(0o755)).unwrap();
        chown(&data, Some(NOBODY), Some(NOBODY)).unwrap();
        fs::copy(env!("CARGO_BIN_EXE_blixard"), &program).unwrap();
        let address = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().to_string();

        let mut command = systemd.command("systemd-run");
        command.args(["--user", "--quiet", "--unit=blixard-test"]);
        command.args(["-p", "User=nobody", "-p", "Group=nogroup"]);
        command.arg("-p").arg(format!("ReadWritePaths={}", data.display()));
        let left_out = |key: &str| REPLACED.contains(&key) || NOT_IN_CONTAINER.contains(&key);
        for (key, value) in lines().iter().filter(|(key, _)| !left_out(key)) {
            command.arg("-p").arg(format!("{key}={value}"));
        }
        command.arg(&program).args(["node", "--bind", &address, "--data-dir"]).arg(&data);
        let output = command.output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        Self { systemd, program, address }
    }

    /// Runs a command as the user of the daemon.
    fn ask(&self, arguments: &[&str]) -> Output {
        let user = format!("--reuid={NOBODY}");
        let mut command = Command::new("setpriv");
        command.args([&user, "--regid=65534", "--clear-groups"]).arg(&self.program).args(arguments);
        command.args(["--server", &self.address, "--timeout", "30s"]).output().unwrap()
    }

    fn run_vm(&self, name: &str, table: &str) {
        let file = self.program.with_file_name(name);
        fs::write(&file, format!("memory = '64MiB'\n{table}")).unwrap();
        for arguments in
            [&["vm", "create", name, "--config", file.to_str().unwrap()][..], &["vm", "start", name]]
        {
            let output = self.ask(arguments);
            assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        }
    }
}

#[test]
fn vms_run_under_all_restrictions_and_survive_a_restart_of_the_service() {
    if is_missing(&["systemd-run", "setpriv", "qemu-system-x86_64", "as", "ld"]) {
        return;
    }
    let Some(systemd) = Systemd::start() else { return };
    let service = Service::start(systemd);
    let folder = service.program.parent().unwrap();
    let kernel = folder.join("guest.elf");
    let build = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/guest/build.sh");
    assert!(Command::new("/bin/sh").arg(build).arg(&kernel).output().unwrap().status.success());
    eventually("the daemon answers", || service.ask(&["cluster", "status"]).status.success());

    let kernel = kernel.display();
    service.run_vm("guest", &format!("[qemu]\nkernel = '{kernel}'\nnetwork = 'user'\naccel = 'tcg'"));
    service.run_vm("program", &format!("[process]\ncommand = ['tail', '-f', '{kernel}']"));
    let vms = || {
        let kernel = kernel.to_string();
        processes(|_, cmdline| {
            cmdline.contains(&kernel) && ["qemu-system", "tail"].iter().any(|name| cmdline.contains(name))
        })
    };
    let before = vms();
    assert_eq!(before.len(), 2);
    service.systemd.call(&["RestartUnit", "ss", "blixard-test.service", "replace"]);
    eventually("the new daemon has adopted the VMs", || {
        let list = service.ask(&["vm", "list", "-o", "wide"]);
        String::from_utf8_lossy(&list.stdout).lines().filter(|vm| vm.matches("running").count() == 2).count()
            == 2
    });
    assert_eq!(vms(), before);
}
