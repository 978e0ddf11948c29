//! Volumes on real nodes, with the commands of an operator.

use std::fs::{self, File};
use std::io::Read as _;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use blixard_proto::v1::CopyVolumesRequest;
use blixard_proto::v1::volume_service_client::VolumeServiceClient;

use crate::member_channel::connect;
use crate::nodes::{Nodes, STEP_MAX, binary};

pub(crate) const MIB: u64 = 1 << 20;

impl Nodes {
    /// Two members.
    pub(crate) async fn two() -> Self {
        let mut nodes = Self::new();
        nodes.start(1, 1, &["--allow-process"]);
        nodes.until_members(1, 1).await;
        let peer = nodes.address(1);
        nodes.start(2, 2, &["--peer", &peer, "--allow-process"]);
        nodes.until_members(2, 2).await;
        nodes
    }

    pub(crate) fn volumes(&self, node: u64, vm: &str) -> PathBuf {
        self.path(&format!("data-{node}/vms/volumes/{vm}"))
    }

    /// Creates a stopped VM that uses the volumes on node 1.
    pub(crate) async fn vm_with_disk(&self, vm: &str, len: u64) -> PathBuf {
        let folder = self.volumes(1, vm);
        fs::create_dir_all(&folder).unwrap();
        let disk = File::create(folder.join("data.raw")).unwrap();
        disk.set_len(2 * len).unwrap();
        let mut data = vec![0; MIB as usize];
        for mib in 0..len / MIB {
            // Each other MiB is a hole. The others do not get shorter by deflating.
            File::open("/dev/urandom").unwrap().read_exact(&mut data).unwrap();
            disk.write_all_at(&data, 2 * mib * MIB).unwrap();
        }
        let config = self.path(&format!("{vm}.toml"));
        fs::write(&config, "memory = 64\n[process]\ncommand = ['sleep', '1000']\n").unwrap();
        self.run(&["vm", "create", vm, "--config", config.to_str().unwrap()]);
        self.until(|| self.run(&["volume", "list", vm]).contains(vm)).await;
        self.run(&["volume", "choose", vm, "--host", "1"]);
        folder.join("data.raw")
    }

    fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new(binary());
        command.env_clear().args(args).args(["--server", &self.address(1)]);
        command
    }

    /// Runs a command, and returns everything that it prints.
    fn try_run(&self, args: &[&str]) -> Result<String, String> {
        let output = self.command(args).output().unwrap();
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        if output.status.success() { Ok(text) } else { Err(text) }
    }

    pub(crate) fn run(&self, args: &[&str]) -> String {
        self.try_run(args).unwrap_or_else(|error| panic!("{args:?}: {error}"))
    }

    fn begin(&self, args: &[&str]) -> Child {
        self.command(args).stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap()
    }

    pub(crate) async fn until(&self, is_so: impl Fn() -> bool) {
        let began = Instant::now();
        while !is_so() {
            assert!(began.elapsed() < STEP_MAX, "{}\n{}", self.logged(1), self.logged(2));
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }
}

fn same(a: &PathBuf, b: &PathBuf) -> bool {
    Command::new("cmp").arg(a).arg(b).status().unwrap().success()
}

/// The MiB that a move has sent.
fn sent(output: &str) -> u64 {
    let (before, _) = output.split_once(" MiB over the network").expect(output);
    before.rsplit(' ').next().unwrap().parse().unwrap()
}

