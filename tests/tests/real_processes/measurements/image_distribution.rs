//! Time to copy an image from one host to three others, compared with three runs of `cp` to the same disk.
//! `BLIXARD_IMAGE_MIB` sets the size.

use std::fs::{self, File};
use std::io::Write as _;
use std::process::Command;
use std::time::Instant;

use super::super::cluster::Cluster;
use super::super::images::{cli, random_bytes};
use super::{Spread, rounds};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "a measurement"]
async fn image_to_three_hosts() {
    let mib = std::env::var("BLIXARD_IMAGE_MIB").map_or(1_024, |text| text.parse().unwrap());
    let mut cluster = Cluster::new(4);
    for id in cluster.ids() {
        cluster.start(id);
        cluster.until("it has joined", |view| view.members.len() as u64 == id).await;
    }
    let (source, block) = (cluster.folder().join("base.raw"), random_bytes(1, 1 << 20));
    let mut file = File::create(&source).unwrap();
    (0..mib).for_each(|_| file.write_all(&block).unwrap());
    file.sync_all().unwrap();
    let copies = ["a", "b", "c"].map(|name| cluster.folder().join(name));
    let [mut unsynced, mut synced, mut imported, mut distributed] = [(); 4].map(|()| Spread(Vec::new()));
    for _ in 0..rounds(5) {
        let began = Instant::now();
        for copy in &copies {
            assert!(
                Command::new("cp").arg("--reflink=never").args([&source, copy]).status().unwrap().success()
            );
        }
        unsynced.0.push(began.elapsed());
        copies.iter().for_each(|copy| File::open(copy).unwrap().sync_all().unwrap());
        synced.0.push(began.elapsed());
        copies.iter().for_each(|copy| fs::remove_file(copy).unwrap());
        let began = Instant::now();
        cli(&cluster, 1, "image import base.raw --copies 1").unwrap();
        imported.0.push(began.elapsed());
        let began = Instant::now();
        let result = cli(&cluster, 1, "image pull base --copies all").unwrap();
        distributed.0.push(began.elapsed());
        assert!(result.contains("nodes 1,2,3,4"), "{result}");
        cli(&cluster, 1, "image delete base").unwrap();
    }
    println!("import of {mib} MiB: {imported}\nto three hosts: {distributed}");
    for (name, times) in [("cp and sync", synced), ("cp without sync", unsynced)] {
        let percent = 100.0 * times.percentile(50).div_duration_f64(distributed.percentile(50));
        println!("{name}: {times}; the distribution has {percent:.0} % of its speed");
    }
}
