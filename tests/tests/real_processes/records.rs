//! The files of the flight recorder: what they contain, who gets them, and what damage does to them.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use blixard::net::KeyPair;
use blixard_node::codec::encode_state;
use blixard_node::recovery::read_backup;
use blixard_runtime::record::{Block, MAGIC};
use blixard_tests::binary::blixard;
use bytes::Bytes;
use tokio::time::sleep;

use super::cluster::{Cluster, all_well};
use super::people::Person;
use super::shell::check;

const SECRET: &str = "correct horse battery staple";
const PAYLOAD: &str = "a part of the payload";

/// The content of all blocks of a file, without compression.
fn unpacked(file: &Path) -> Vec<u8> {
    let mut rest = Bytes::from(fs::read(file).unwrap()).slice(MAGIC.len()..);
    std::iter::from_fn(|| Block::take(&mut rest).ok()).flat_map(|block| block.content().unwrap()).collect()
}

fn contains(content: &[u8], part: &[u8]) -> bool {
    content.windows(part.len()).any(|window| window == part)
}

fn files(cluster: &Cluster, id: u64) -> Vec<PathBuf> {
    fs::read_dir(cluster.data_dir(id).join("record")).unwrap().map(|entry| entry.unwrap().path()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn records_have_no_secret_and_no_private_key_and_can_be_replayed() {
    let mut cluster = Cluster::three().await;
    cluster.write_file("password", SECRET);
    let spec = format!(
        "memory = 1\nsecrets.password = 'password'\n[process]\ncommand = ['sh', '-c', 'sleep 999 # {PAYLOAD}']"
    );
    for id in cluster.ids() {
        cluster.write_file("vm.toml", &format!("name = 'vm-{id}'\n{spec}"));
        cluster.check(&format!("apply -f vm.toml --server {}", cluster.address(id)), 0, "");
    }
    // A new leader has to open the secrets again, and the old one begins with a new checkpoint.
    let leader = cluster.leader().await;
    cluster.stop(leader);
    cluster.start(leader);
    cluster.until("all members are well", all_well).await;
    cluster.check("apply -f vm.toml", 0, "");
    cluster.check("vm restart vm-1", 0, "");
    cluster.check("record export -o incident.blx", 0, "nodes 1, 2, 3");
    cluster.check_simulator("replay incident.blx", 0, "are the recorded ones");
    cluster.check("cluster backup backup", 0, "");
    let backup = fs::read(cluster.folder().join("backup")).unwrap();
    assert!(!contains(&backup, MAGIC));
    // `what-if` gets the outline.
    let state = read_backup(&backup.into()).unwrap().state;
    let [whole, outline] = [state.clone(), state.into_outline()].map(|state| encode_state(&state));
    for part in [PAYLOAD, "password"] {
        assert!(contains(&whole, part.as_bytes()) && !contains(&outline, part.as_bytes()), "{part}");
    }

    for id in cluster.ids() {
        cluster.stop(id);
        let mut files = files(&cluster, id);
        let own: Vec<u8> = files.iter().flat_map(|file| unpacked(file)).collect();
        assert!(contains(&own, PAYLOAD.as_bytes()), "the search finds what is there");
        files.push(cluster.folder().join("incident.blx"));
        let key = KeyPair::open(cluster.data_dir(id)).unwrap().private_key();
        for file in files {
            let content = unpacked(&file);
            assert!(
                !contains(&content, SECRET.as_bytes()) && !contains(&content, &key.0),
                "{}",
                file.display()
            );
            assert_eq!(
                fs::metadata(&file).unwrap().permissions().mode() & 0o777,
                0o600,
                "{}",
                file.display()
            );
        }
    }
    cluster.check_simulator("replay member-1/record member-2/record", 0, "hosts 1 and 2");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_admins_export_records() {
    let cluster = Cluster::one().await;
    let Some(alice) = Person::new(&cluster, 54_331) else { return };
    let export = format!("record export -o {}/incident.blx", alice.home.display());
    check(&mut alice.command("record status"), 8, "BLX-ACCESS-001");
    let granted = cluster.typed("cluster grant alice --role viewer").output().unwrap();
    let granted = String::from_utf8([granted.stdout, granted.stderr].concat()).unwrap();
    let login = granted.split_whitespace().find(|word| word.starts_with("blxl1-")).unwrap();
    check(alice.command(&format!("login {login}")).env_remove("BLIXARD_SERVER"), 0, "You are alice");
    check(&mut alice.command("why cluster"), 0, "host 1 became the leader");
    check(&mut alice.command("what-if --lose 1"), 8, "BLX-ACCESS-002");
    cluster.check("cluster grant alice --role operator", 0, "");
    check(&mut alice.command("what-if --lose 1"), 0, "no leader");
    check(&mut alice.command(&export), 8, "BLX-ACCESS-002");
    assert!(!alice.home.join("incident.blx").exists());
    cluster.check("cluster grant alice --role admin", 0, "");
    check(&mut alice.command(&export), 0, "contains the specs of VMs");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damaged_and_foreign_records_are_refused_or_read_up_to_the_damage() {
    let (cluster, other) = (Cluster::one().await, Cluster::one().await);
    cluster.run_vms(1).await;
    sleep(Duration::from_secs(2)).await;
    cluster.check("record export -o whole.blx", 0, "");
    other.check(&format!("record export -o {}/other.blx", cluster.folder().display()), 0, "");
    let whole = fs::read(cluster.folder().join("whole.blx")).unwrap();
    let replay = |content: &[u8], exit, part| {
        fs::write(cluster.folder().join("changed.blx"), content).unwrap();
        cluster.check_simulator("replay changed.blx", exit, part);
    };
    let late = whole.len() - 100;
    let mut flipped = whole.clone();
    flipped[late] ^= 1;
    replay(&flipped, 0, "checksum");
    replay(&whole[..late], 0, "it ends within a block");
    replay(&whole[..40], 2, "there is no record to replay");
    replay(b"something else", 2, "is not a record");
    cluster.check_simulator("replay whole.blx other.blx", 2, "replay them apart");

    let with = |program: &Path| format!("replay whole.blx --with {}", program.display());
    cluster.check_simulator(&with(blixard()), 0, "has the recorded effects in all");
    cluster.check_simulator(&with(Path::new("/bin/true")), 2, "does not speak the replay protocol");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commands_say_which_records_are_missing() {
    let mut cluster = Cluster::three().await;
    cluster.check("cluster status", 0, "inputs of the last");
    cluster.stop(2);
    fs::remove_dir_all(cluster.data_dir(2).join("record")).unwrap();
    cluster.start_with(2, &["--no-record"]);
    cluster.check(&format!("cluster status --server {}", cluster.address(2)), 0, "--no-record");
    cluster.lose_host(3);
    for command in ["why cluster", "record status", "record export"] {
        cluster.check(command, 0, "--no-record");
        cluster.check(command, 0, "it cannot be reached");
    }
    assert!(!cluster.data_dir(2).join("record").exists());
    cluster.check_simulator("replay incident.blx", 0, "the record of host 3 is missing");
    cluster.check("record export --node 2", 3, "BLX-CLI-017");
    cluster.check("why host 9", 2, "the cluster has no host 9");

    // A power loss can leave an empty file.
    cluster.write_file("member-3/record/turns-0000000009-0-0", "");
    let replay = cluster.check_simulator("replay incident.blx member-3 member-1", 0, "hosts 1 and 3");
    assert!(replay.contains("a file was left out") && !replay.contains("host 3 is missing"));
}