#[tokio::test]
async fn move_continues_after_client_and_new_host_have_died() {
    let mut nodes = Nodes::two().await;
    let disk = nodes.vm_with_disk("db", 64 * MIB).await;
    let copy = nodes.volumes(2, "db").join("data.raw");
    let partial = nodes.volumes(2, ".partial/db").join("data.raw");
    let arrived = |mib: u64| fs::metadata(&partial).is_ok_and(|disk| disk.blocks() * 512 >= mib * MIB);
    let args = ["vm", "move", "db", "--to", "2"];
    let slowly = [&args[..], &["--speed", "16MiB/s"]].concat();

    let began = Instant::now();
    let mut client = nodes.begin(&slowly);
    nodes.until(|| arrived(16)).await;
    assert!(began.elapsed() > Duration::from_millis(900), "the speed has a limit");
    let refused = nodes.try_run(&args).unwrap_err();
    assert!(refused.contains("BLX-VOL-001") && refused.contains("blixard vm move db --to 2"), "{refused}");
    client.kill().unwrap();
    client.wait().unwrap();
    assert!(!copy.exists());

    let mut client = nodes.begin(&slowly);
    nodes.until(|| arrived(32)).await;
    nodes.stop(2);
    client.kill().unwrap();
    client.wait().unwrap();
    nodes.start(2, 2, &[]);
    nodes.until_members(2, 2).await;
    let moved = nodes.run(&args);
    assert!((1..=36).contains(&sent(&moved)), "{moved}");
    assert!(same(&disk, &copy) && !partial.exists());
    assert!(copy.metadata().unwrap().blocks() * 512 < 70 * MIB, "the holes take no space");

    // Back again: only what has changed.
    File::options().write(true).open(&copy).unwrap().write_all_at(b"new", 9 * MIB).unwrap();
    let moved = nodes.run(&["vm", "move", "db", "--to", "1"]);
    assert_eq!(sent(&moved), 1, "{moved}");
    assert!(same(&disk, &copy));
}

#[tokio::test]
async fn vm_that_is_started_during_its_move_keeps_its_volumes() {
    let nodes = Nodes::two().await;
    nodes.vm_with_disk("db", 16 * MIB).await;
    let args = ["vm", "move", "db", "--to", "2"];
    let partial = nodes.volumes(2, ".partial/db").join("data.raw");
    let mut client = nodes.command(&[&args[..], &["--speed", "8MiB/s"]].concat());
    let client = client.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
    nodes.until(|| fs::metadata(&partial).is_ok_and(|disk| disk.blocks() > 0)).await;
    nodes.run(&["vm", "start", "db", "--no-wait"]);
    let ended = client.wait_with_output().unwrap();
    let error = String::from_utf8_lossy(&ended.stderr);
    assert!(!ended.status.success() && error.contains("BLX-CLI-005"), "{error}");
    let volumes = nodes.run(&["volume", "list", "db"]);
    let used = volumes.lines().find(|line| line.contains("used by the VM")).expect("some are used");
    assert_eq!(used.split_whitespace().nth(1), Some("1"), "{volumes}");
    nodes.run(&["vm", "stop", "db"]);
    assert!(sent(&nodes.run(&args)) <= 1, "the copy is there already");
}

#[tokio::test]
async fn refused_move_does_not_stop_the_vm() {
    let nodes = Nodes::two().await;
    nodes.vm_with_disk("db", MIB).await;
    nodes.run(&["vm", "start", "db"]);
    let refused = |more: &[&str], reason: &str| {
        let error = nodes.try_run(&[&["vm", "move", "db"], more].concat()).unwrap_err();
        assert!(error.contains(reason), "{error}");
        assert!(nodes.run(&["vm", "status", "db"]).starts_with("db: running on node 1"));
    };
    refused(&["--to", "9"], "BLX-HOST-001");
    refused(&["--to", "2", "--generation", "1"], "generation");
    nodes.run(&["cluster", "cordon", "2"]);
    refused(&["--to", "2"], "cordoned");
    nodes.run(&["cluster", "uncordon", "2"]);
    assert!(nodes.run(&["vm", "move", "db"]).starts_with("db: running on node 2"));
    nodes.run(&["vm", "stop", "db"]);
}

#[tokio::test]
async fn drain_of_the_only_voter_takes_the_volumes_of_a_stopped_vm_along() {
    let nodes = Nodes::two().await;
    let disk = nodes.vm_with_disk("db", MIB).await;
    nodes.run(&["cluster", "cordon", "2"]);
    let stays = nodes.try_run(&["host", "drain", "1"]).unwrap_err();
    assert!(stays.contains("db  node 2 cordoned"), "{stays}");
    // Room that appears before the deadline is used.
    let mut drain = nodes.begin(&["host", "drain", "1", "--deadline", "1h"]);
    tokio::time::sleep(Duration::from_secs(1)).await;
    nodes.run(&["cluster", "uncordon", "2"]);
    assert!(drain.wait().unwrap().success());
    assert!(same(&disk, &nodes.volumes(2, "db").join("data.raw")));
    assert!(nodes.run(&["vm", "start", "db"]).starts_with("db: running on node 2"));
    nodes.run(&["vm", "stop", "db"]);
}

