//! An incident of real daemons is explained, exported, replayed, and shrunk to a small scenario.
//!
//! `cargo xtask bugs --records` runs this test with injected bugs. So it waits for no decision of the cluster
//! until the records are replayed.

use std::fs;
use std::io::Write as _;
use std::path::Path;
use std::time::Duration;

use blixard_sim::scenario::{FaultKind, Scenario};
use tokio::time::sleep;

use super::adoption::on_host;
use super::cluster::{Cluster, Place};
use super::full_disk::SmallDisk;
use super::network::{Network, in_network};

#[test]
fn incident_is_explained_replayed_and_shrunk() {
    let (Some(network), Some(disk)) = (Network::new(3), SmallDisk::mount(600)) else { return };
    let env = std::env::vars().filter(|(name, _)| name == "BLIXARD_BUG").collect();
    let place = Place { env, ..disk.place() };
    in_network(network, async move |network| {
        let mut cluster = Cluster::three_at(Place { network: Some(network), ..place }).await;
        let names = cluster.run_vms(6).await;
        sleep(Duration::from_secs(2)).await;
        let began = std::time::Instant::now();
        let killed = kill_leader(&mut cluster).await;
        let cut_off = cluster.leader().await;
        let moved = on_host(&cluster.living(&names), cut_off).remove(0);
        cut_off_host(&cluster, cut_off, killed).await;
        fill_disk(&cluster).await;

        let since = began.elapsed().as_secs() + 2;
        cluster.check(
            &format!("record export --since {since}s -o incident.blx"),
            0,
            "contains the specs of VMs",
        );
        // With an injected bug, this is another version: it does not have the bug.
        let other = blixard_tests::binary::program("blixard");
        let files = "--report incident.html --write-scenario incident.toml";
        let line = format!("replay incident.blx {files} --with {}", other.display());
        let replay = cluster.check_simulator(&line, 0, "are the recorded ones");
        // `.ci/run` replays it with a release build.
        fs::copy(
            cluster.folder().join("incident.blx"),
            Path::new(env!("CARGO_TARGET_TMPDIR")).join("incident.blx"),
        )
        .unwrap();

        let lines = [
            format!("the daemon of host {killed} was killed"),
            format!("host {cut_off} was marked lost"),
            format!("frozen on host {cut_off}"),
            "became low on disk space".into(),
            "had enough disk space again".into(),
        ];
        let report = fs::read_to_string(cluster.folder().join("incident.html")).unwrap();
        for text in [&replay, &report, &cluster.check("why cluster", 0, "")] {
            lines.iter().for_each(|line| assert!(text.contains(line), "{line:?} is missing"));
        }
        let page = cluster.check(&format!("why {moved}"), 0, &format!("because host {cut_off} was lost"));
        assert!(!page.contains("missing"));
        cluster.check(&format!("why host {cut_off}"), 0, "lost its majority");
        shrink(&cluster, &replay);
    });
}

async fn kill_leader(cluster: &mut Cluster) -> u64 {
    let leader = cluster.leader().await;
    cluster.kill(leader);
    sleep(Duration::from_millis(1_500)).await;
    cluster.start(leader);
    sleep(Duration::from_secs(4)).await;
    leader
}

/// The VMs of the host must not go to the cordoned one.
async fn cut_off_host(cluster: &Cluster, host: u64, cordoned: u64) {
    cluster.check(&format!("cluster cordon {cordoned}"), 0, "");
    cluster.network().connect(host, false);
    sleep(Duration::from_secs(9)).await;
    cluster.network().connect(host, true);
    sleep(Duration::from_secs(4)).await;
}

async fn fill_disk(cluster: &Cluster) {
    let rest = cluster.folder().join("rest");
    let mut file = fs::File::create(&rest).unwrap();
    while file.write_all(&[0; 4096]).is_ok() {}
    sleep(Duration::from_secs(4)).await;
    drop(file);
    fs::remove_file(rest).unwrap();
    sleep(Duration::from_secs(3)).await;
}

/// Runs the command that the replay has printed.
fn shrink(cluster: &Cluster, replay: &str) {
    let read = |name: &str| Scenario::parse(name, &fs::read_to_string(cluster.folder().join(name)).unwrap());
    let whole = read("incident.toml").unwrap();
    for kind in [FaultKind::Crash, FaultKind::Partition, FaultKind::GreedyGuests] {
        assert!(whole.faults.iter().any(|fault| fault.kind == kind), "{kind} is missing");
    }
    let command = replay.lines().find_map(|line| line.split_once("blixard-sim shrink")).unwrap().1;
    cluster.check_simulator(&format!("shrink{command} --time 10s --out shrunk.toml"), 1, "");
    let shrunk = read("shrunk.toml").unwrap();
    assert_eq!(shrunk.expect.shows, whole.expect.shows);
    assert!(shrunk.faults.len() + shrunk.operations.len() < whole.faults.len() + whole.operations.len());
    cluster.check_simulator("replay shrunk.toml", 1, "the run shows");
}
