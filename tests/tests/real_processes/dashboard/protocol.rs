//! Links, cookies, origins, roles and limits, without a browser.

use std::fs;
use std::io::{ErrorKind, Read as _};
use std::net::TcpStream;
use std::os::unix::fs::MetadataExt as _;
use std::sync::Arc;

use blixard::net::KeyPair;
use blixard_node::spec::Phase;
use blixard_proto::v1::peer_service_client::PeerServiceClient;
use blixard_proto::v1::{DashboardRequest, IdentifyRequest};
use hyper_util::rt::TokioIo;
use ring::digest::{SHA256, digest};
use serde_json::{Value, json};
use tokio_rustls::TlsConnector;
use tonic::Code;

use super::super::client::spec;
use super::super::cluster::Cluster;
use super::https::Visitor;
use super::{admin_link, alice_link, cli, service};

fn overview() -> Value {
    json!({ "overview": {} })
}

fn cordon() -> Value {
    json!({ "cordon": { "node": 1, "cordoned": true, "reason": "" } })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn link_works_once_and_calls_need_cookie_proof_and_origin() {
    let cluster = Cluster::one().await;
    let (stranger, link) = (Visitor::new(&cluster), admin_link(&cluster));
    let page = stranger.send("GET /", "");
    let policy = page.header("content-security-policy");
    for part in
        ["default-src 'none'", "script-src 'sha256-", "frame-ancestors 'none'", "trusted-types 'none'"]
    {
        assert!(policy.contains(part) && !policy.contains("unsafe"), "{policy}");
    }
    assert_eq!([page.header("referrer-policy"), page.header("cache-control")], ["no-referrer", "no-store"]);

    let admin = stranger.signed_in(&admin_link(&cluster));
    let own = &admin.origin;
    for origin in
        ["", "null", "https://evil.example", &own.replace(":7001", ":8443"), &own.replace("https", "http")]
    {
        let foreign = Visitor { origin: origin.into(), ..admin.clone() };
        for mut answer in [foreign.call(&cordon()), foreign.spend(&link), foreign.send("POST /logout", "")] {
            assert_eq!(answer.code(), "BLX-WEB-004", "{origin}");
        }
    }
    let cookie = stranger.spend(&link).header("set-cookie").to_owned();
    assert!(
        cookie.starts_with("__Host-") && cookie.ends_with("; HttpOnly; Secure; SameSite=Strict"),
        "{cookie}"
    );
    assert_eq!(stranger.spend(&link).code(), "BLX-WEB-002");
    assert!(!cluster.logged(1).contains(link.split_once('=').unwrap().1));

    for incomplete in [
        Visitor { authorization: String::new(), ..admin.clone() },
        Visitor { cookie: String::new(), ..admin.clone() },
        Visitor { cookie, ..admin.clone() },
    ] {
        assert_eq!([overview(), cordon()].map(|call| incomplete.call(&call).status), [401, 401]);
    }
    assert_eq!(admin.send("GET /call", &cordon().to_string()).status, 404);
    assert_eq!(admin.send("POST /call", &format!("{:16385}", cordon().to_string())).status, 400);
    assert!(!cli(&cluster, "cluster audit").contains("node-cordoned"));
    assert_eq!(admin.call(&cordon()).status, 200);
    assert!(cli(&cluster, "cluster audit").contains("node-cordoned"));
    admin.send("POST /logout", "");
    assert_eq!(admin.call(&overview()).code(), "BLX-WEB-003");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn session_follows_the_role_and_ends_when_access_is_revoked() {
    let cluster = Cluster::one().await;
    cluster.caller().create_and_start("web", spec("command = [\"cat\"]\nenv = { A = \"hidden\" }")).await;
    cluster.until_vms("it runs", |vms| vms[0].phase == Phase::Running).await;
    let alice = Visitor::new(&cluster).signed_in(&alice_link(&cluster, "viewer").await);
    let [details, logs, console] =
        ["details", "logs", "console"].map(|call| json!({ call: { "vm": "web" } }));
    let stop = json!({ "change": { "vm": "web", "action": "stop" } });
    for call in [overview(), details] {
        let seen = alice.call(&call).json().to_string();
        assert!(seen.contains("running") && !seen.contains("hidden"), "{seen}");
    }
    assert_eq!([&logs, &console, &stop].map(|call| alice.call(call).status), [403; 3]);

    cli(&cluster, "cluster grant alice --role operator");
    assert_eq!(alice.call(&cordon()).code(), "BLX-ACCESS-002");
    // More than a member keeps open at a time.
    (0..300).for_each(|_| assert_eq!(alice.call(&console).status, 200));
    let mut open = alice.call(&console);
    let keys = json!({ "keys": { "console": open.json()["console"], "text": "a" } });
    assert_eq!(alice.signed_in(&admin_link(&cluster)).call(&keys).code(), "BLX-WEB-005", "another session");
    assert_eq!(alice.call(&keys).status, 200);
    assert_eq!(open.json()["data"], "YQ==");
    cli(&cluster, "cluster grant alice --role viewer");
    assert_eq!([alice.call(&keys).code(), open.code()], ["BLX-ACCESS-002"; 2]);

    cli(&cluster, "cluster grant alice --role operator");
    let mut open = alice.call(&logs);
    assert_eq!([open.status, alice.call(&stop).status], [200; 2]);
    let audit = cli(&cluster, "cluster audit");
    assert!(audit.lines().any(|line| line.contains("alice") && line.contains("vm-stopped")), "{audit}");
    cli(&cluster, "cluster revoke alice");
    assert_eq!([alice.call(&overview()).code(), open.code()], ["BLX-WEB-003"; 2]);
    assert_eq!(open.json(), Value::Null);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stranger_gets_no_link_no_grpc_and_no_lasting_connection() {
    let cluster = Cluster::one().await;
    let link = service(&cluster, &KeyPair::generate().unwrap()).await.dashboard(DashboardRequest {}).await;
    assert_eq!(link.unwrap_err().code(), Code::Unauthenticated);

    let mut stranger = Visitor::new(&cluster);
    Arc::make_mut(&mut stranger.config).alpn_protocols = vec![b"h2".to_vec()];
    let (address, tls) = (stranger.address, TlsConnector::from(Arc::clone(&stranger.config)));
    let dial = tower::service_fn(move |_| {
        let tls = tls.clone();
        async move {
            tls.connect(address.ip().into(), tokio::net::TcpStream::connect(address).await?)
                .await
                .map(TokioIo::new)
        }
    });
    let channel =
        tonic::transport::Endpoint::from_static("http://member").connect_with_connector(dial).await.unwrap();
    // The gRPC server answers this call for everybody.
    assert!(PeerServiceClient::new(channel).identify(IdentifyRequest {}).await.is_err());

    let mut oldest = stranger.connect().unwrap();
    let _others: Vec<_> = (0..256).map(|_| TcpStream::connect(address).unwrap()).collect();
    let ended = oldest.read_to_end(&mut Vec::new()).map_err(|error| error.kind());
    assert_ne!(ended, Err(ErrorKind::WouldBlock));
    assert_eq!(Visitor::new(&cluster).signed_in(&admin_link(&cluster)).call(&overview()).status, 200);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn certificate_survives_a_restart_and_can_be_replaced_or_left_out() {
    let mut cluster = Cluster::one().await;
    let visitor = Visitor::new(&cluster);
    let served = digest(&SHA256, &visitor.connect().unwrap().conn.peer_certificates().unwrap()[0]);
    let fingerprint = served.as_ref().iter().map(|byte| format!("{byte:02X}")).collect::<Vec<_>>().join(":");
    assert!(restarted(&mut cluster, &[]).await.contains(&fingerprint));
    assert!(cli(&cluster, "dashboard --address localhost:9").starts_with("https://localhost:9/#login="));

    let generated = cluster.data_dir(1).join("dashboard.pem");
    assert_eq!(fs::metadata(&generated).unwrap().mode() & 0o777, 0o600);
    let text = fs::read_to_string(&generated).unwrap();
    fs::remove_file(generated).unwrap();
    let [key, chain] = ["key", "chain"].map(|name| cluster.folder().join(name).display().to_string());
    let parts = text.split_at(text.find("-----BEGIN CERT").unwrap());
    fs::write(&key, parts.0).and_then(|()| fs::write(&chain, parts.1)).unwrap();
    let own = ["--dashboard-cert", &chain, "--dashboard-key", &key];
    assert!(restarted(&mut cluster, &own).await.contains(&fingerprint));
    assert_eq!(visitor.send("GET /", "").status, 200);

    for args in [&own[..2], &["--no-dashboard"]] {
        assert!(restarted(&mut cluster, args).await.contains("BLX-WEB-001"));
        assert!(visitor.connect().is_err());
    }
    assert!(cluster.logged(1).contains("chain: no private key"));
}

/// The output of `blixard dashboard` after a restart with these options.
async fn restarted(cluster: &mut Cluster, args: &[&str]) -> String {
    cluster.kill(1);
    cluster.start_with(1, args);
    cluster.leader().await;
    cli(cluster, "dashboard")
}