#[tokio::test]
async fn drain_continues_after_a_stopped_vm_whose_volumes_cannot_be_copied() {
    let nodes = Nodes::two().await;
    fs::remove_file(nodes.vm_with_disk("a", MIB).await).unwrap();
    let disk = nodes.vm_with_disk("b", MIB).await;
    let stays = nodes.try_run(&["host", "drain", "1"]).unwrap_err();
    assert!(stays.contains("STAYS BECAUSE\na "), "{stays}");
    assert!(same(&disk, &nodes.volumes(2, "b").join("data.raw")));
}

#[tokio::test]
async fn vm_does_not_start_after_its_volumes_have_vanished() {
    let nodes = Nodes::two().await;
    nodes.vm_with_disk("db", MIB).await;
    let runs = || ["start", "stop"].map(|command| nodes.run(&["vm", command, "db"]));
    let is_refused = || {
        let refused = nodes.try_run(&["vm", "start", "db"]).unwrap_err();
        assert!(refused.contains("its volumes are missing"), "{refused}");
        nodes.run(&["vm", "stop", "db"]);
    };
    let (folder, unmounted) = (nodes.volumes(1, "db"), nodes.path("unmounted"));
    runs();
    fs::rename(&folder, &unmounted).unwrap();
    is_refused();
    fs::rename(&unmounted, &folder).unwrap();
    runs();
    fs::remove_file(folder.join("data.raw")).unwrap();
    is_refused();
    fs::remove_file(nodes.path("data-1/used-volumes/db")).unwrap();
    runs();
}

/// Somebody else has moved the VM to the same host before, and it has run there.
#[tokio::test]
async fn late_copy_does_not_replace_the_volumes_that_the_vm_uses() {
    let nodes = Nodes::two().await;
    nodes.vm_with_disk("db", MIB).await;
    nodes.run(&["vm", "move", "db", "--to", "2"]);
    let disk = nodes.volumes(2, "db").join("data.raw");
    File::options().write(true).open(&disk).unwrap().write_all_at(b"new", 0).unwrap();
    let mut client = VolumeServiceClient::new(connect(&nodes.address(1)).await);
    let request = CopyVolumesRequest { vm: "db".into(), from: 1, to: 2, speed: 0 };
    let mut copy = client.copy_volumes(request).await.unwrap().into_inner();
    let refused = loop {
        match copy.message().await {
            Ok(progress) => assert!(progress.is_some(), "it was copied"),
            Err(status) => break status.message().to_owned(),
        }
    };
    assert!(refused.contains("VM \"db\" needs its volumes on node 2"), "{refused}");
    assert!(fs::read(&disk).unwrap().starts_with(b"new"));
}

#[tokio::test]
async fn increments_are_small_and_make_the_same_disk_again() {
    let nodes = Nodes::two().await;
    let disk = nodes.vm_with_disk("db", 8 * MIB).await;
    let file = |name: &str| nodes.path(name).display().to_string();
    let [full, first, second] = ["full", "first", "second"].map(file);
    nodes.run(&["volume", "export", "db", &full]);
    let write = |text: &[u8], offset| {
        File::options().write(true).open(&disk).unwrap().write_all_at(text, offset).unwrap();
    };
    write(b"one", 5 * MIB);
    nodes.run(&["volume", "export", "db", &first, "--since", &full]);
    write(b"two", 9 * MIB);
    nodes.run(&["volume", "export", "db", &second, "--since", &first]);
    let len = |path: &str| fs::metadata(path).unwrap().len();
    assert!(len(&full) > 4 * MIB && len(&first) < MIB / 2 && len(&second) < MIB / 2);

    let import =
        |files: &[&str]| nodes.try_run(&[&["volume", "import", "copy", "--host", "2"], files].concat());
    let refused = import(&[&full, &second]).unwrap_err();
    assert!(refused.contains(&second) && refused.contains("increment 2 comes where"), "{refused}");
    import(&[&full, &first, &second]).unwrap();
    assert!(same(&disk, &nodes.volumes(2, "copy").join("data.raw")));
}

