//! Root disks, with a guest that counts its boots on its disk.

use std::fs;

use super::{assert_refused, cli, describe, has, shell, store, until_printed};
use crate::cluster::Cluster;
use crate::volume_copies::volumes;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn root_disk_keeps_its_data_through_snapshots_moves_and_publishing() {
    if !has(&["qemu-system-x86_64", "qemu-img", "as", "ld"]) {
        return;
    }
    let mut cluster = Cluster::three().await;
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/guest/boot_sector.S");
    shell(
        cluster.folder(),
        &format!("as -o boot.o {source}; ld -Ttext 0x7c00 --oformat binary -o boot.raw boot.o"),
    );
    let run = |commands: &[&str]| commands.iter().for_each(|args| drop(cli(&cluster, 1, args).expect(args)));
    let boots = |vm: &str, count: u32| until_printed(&cluster, 1, vm, &format!("BOOT {count}"));
    describe(&cluster, "db", "boot.raw", "disk = '64MiB'");
    assert_refused(&cluster, "apply db.toml --dry-run", "db");
    assert!(!store(&cluster, 1).exists(), "a dry run has stored the image");
    run(&[
        "cluster cordon 2",
        "cluster cordon 3",
        "apply db.toml",
        "cluster uncordon 2",
        "cluster uncordon 3",
    ]);
    boots("db", 1);
    let info = shell(&volumes(&cluster, 1, "db"), "qemu-img info -U root.qcow2");
    assert!(info.contains("virtual size: 64 MiB") && info.contains("/vms/images/"), "{info}");
    run(&["image import boot.raw"]);
    fs::write(cluster.folder().join("boot.raw"), "an unchanged reference keeps its pin").unwrap();
    run(&["apply db.toml --dry-run", "volume snapshot db --name first", "vm restart db"]);
    boots("db", 2);
    assert_refused(&cluster, "image publish db golden", "BLX-VOL-002");
    run(&["vm stop db", "volume restore db first", "image publish db golden", "volume export db db.volumes"]);
    run(&["volume import copy db.volumes --host 3", "vm start db"]);
    boots("db", 2);
    run(&["vm move db --to 2 --live", "vm move db --to 3"]);
    boots("db", 3);
    describe(&cluster, "db", "golden", "disk = '64MiB'");
    assert_refused(&cluster, "apply db.toml", "BLX-IMAGE-006");
    describe(&cluster, "db", "boot.raw", "disk = '64MiB'\nephemeral = true");
    assert_refused(&cluster, "apply db.toml", "BLX-IMAGE-006");

    run(&["cluster cordon 1", "cluster cordon 2"]);
    for (image, count) in [("golden", 2), ("boot", 1)] {
        describe(&cluster, "web", image, "ephemeral = true");
        run(&["apply web.toml"]);
        boots("web", count);
    }
    run(&["cluster uncordon 1"]);
    cluster.lose_host(3);
    until_printed(&cluster, 1, "web", "BOOT 1");
}
