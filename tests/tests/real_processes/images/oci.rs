//! OCI images from Debian's `docker-registry`, which demands a token.

use std::fs::{self, File};
use std::io::Read as _;
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::{Child, Command};

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use blixard::hypervisor::image_store::Digest;
use blixard::hypervisor::image_store::sources::catalogue::Catalogue;
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair};
use serde_json::{Value, json};

use super::mirror::Mirror;
use super::{assert_refused, cli, has, pinned, shell, until_printed};
use crate::volume_copies::until;

/// A registry with the repository "app".
struct Registry {
    process: Child,
    mirror: Mirror,
    address: String,
}

impl Registry {
    async fn start() -> Self {
        let mirror = Mirror::start();
        let (certificate, server) = (mirror.path("cert.pem"), mirror.address.clone());
        let config = json!({
            "version": "0.1",
            "storage": { "filesystem": { "rootdirectory": mirror.path("") } },
            "http": { "addr": "127.0.0.1:0", "tls": { "certificate": certificate, "key": mirror.path("key.pem") } },
            "auth": { "token": {
                "realm": format!("https://{server}/token"), "service": "test", "issuer": "test", "rootcertbundle": certificate,
            } },
        });
        mirror.put("config.yml", format!("{config:#}"));
        mirror.put("token", json!({ "token": token(&mirror) }).to_string());
        mirror.put("password", "sesame\n");
        let (log, password) = (mirror.path("log"), mirror.path("password"));
        let file = File::create(&log).unwrap();
        let mut command = Command::new("docker-registry");
        command.arg("serve").arg(mirror.path("config.yml")).stdout(file.try_clone().unwrap()).stderr(file);
        let mut registry = Self { process: command.spawn().unwrap(), mirror, address: String::new() };
        let address = || {
            Some(fs::read_to_string(&log).ok()?.split_once("listening on ")?.1.split_once(',')?.0.to_owned())
        };
        until("the registry listens", || address().is_some()).await;
        registry.address = address().unwrap();
        let catalogue = format!(
            "mirrors.'https://deb.debian.org/' = ['https://{server}/deb.debian.org/']\n\
             registries.'{}' = {{ username = 'ali', password_file = {password:?} }}",
            registry.address
        );
        registry.mirror.set_catalogue(&registry.address, &catalogue);
        registry
    }

    fn put_blob(&self, digest: &Digest, content: &[u8]) {
        self.mirror.put(
            &format!("docker/registry/v2/blobs/sha256/{}/{}/data", &digest.hex()[..2], digest.hex()),
            content,
        );
    }

    fn link(&self, place: &str, digest: &str) {
        self.mirror.put(&format!("docker/registry/v2/repositories/app/{place}/link"), digest);
    }

    /// Stores a blob or a manifest. Returns its descriptor.
    fn add(&self, kind: &str, content: &[u8]) -> Value {
        let digest = Digest::of(content);
        self.put_blob(&digest, content);
        for place in ["_layers", "_manifests/revisions"] {
            self.link(&format!("{place}/sha256/{}", digest.hex()), &digest.to_string());
        }
        json!({ "mediaType": format!("application/vnd.oci.image.{kind}"), "digest": digest, "size": content.len() })
    }

    fn add_json(&self, kind: &str, mut document: Value) -> Value {
        document["schemaVersion"] = 2.into();
        document["mediaType"] = format!("application/vnd.oci.image.{kind}.v1+json").into();
        self.add(&format!("{kind}.v1+json"), document.to_string().as_bytes())
    }

    /// Stores an image for two architectures, and returns its name. Each script writes a layer to `../layer`.
    fn push(&self, config: &Value, scripts: &[&str]) -> String {
        let layer = |script| {
            shell(
                &self.mirror.path(""),
                &format!("umask 22; rm -rf tree layer; mkdir tree; cd tree; {script}"),
            );
            self.add("layer.v1.tar", &fs::read(self.mirror.path("layer")).unwrap())
        };
        let layers: Vec<_> = scripts.iter().map(layer).collect();
        let manifests = ["s390x", "amd64"].map(|architecture| {
            let config = self
                .add_json("config", json!({ "os": "linux", "architecture": architecture, "config": config }));
            let mut manifest = self.add_json("manifest", json!({ "config": config, "layers": layers }));
            manifest["platform"] = json!({ "os": "linux", "architecture": architecture });
            manifest
        });
        let index = self.add_json("index", json!({ "manifests": manifests }));
        self.link("_manifests/tags/v1/current", index["digest"].as_str().unwrap());
        format!("{}/app:v1", self.address)
    }
}