#[tokio::test]
async fn created_disk_decides_where_the_vm_starts() {
    let nodes = Nodes::two().await;
    let create = ["volume", "create", "web", "data", "1GiB", "--host", "2"];
    let created = nodes.run(&create);
    assert!(created.contains("no such VM"), "{created}");
    assert_eq!(fs::metadata(nodes.volumes(2, "web").join("data.raw")).unwrap().len(), 1 << 30);
    let refused = nodes.try_run(&create).unwrap_err();
    assert!(refused.contains("BLX-VOL-015"), "{refused}");
    let config = nodes.path("web.toml");
    fs::write(&config, "memory = 64\n[process]\ncommand = ['sleep', '1000']\n").unwrap();
    nodes.run(&["vm", "create", "web", "--config", config.to_str().unwrap()]);
    nodes.run(&["volume", "create", "web", "log", "1MiB"]);
    assert!(nodes.volumes(2, "web").join("log.raw").exists(), "beside the other one");
    let volumes = nodes.run(&["volume", "list", "web"]);
    assert!(volumes.contains("web  2") && volumes.contains("used by the VM"), "{volumes}");
}

#[tokio::test]
async fn disk_grows_through_any_member() {
    let nodes = Nodes::two().await;
    let disk = nodes.vm_with_disk("db", MIB).await;
    let output = nodes.command(&["volume", "resize", "db", "data", "1GiB"]);
    let output = String::from_utf8({ output }.args(["--server", &nodes.address(2)]).output().unwrap().stdout);
    assert_eq!(output.unwrap(), "db: disk data has 1GiB, and had 2MiB\n");
    assert_eq!(fs::metadata(&disk).unwrap().len(), 1 << 30);
    let refused = nodes.try_run(&["volume", "resize", "db", "data", "1MiB"]).unwrap_err();
    assert!(refused.contains("BLX-VOL-014"), "{refused}");
}

#[tokio::test]
async fn detached_disk_is_given_to_another_vm() {
    let nodes = Nodes::two().await;
    nodes.vm_with_disk("db", MIB).await;
    let web = nodes.path("web.toml");
    fs::write(&web, "memory = 64\n[process]\ncommand = ['sleep', '1000']\n").unwrap();
    nodes.run(&["vm", "create", "web", "--config", web.to_str().unwrap()]);
    let kept = nodes.run(&["volume", "detach", "db", "data"]);
    assert!(kept.contains("db-data  1") && kept.contains("there is no such VM"), "{kept}");
    let refused = nodes.try_run(&["volume", "detach", "db-data", "data", "--to", "web"]).unwrap_err();
    assert!(refused.contains("there is a VM"), "{refused}");
    let given = nodes.run(&["volume", "attach", "web", "data", "--from", "db-data", "--rename", "mine"]);
    assert!(given.contains("used by the VM"), "{given}");
    assert!(nodes.volumes(1, "web").join("mine.raw").exists());
    nodes.until(|| !nodes.run(&["volume", "list"]).contains("db")).await;

    // A VM has all disks on one host.
    nodes.vm_with_disk("other", MIB).await;
    nodes.run(&["vm", "move", "other", "--to", "2"]);
    let refused = nodes.try_run(&["volume", "attach", "other", "mine", "--from", "web"]).unwrap_err();
    assert!(refused.contains("BLX-VOL-004") && refused.contains("on node 2"), "{refused}");
}

#[tokio::test]
async fn running_vm_gets_scheduled_snapshots() {
    let mut nodes = Nodes::new();
    let args = ["--allow-process"];
    nodes.start(1, 1, &args);
    nodes.until_members(1, 1).await;
    let config = nodes.path("db.toml");
    let folder = nodes.volumes(1, "db");
    let script = format!("mkdir -p {0}; echo data > {0}/data.raw; sleep 1000", folder.display());
    let text = format!(
        "memory = 64\nsnapshots = {{ every = '1day', keep = 3 }}\n[process]\ncommand = ['sh', '-c', '{script}']\n"
    );
    fs::write(&config, text).unwrap();
    nodes.run(&["vm", "create", "db", "--config", config.to_str().unwrap()]);
    nodes.run(&["vm", "start", "db"]);
    nodes.until(|| folder.join("data.raw").exists()).await;
    // A daemon looks for due snapshots when it starts, and then each minute.
    nodes.stop(1);
    nodes.start(1, 1, &args);
    nodes.until_members(1, 1).await;
    nodes.until(|| nodes.run(&["volume", "snapshots", "db"]).contains(" auto-")).await;
    nodes.run(&["vm", "delete", "db"]);
    nodes.until(|| !nodes.volumes(1, ".snapshots/db").exists()).await;
}
