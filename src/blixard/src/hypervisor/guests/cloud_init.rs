//! The NoCloud volume, from which cloud-init sets up a guest.
//!
//! The user data is the user's alone. Blixard's part is a boot hook in the vendor data, because keys of a
//! cloud-config there would be replaced by those of the user data.

use std::collections::BTreeMap;
use std::io::{self, Cursor, Write as _};

use blixard_node::secrets::Secrets;
use blixard_node::spec::VmName;
use serde::Deserialize;
use serde_json::{Value, json};
use ssh_key::LineEnding;

use super::gateway::HOST;
use super::identity::Identity;
use crate::hypervisor::network::mac_address;
use crate::hypervisor::private_nic;
use crate::hypervisor::qemu::{Network, QemuSpec};

/// The volume's file among the secrets of a run. No secret can have this name.
pub(in crate::hypervisor) const FILE: &str = "@cloud-init";

/// The size of the volume. It must never change: a live move needs the same one on both hosts.
const VOLUME_LEN: usize = 1 << 20;

/// Limit of all names and values in `env`, in bytes.
const ENV_LEN_MAX: usize = 32 << 10;

/// Cloud images come without package lists, and `apt-get install` finds nothing without them.
const FETCH_PACKAGE_LISTS: &str = "ls /var/lib/apt/lists/*_Packages* >/dev/null 2>&1 || ! command -v apt-get \
                                   >/dev/null || timeout 60 apt-get -qq -o Acquire::Retries=0 -o \
                                   Acquire::http::Timeout=5 -o Acquire::Languages=none update || true";

/// The table `[qemu.cloud_init]`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct CloudInit {
    /// Public keys for the image's default user.
    pub ssh_keys: Vec<String>,
    pub user_data: Option<String>,
    /// The name of a secret that contains the user data.
    pub user_data_secret: Option<String>,
}

impl CloudInit {
    pub(in crate::hypervisor) fn check(&self, env: &BTreeMap<String, String>) -> Result<(), String> {
        // The Base64 of every kind of key begins like this.
        let is_key = |key: &String| !key.trim().contains('\n') && key.contains(" AAAA");
        if let Some(at) = self.ssh_keys.iter().position(|key| !is_key(key)) {
            // Without the value, which may be a private key.
            return Err(format!(
                "entry {} of ssh_keys is no public key: use the line of a .pub file",
                at + 1
            ));
        }
        match (&self.user_data, self.user_data_secret.as_deref()) {
            (Some(_), Some(_)) => Err("user_data and user_data_secret exclude each other: remove one".into()),
            (_, Some(name @ Secrets::IDENTITY)) => {
                Err(format!("no guest gets {name:?}: name another secret"))
            }
            _ => check_env(env),
        }
    }
}

fn check_env(env: &BTreeMap<String, String>) -> Result<(), String> {
    for (name, value) in env {
        let is_word = name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
        if !is_word || !name.starts_with(|c: char| !c.is_ascii_digit()) {
            return Err(format!("{name:?} in env is not a valid variable name: use letters, digits and '_'"));
        }
        if value.contains(char::is_control) {
            return Err(format!("{name} in env contains a control character: write its value in one line"));
        }
    }
    match env.iter().map(|(name, value)| name.len() + value.len()).sum() {
        ..=ENV_LEN_MAX => Ok(()),
        len => Err(format!("env has {len} bytes: at most {ENV_LEN_MAX}")),
    }
}

/// The volume of a VM that has `cloud_init`. It contains the private host key.
pub fn volume(name: &VmName, spec: &QemuSpec, secrets: &Secrets) -> Result<Option<Vec<u8>>, String> {
    let Some(init) = &spec.cloud_init else { return Ok(None) };
    let identity = Identity::of(secrets)?;
    let user_data: &[u8] = match &init.user_data_secret {
        Some(name) => &secrets.get(name).ok_or_else(|| format!("the secret {name:?} is missing"))?.0,
        None => init.user_data.as_deref().unwrap_or("#cloud-config\n{}\n").as_bytes(),
    };
    let keys: Vec<&str> = init.ssh_keys.iter().map(|key| key.trim()).collect();
    // JSON is also YAML. The ID depends on the name alone, so user data does not run again on kept volumes.
    let id = format!("blixard-{name}");
    let meta_data = json!({ "instance-id": id, "local-hostname": name.as_str(), "public-keys": keys });
    let vendor_data = vendor_data(&identity, &spec.env).map_err(|error| format!("its SSH keys: {error}"))?;
    let volume = file_system(&[
        ("meta-data", meta_data.to_string().as_bytes()),
        ("user-data", user_data),
        ("vendor-data", vendor_data.as_bytes()),
        ("network-config", network_config(name, spec).to_string().as_bytes()),
    ]);
    volume.map(Some).map_err(|error| format!("cannot build the volume for cloud-init: {error}"))
}

