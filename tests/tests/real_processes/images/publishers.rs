//! Downloads by URL and through the catalogue.

use std::fs;

use blixard::hypervisor::image_store::Digest;
use blixard::hypervisor::image_store::sources::catalogue::{Catalogue, Download};

use super::mirror::{FLAKY_LEN, Mirror};
use super::{
    assert_refused, cli, describe, digest_of, disk_of, has, hex, pinned, random_bytes, shell, store,
};

fn pull(mirror: &Mirror, file: &str) -> String {
    format!("image pull https://{}/{file}#sha256={}", mirror.address, digest_of(&mirror.path(file)).hex())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn downloads_resume_are_unpacked_and_are_repeated_for_a_vm() {
    if !has(&["xz", "zstd", "qemu-img", "qemu-system-x86_64"]) {
        return;
    }
    let mirror = Mirror::start();
    let cluster = mirror.cluster("1GiB").await;
    let content = [random_bytes(1, 100_000), vec![0; 600_000], random_bytes(2, 1_000)].concat();
    mirror.put("flaky", &content);
    let image = pinned(&cluster, &pull(&mirror, "flaky"));
    assert_eq!(mirror.count(&format!("range: bytes={FLAKY_LEN}-")), 1);
    assert!(fs::read(disk_of(&cluster, 1, &image)).unwrap() == content);
    assert_eq!((pinned(&cluster, &pull(&mirror, "flaky")), mirror.count("GET /flaky")), (image.clone(), 2));
    for packer in ["gzip", "xz", "zstd"] {
        // Parallel packers write several streams.
        shell(
            &mirror.path(""),
            &format!("(head -c 5000 flaky | {packer}; tail -c +5001 flaky | {packer}) >{packer}"),
        );
        assert_eq!(hex(&pinned(&cluster, &pull(&mirror, packer))), hex(&image), "{packer}");
    }
    describe(&cluster, "web", &image, "");
    cli(&cluster, 1, "vm create --config web.toml").unwrap();
    fs::remove_dir_all(store(&cluster, 1)).unwrap();
    cli(&cluster, 1, "vm start web").unwrap();
    assert_eq!(mirror.count("GET /flaky"), 4);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hostile_images_and_urls_are_refused_and_leave_nothing() {
    if !has(&["qemu-img"]) {
        return;
    }
    let mirror = Mirror::start();
    let cluster = mirror.cluster("4MiB").await;
    let script = "qemu-img create -q -f qcow2 -F raw -b /etc/passwd backed; gzip -k backed
        qemu-img create -q -f qcow2 -o data_file=data split 1M; qemu-img create -q -f vmdk other 1M
        yes | head -c 9000000 | gzip >bomb";
    shell(&mirror.path(""), script);
    mirror.put("local", format!("https://{}/secret", mirror.address.replace("127.0.0.1", "localhost")));
    mirror.put("metadata", "https://169.254.169.254/secret");
    mirror.put("mapped", "https://[::ffff:127.0.0.1]/secret");
    mirror.put("plain", format!("http://{}/secret", mirror.address));
    for (file, expected) in [
        ("backed", "backing file"),
        ("backed.gz", "backing file"),
        ("split", "data file"),
        ("other", "VMDK"),
        ("bomb", "BLX-IMAGE-005"),
        ("local", "has a local address"),
        ("metadata", "has a local address"),
        ("mapped", "has a local address"),
        ("plain", "https only"),
    ] {
        assert_refused(&cluster, &pull(&mirror, file), expected);
    }
    assert_refused(&cluster, &pull(&mirror, "other").replace("other", "split"), "BLX-IMAGE-003");
    assert_refused(&cluster, &format!("image import {}", mirror.path("backed").display()), "backing file");
    assert_refused(&cluster, "image pull https://example.org/a.img", "has no checksum");
    assert_refused(&cluster, "image pull /etc/passwd", "BLX-IMAGE-001");
    assert_refused(&cluster, "image pull a@sha256:../../key", "invalid digest");
    assert_eq!(mirror.count("secret"), 0);
    assert_eq!(shell(&store(&cluster, 1), "find . -type f -size +0"), "");
}

/// Publishes a file in the layout of a built-in entry.
fn publish(mirror: &Mirror, download: &Download, content: &str, signer: &str) {
    let path = download.url.trim_start_matches("https://");
    let (folder, file) = path.rsplit_once('/').unwrap();
    mirror.put(path, content);
    let gpg = format!("gpg --homedir {} --batch --yes -u {signer}", mirror.path("").display());
    let script = match (&download.checksums, &download.signature) {
        (Some(list), Some(signature)) => {
            format!("sha256sum -b {file} >{list}; {gpg} -abo {signature} {list}")
        }
        (Some(list), None) => format!("sha256sum --tag {file} | {gpg} --clearsign -o {list}"),
        (None, signature) => format!("{gpg} -bo {} {file}", signature.as_ref().unwrap()),
    };
    shell(&mirror.path(folder), &script);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn catalogue_accepts_only_what_the_publisher_has_signed() {
    if !has(&["gpg", "gpg-agent", "gpgv"]) {
        return;
    }
    let mirror = Mirror::start();
    let cluster = mirror.cluster("1GiB").await;
    // The agent exits when its folder is removed.
    let script = "export GNUPGHOME=$PWD
        for name in publisher attacker; do gpg --batch --passphrase '' --quick-gen-key $name ed25519 sign never; done
        gpg --armor --export >keys.asc; gpg --with-colons -k publisher | grep ^fpr | cut -d: -f10";
    let (fingerprint, address) = (shell(&mirror.path(""), script), &mirror.address);
    let built_in = Catalogue::load(Some(&mirror.path("catalogue.toml"))).unwrap().images;
    for name in ["ubuntu/24.04", "fedora/44", "alpine/3.24", "arch"] {
        let disk = built_in[name].disk.as_ref().unwrap();
        let key = |key: &str, value: &Option<String>| {
            value.as_ref().map(|value| format!("{key} = '{value}'\n")).unwrap_or_default()
        };
        let entry = format!(
            "[mirrors]\n'https://' = ['https://{address}/empty/', 'https://{address}/']\n[images.'{name}'.disk]\n\
             url = '{}'\n{}{}key = {{ url = 'https://keys.asc', fingerprint = '{fingerprint}' }}",
            disk.url,
            key("checksums", &disk.checksums),
            key("signature", &disk.signature),
        );
        mirror.set_catalogue("", &entry);
        let (pull, path) = (format!("image pull {name}"), disk.url.trim_start_matches("https://"));
        publish(&mirror, disk, name, "attacker");
        assert_refused(&cluster, &pull, "no valid signature");
        publish(&mirror, disk, name, "publisher");
        mirror.put(path, "forged");
        assert_refused(&cluster, &pull, "BLX-IMAGE-003");
        if let (Some(list), Some((folder, file))) = (&disk.checksums, path.rsplit_once('/')) {
            let line = format!("{}  {file}", Digest::of("forged").hex());
            shell(&mirror.path(folder), &format!("sed -i '1i {line}' {list}"));
            assert_refused(&cluster, &pull, "BLX-IMAGE-003");
        }
        for version in [format!("{name} 1"), format!("{name} 2")] {
            publish(&mirror, disk, &version, "publisher");
            assert_eq!(fs::read_to_string(disk_of(&cluster, 1, &pinned(&cluster, &pull))).unwrap(), version);
        }
    }
    mirror.put(built_in["debian/13"].disk.as_ref().unwrap().url.trim_start_matches("https://"), "forged");
    assert_refused(&cluster, "image pull debian/13", "instead of sha512:");
    assert_refused(&cluster, "image pull nixos", "publishes no cloud image");
    assert!(cli(&cluster, 1, "image list --catalogue").unwrap().contains("untested"));
    mirror.set_catalogue("", "images.a.disk.url = 'https://example.org/a'");
    assert_refused(&cluster, "image pull a", "needs a digest");
}
