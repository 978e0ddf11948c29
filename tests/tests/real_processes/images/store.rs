//! The limit of a store, and transfers between members.

use std::fs;

use super::mirror::Mirror;
use super::{
    assert_refused, cli, describe, digest_of, disk_of, has, hex, pinned, random_bytes, shell, store,
    until_printed,
};
use crate::cluster::Cluster;
use crate::guest_output::build_guest;
use crate::volume_copies::until;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn full_store_removes_only_unused_images() {
    if !has(&["qemu-img"]) {
        return;
    }
    let mirror = Mirror::start();
    let cluster = mirror.cluster("4800KiB").await;
    let import = |seed: u64, name: &str| {
        fs::write(cluster.folder().join("a.raw"), random_bytes(seed, 1 << 20)).unwrap();
        format!("image import a.raw {name}")
    };
    // Each takes the name from the one before.
    let [in_spec, backing, unused, named] = [1, 2, 3, 4].map(|seed| pinned(&cluster, &import(seed, "base")));
    describe(&cluster, "web", &in_spec, "");
    cli(&cluster, 1, "vm create --config web.toml").unwrap();
    let (snapshot, base) = ("vms/volumes/.snapshots/db/monday/volumes", disk_of(&cluster, 1, &backing));
    let script =
        format!("mkdir -p {snapshot}; qemu-img create -f qcow2 -F raw -b {base:?} {snapshot}/root.qcow2");
    shell(cluster.data_dir(1), &script);
    // All were used a moment ago.
    assert_refused(&cluster, &import(5, "fifth"), "--image-store-limit");
    shell(&store(&cluster, 1), "touch -d yesterday */manifest.json");
    pinned(&cluster, &import(5, "fifth"));
    assert_refused(&cluster, &import(6, "sixth"), "BLX-IMAGE-005");
    let kept = [&in_spec, &backing, &unused, &named].map(|image| disk_of(&cluster, 1, image).exists());
    assert_eq!(kept, [true, true, false, true]);
    assert_refused(&cluster, &format!("image delete {in_spec}"), "VM \"web\" uses");
    assert_refused(&cluster, &format!("image delete {}", &hex(&backing)[..12]), "monday");
    // The file system with the volumes is not mounted.
    shell(cluster.data_dir(1), "mkdir -p used-volumes; touch used-volumes/db; mv vms/volumes away");
    assert_refused(&cluster, &format!("image delete {}", &hex(&backing)[..12]), "volumes are missing");
    assert_refused(&cluster, &import(6, "sixth"), "volumes are missing");
    assert!(disk_of(&cluster, 1, &backing).exists());
    shell(cluster.data_dir(1), "rm used-volumes/db; mv -T away vms/volumes");
    pinned(&cluster, &import(4, "alias"));
    for (name, stays) in [("base", true), ("alias", false)] {
        cli(&cluster, 1, &format!("image delete {name}")).unwrap();
        assert_eq!(disk_of(&cluster, 1, &named).exists(), stays);
        assert_refused(&cluster, &format!("image pull {name}"), "BLX-IMAGE-001");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copies_resume_are_verified_and_outlive_the_importing_host() {
    let mut cluster = Cluster::three().await;
    let (content, file) = (random_bytes(1, 1 << 20), cluster.folder().join("base.raw"));
    fs::write(&file, &content).unwrap();
    let image = pinned(&cluster, "image import base.raw --copies 1");
    // Only a member that has the first block already can complete the image from this copy.
    fs::write(disk_of(&cluster, 1, &image), [b"rot", &content[3..]].concat()).unwrap();
    assert!(cli(&cluster, 2, "image pull base").unwrap().ends_with("on node 1\n"));
    let draft = store(&cluster, 2).join("drafts").join(hex(&image));
    fs::create_dir_all(&draft).unwrap();
    fs::write(draft.join("disk"), &content[..300_000]).unwrap();
    for member in [2, 3] {
        cli(&cluster, 3, "image pull base").unwrap();
        assert_eq!(digest_of(&disk_of(&cluster, member, &image)), digest_of(&file));
    }
    cli(&cluster, 2, "image delete base").unwrap();
    assert!(cluster.ids().iter().all(|member| !disk_of(&cluster, *member, &image).exists()));

    if build_guest(cluster.folder()).is_none() {
        return;
    }
    describe(&cluster, "web", "./guest.elf", "machine = 'microvm'\ncmdline = 'name=web'");
    cli(&cluster, 1, "vm create --config web.toml").unwrap();
    fs::remove_file(cluster.folder().join("guest.elf")).unwrap();
    fs::remove_dir_all(store(&cluster, 3)).unwrap();
    for other in [1, 2] {
        cli(&cluster, 1, &format!("cluster cordon {other}")).unwrap();
    }
    cluster.lose_host(1);
    cli(&cluster, 2, "vm start web --no-wait").unwrap();
    until_printed(&cluster, 2, "web", "name=web");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pinned_image_is_copied_to_a_host_that_joins_later() {
    let mut cluster = Cluster::new(2);
    cluster.start(1);
    cluster.leader().await;
    fs::write(cluster.folder().join("base.raw"), "system").unwrap();
    let image = pinned(&cluster, "image import base.raw");
    describe(&cluster, "web", "base", "");
    cli(&cluster, 1, "vm create --config web.toml").unwrap();
    cluster.start(2);
    until("the new host has the image", || disk_of(&cluster, 2, &image).exists()).await;
}
