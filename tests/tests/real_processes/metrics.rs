//! Metrics of real daemons, as Prometheus gets them.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use super::cluster::{Cluster, TIMEOUT, all_well};

pub(crate) const TOKEN: &str = "0123456789abcdef0123456789abcdef";

/// Three members that offer metrics.
pub(crate) async fn with_metrics() -> Cluster {
    let mut cluster = Cluster::new(3);
    for id in cluster.ids() {
        start_with_metrics(&mut cluster, id);
        cluster.until("there is a leader", |view| view.leader.is_some()).await;
    }
    cluster.until("all members vote and are healthy", all_well).await;
    cluster
}

pub(crate) fn start_with_metrics(cluster: &mut Cluster, id: u64) {
    let token = cluster.folder().join(format!("token-{id}"));
    std::fs::write(&token, TOKEN).unwrap();
    let (address, token) = (address(cluster, id), token.display().to_string());
    cluster.start_with(id, &["--metrics", &address, "--metrics-token-file", &token]);
}

pub(crate) fn address(cluster: &Cluster, id: u64) -> String {
    cluster.address(id).replace(":7001", ":7002")
}

/// Sends a request, and returns the whole response.
pub(crate) fn get(address: &str, path: &str, token: &str) -> std::io::Result<String> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(Duration::from_secs(5)))?;
    let authorization = if token.is_empty() { "" } else { &format!("Authorization: Bearer {token}\r\n") };
    write!(stream, "GET {path} HTTP/1.1\r\nHost: {address}\r\n{authorization}\r\n")?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    Ok(response)
}

/// The value of a metric, with its labels.
pub(crate) fn value(response: &str, metric: &str) -> Option<f64> {
    response.lines().find_map(|line| line.strip_prefix(metric)?.strip_prefix(' ')?.parse().ok())
}

/// Waits for a value on the first member that has the metric.
fn until(cluster: &Cluster, metric: &str, wanted: f64) {
    let (began, mut last) = (Instant::now(), None);
    let ask = |id| value(&get(&address(cluster, id), "/metrics", TOKEN).ok()?, metric);
    while began.elapsed() < TIMEOUT {
        last = cluster.ids().into_iter().find_map(ask);
        if last == Some(wanted) {
            return;
        }
        std::thread::sleep(Duration::from_millis(100));
    }
    panic!("waited too long until {metric} is {wanted}; the last value was {last:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn metrics_count_connections_that_are_closed_to_make_room() {
    let cluster = with_metrics().await;
    let evicted = || {
        let response = get(&address(&cluster, 1), "/metrics", TOKEN).unwrap();
        value(&response, "blixard_connections_evicted_total").unwrap()
    };
    assert!(evicted() < 1.0, "connections that end by themselves do not count");
    // A daemon keeps 256 of them.
    let _strangers: Vec<_> = (0..300).map(|_| TcpStream::connect(cluster.address(1)).unwrap()).collect();
    let began = Instant::now();
    while evicted() < 44.0 {
        assert!(began.elapsed() < TIMEOUT, "only {} connections were counted", evicted());
        std::thread::sleep(Duration::from_millis(100));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn metrics_show_a_lost_host_to_callers_with_the_token() {
    let mut cluster = with_metrics().await;
    cluster.run_vms(2).await;
    until(&cluster, "blixard_vms{phase=\"running\"}", 2.0);

    let leader = cluster.leader().await;
    let port = address(&cluster, leader);
    let status = |path: &str, token: &str| get(&port, path, token).unwrap()[..12].to_owned();
    assert_eq!(status("/metrics", ""), "HTTP/1.1 401");
    assert_eq!(status("/metrics", "0123456789abcdef0123456789abcdeF"), "HTTP/1.1 401");
    assert_eq!(status("/", TOKEN), "HTTP/1.1 404");
    let all = get(&port, "/metrics", TOKEN).unwrap();
    assert!(!all.contains("vm-"), "{all}");
    let refused = value(&all, "blixard_request_errors_total{code=\"BLX-ACCESS-001\"}");
    assert!(refused >= Some(2.0), "{all}");

    // Callers that say nothing do not keep others away.
    let _silent: Vec<TcpStream> = (0..40).map(|_| TcpStream::connect(&port).unwrap()).collect();
    assert_eq!(status("/metrics", TOKEN), "HTTP/1.1 200");

    cluster.lose_host(leader);
    until(&cluster, "blixard_hosts{state=\"lost\"}", 1.0);
    until(&cluster, &format!("blixard_host_healthy{{host=\"{leader}\"}}"), 0.0);
    until(&cluster, "blixard_vms{phase=\"running\"}", 2.0);
}
