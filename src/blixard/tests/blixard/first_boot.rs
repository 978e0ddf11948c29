//! The volume for cloud-init, SSH certificates, and specs that a hypervisor cannot serve.

use std::io::{Cursor, read_to_string};
use std::path::Path;
use std::time::SystemTime;

use blixard::cli::vm_file;
use blixard::hypervisor::guests::cloud_init;
use blixard::hypervisor::guests::identity::{Identity, new_key};
use blixard::hypervisor::qemu::QemuSpec;
use blixard_node::secrets::Secrets;
use blixard_node::spec::VmName;
use ssh_key::{Certificate, HashAlg};

fn secrets(identity: u8) -> Secrets {
    let secrets = [(Secrets::IDENTITY, vec![identity; 32]), ("setup", b"#!/bin/secret".to_vec())];
    Secrets::Open(secrets.map(|(name, value)| (name.to_owned(), value.into())).into())
}

fn volume(table: &str, identity: u8) -> Vec<u8> {
    let spec =
        QemuSpec::parse(&format!("kernel = '/k'\nnetwork = 'private'\n[cloud_init]\n{table}")).unwrap();
    cloud_init::volume(&VmName::new("web").unwrap(), &spec, &secrets(identity)).unwrap().unwrap()
}

fn file(volume: &[u8], name: &str) -> String {
    let files = fatfs::FileSystem::new(Cursor::new(volume.to_vec()), fatfs::FsOptions::new()).unwrap();
    assert_eq!(files.volume_label(), "CIDATA");
    read_to_string(files.root_dir().open_file(name).unwrap()).unwrap()
}

#[test]
fn user_data_changes_neither_size_nor_instance_nor_keys() {
    let text = "x".repeat(256 << 10);
    let (plain, large) = (volume("", 1), volume(&format!("user_data = '{text}'"), 1));
    assert!(plain == volume("", 1), "each host builds the same volume");
    assert_eq!(plain.len(), large.len());
    assert!(file(&large, "user-data") == text);
    for name in ["meta-data", "vendor-data"] {
        assert_eq!(file(&plain, name), file(&large, name));
    }
    let created_again = volume("", 2);
    assert_ne!(file(&plain, "vendor-data"), file(&created_again, "vendor-data"));
    assert_eq!(file(&plain, "meta-data"), file(&created_again, "meta-data"), "kept volumes are set up once");
    assert_eq!(file(&volume("user_data_secret = 'setup'", 1), "user-data"), "#!/bin/secret");
    assert_eq!(file(&plain, "network-config").matches(r#""dhcp4":true"#).count(), 2);
}

#[test]
fn certificate_is_for_one_vm_and_one_user_and_expires() {
    let [own, other] = [1, 2].map(|byte| Identity::of(&secrets(byte)).unwrap());
    let text = own.certify(new_key().unwrap().public_key(), "debian", "alice").unwrap();
    let certificate = Certificate::from_openssh(&text).unwrap();
    assert_eq!(certificate.valid_principals(), ["debian"]);
    let is_valid = |key: ssh_key::PrivateKey, at| {
        certificate.validate_at(at, [&key.fingerprint(HashAlg::Sha256)]).is_ok()
    };
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs();
    assert!(is_valid(own.authority(), now) && is_valid(own.authority(), now - 86_400));
    assert!(!is_valid(own.authority(), now + 301));
    assert!(!is_valid(other.authority(), now) && !is_valid(own.host_key(), now));
}

#[test]
fn vm_file_that_cannot_work_names_the_missing_part() {
    for (keys, expected) in [
        ("balloon = 32\nprocess.command = ['a']", "process has no memory balloon"),
        ("wait = 'agent'\nprocess.command = ['a']", "no guest agent"),
        ("wait = 'ssh'\n[cloud-hypervisor]\nkernel = '/k'", "cannot check the health"),
        ("wait = 'agent'\nQEMU", "guest_agent = true"),
        ("wait = 'tcp:80'\nQEMU", "network = \"user\""),
        ("QEMU\ncloud_init.ssh_keys = ['~/.ssh/id.pub']", "no public key"),
        ("QEMU\ncloud_init.user_data_secret = 'a'", "not in [secrets]"),
        ("QEMU\ncloud_init.user_data_secret = 'blixard-identity'", "no guest gets"),
        ("QEMU\ncloud_init = {}\nenv.A = \"b\\nc\"", "control character"),
    ] {
        let text = format!("memory = 64\n{}", keys.replace("QEMU", "[qemu]\nkernel = '/k'"));
        let error = vm_file::read("vm.toml", &text, Path::new("/")).unwrap_err().to_string();
        assert!(error.contains(expected), "{keys}: {error}");
    }
}