impl Drop for Registry {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

fn token(mirror: &Mirror) -> String {
    let header = json!({ "typ": "JWT", "alg": "ES256", "x5c": [STANDARD.encode(&mirror.certificate)] });
    let access = json!([{ "type": "repository", "name": "app", "actions": ["pull"] }]);
    let claims = json!({ "iss": "test", "aud": "test", "exp": u32::MAX, "access": access });
    let text = [header, claims].map(|part| URL_SAFE_NO_PAD.encode(part.to_string())).join(".");
    let random = SystemRandom::new();
    let key = EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, &mirror.key, &random).unwrap();
    format!("{text}.{}", URL_SAFE_NO_PAD.encode(key.sign(&random, text.as_bytes()).unwrap()))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pinned_image_outlives_its_tag_and_layers_stay_inside_it() {
    if !has(&["docker-registry"]) {
        return;
    }
    let registry = Registry::start().await;
    let cluster = registry.mirror.cluster("16MiB").await;
    shell(cluster.folder(), "mkdir oci-kernel; cd oci-kernel; echo a >vmlinuz; echo b >initrd");
    pinned(&cluster, "image import oci-kernel");
    let pull = |scripts: &[&str]| format!("image pull {}", registry.push(&json!({ "Cmd": null }), scripts));
    let link = format!("ln -s {:?} out; tar czf ../layer out", cluster.folder());
    let through = "mkdir out; echo a >out/escaped; tar cf ../layer out/escaped";
    let image = pinned(&cluster, &pull(&[&link, through]));
    assert!(!cluster.folder().join("escaped").exists());
    assert!(registry.mirror.count(&STANDARD.encode("ali:sesame")) > 0);
    assert_refused(&cluster, &pull(&["ln -s out out; tar cf ../layer out", through]), "is not in a folder");
    for (script, expected) in [
        ("tar cPf ../layer ../password", "leaves the image"),
        ("touch a; ln a b; tar cPf ../layer --transform 's,a,/etc/passwd,R' a b", "hard link to no file"),
        ("truncate -s 1T a; tar cSf ../layer a", "BLX-IMAGE-005"),
        (
            "touch a; x=s,.*,$(printf '&%.0s' $(seq 130)),; tar cf ../layer --transform \"$x;$x;$x\" a",
            "header is too long",
        ),
    ] {
        assert_refused(&cluster, &pull(&[script]), expected);
    }
    let forged = pull(&["echo a >../layer"]);
    registry.put_blob(&Digest::of("a\n"), b"b\n");
    assert_refused(&cluster, &forged, "BLX-IMAGE-003");
    cli(&cluster, 1, &format!("image delete {image}")).unwrap();
    assert_eq!(pinned(&cluster, &format!("image pull {image}")), image);
    registry.mirror.put("token", "{}");
    assert_refused(&cluster, &forged, "401");
}

const ENTRY_POINT: &str = r#"trap 'echo STOPPING; exit' USR1
echo >>boots
echo "$(id -u):$(id -g) $PWD $HOME $(hostname) $A $B [$1] $(cat /run/secrets/word)" >/dev/stdout
echo files /opt/* /opt/opaque/* $(cat /many/* | wc -l) $(cat /usr/lib/linked)
echo "boot $(wc -l <boots) with $(($(stat -f -c '%b * %S' /) / 900000000)) GiB"
[ "$1" != fail ] || exit 7
nc -ll -p 80 -e echo hello &
echo READY
wait"#;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "boots Linux twice; needs scripts/oci_kernel.sh"]
async fn oci_image_boots_with_the_kernel_of_the_catalogue() {
    let registry = Registry::start().await;
    let (mirror, packages) =
        (&registry.mirror, Path::new(env!("CARGO_TARGET_TMPDIR")).with_file_name("oci-kernel"));
    for package in
        &Catalogue::load(Some(&mirror.path("catalogue.toml"))).unwrap().images["oci-kernel"].packages
    {
        let file = fs::read(packages.join(package.url.rsplit('/').next().unwrap()));
        mirror.put(package.url.trim_start_matches("https://"), file.expect("scripts/oci_kernel.sh has run"));
    }
    let lower = format!(
        "dpkg -x {packages:?}/busybox* .; bin/busybox --install bin; mkdir -p etc many opt/opaque usr/lib
        ln -s /usr/lib lib; mkdir -m 777 data; touch opt/gone opt/opaque/old
        echo app:x:70:71::/home/app:/bin/sh >etc/passwd
        for n in $(seq 700); do echo >many/file-$n; done; tar czf ../layer ."
    );
    let upper = "mkdir -p lib opt/opaque; echo linked >lib/linked; names='opt/opaque/new opt/opaque/.wh..wh..opq opt/.wh.gone'
        touch $names; tar cf ../layer lib/linked $names";
    let config = json!({
        "Entrypoint": ["sh", "-c", ENTRY_POINT, "sh"], "Cmd": ["it's $one"], "Env": ["A=image", "B=image"],
        "User": "app", "WorkingDir": "/data", "StopSignal": "SIGUSR1",
    });
    let (image, cluster) = (registry.push(&config, &[&lower, upper]), mirror.cluster("1GiB").await);
    let address = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let start = |verb: &str, more: &str| {
        let text = format!(
            "name = 'web'\nmemory = 256\nrestart = 'never'\nports = ['{}:80']\nsecrets.word = {:?}\n\
             [qemu]\nimage = '{image}'\naccel = 'tcg'\nnetwork = 'user'\nenv.B = 'spec'\n{more}",
            address.port(),
            mirror.path("password")
        );
        fs::write(cluster.folder().join("web.toml"), text).unwrap();
        cli(&cluster, 1, &format!("vm {verb} --config web.toml")).unwrap();
        cli(&cluster, 1, "vm start web").unwrap();
    };
    start("create", "disk = '1GiB'");
    let logs = until_printed(&cluster, 1, "web", "READY");
    for line in [
        "70:71 /data /home/app web image spec [it's $one] sesame",
        "files /opt/opaque /opt/opaque/new 700 linked",
        "boot 1 with 1 GiB",
    ] {
        assert!(logs.contains(line), "{logs}");
    }
    let answers = || TcpStream::connect(address).and_then(|mut guest| guest.read_exact(&mut [0; 5])).is_ok();
    until("the forwarded port answers", answers).await;
    cli(&cluster, 1, "vm stop web").unwrap();
    until_printed(&cluster, 1, "web", "STOPPING");
    start("update", "disk = '3GiB'\ncommand = ['fail']");
    let logs = until_printed(&cluster, 1, "web", "exited with status 7");
    assert!(logs.contains("boot 2 with 3 GiB"), "{logs}");
}