fn network_config(name: &VmName, spec: &QemuSpec) -> Value {
    let dhcp = |mac: &str| json!({ "match": { "macaddress": mac.to_lowercase() }, "dhcp4": true });
    let mut ethernets = json!({ "eth0": dhcp(&spec.mac.clone().unwrap_or_else(|| mac_address(name))) });
    match spec.network {
        Network::None => return json!({ "config": "disabled" }),
        Network::Private => {
            ethernets["eth1"] = dhcp(&private_nic::mac_address());
            ethernets["eth1"]["dhcp4-overrides"] = json!({ "use-domains": true });
            // systemd would list this server first for programs that bypass it, and it knows no VMs.
            ethernets["eth0"]["dhcp4-overrides"] = json!({ "use-dns": false });
        }
        Network::User | Network::Tap | Network::Bridge => {}
    }
    json!({ "version": 2, "ethernets": ethernets })
}

fn vendor_data(identity: &Identity, env: &BTreeMap<String, String>) -> ssh_key::Result<String> {
    let environment: Vec<_> = env.iter().map(|(name, value)| format!("{name}=\"{value}\"\n")).collect();
    let variables = [
        ("host_key", identity.host_key().to_openssh(LineEnding::LF)?.to_string()),
        ("authority", identity.authority().public_key().to_openssh()?),
        ("sshd_config", sshd_config(env)),
        ("environment", environment.concat()),
    ];
    let variables = variables.map(|(name, value)| format!("{name}={}\n", shell_word(&value))).concat();
    let defaults = json!({
        "ssh_genkeytypes": ["ed25519"],
        "ssh": { "emit_keys_to_console": false },
        "manage_etc_hosts": "localhost",
        "bootcmd": [["cloud-init-per", "instance", "package-lists", "sh", "-c", FETCH_PACKAGE_LISTS]],
    });
    let hook = format!("#!/bin/sh\n{variables}{}", include_str!("boot_hook.sh"));
    let parts = json!([
        { "type": "text/cloud-boothook", "filename": "blixard", "content": hook },
        { "type": "text/cloud-config", "content": format!("#cloud-config\n{defaults}\n") },
    ]);
    Ok(format!("#cloud-config-archive\n{parts}\n"))
}

/// Certificates count only for connections of the VM's host. All others follow the user's own settings.
fn sshd_config(env: &BTreeMap<String, String>) -> String {
    let mut config = format!(
        "HostKey /etc/ssh/blixard_host_key\nMatch Address {HOST}\n\
         TrustedUserCAKeys /etc/ssh/blixard_user_ca.pub\n\
         PermitRootLogin prohibit-password\n"
    );
    // Not every guest reads /etc/environment, and that file cannot hold every value.
    if !env.is_empty() {
        config += "SetEnv";
    }
    for (name, value) in env {
        config += &format!(" \"{name}={}\"", value.replace('\\', "\\\\").replace('"', "\\\""));
    }
    config
}

/// A text as one word of a POSIX shell.
#[must_use]
pub fn shell_word(text: &str) -> String {
    format!("'{}'", text.replace('\'', r"'\''"))
}

fn file_system(files: &[(&str, &[u8])]) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; VOLUME_LEN];
    let options = fatfs::FormatVolumeOptions::new().volume_label(*b"CIDATA     ");
    fatfs::format_volume(Cursor::new(&mut bytes[..]), options)?;
    let volume = fatfs::FileSystem::new(Cursor::new(&mut bytes[..]), fatfs::FsOptions::new())?;
    for (name, content) in files {
        volume.root_dir().create_file(name)?.write_all(content)?;
    }
    volume.unmount()?;
    Ok(bytes)
}
