//! Real nodes on loopback addresses of their own.

use std::collections::BTreeMap;
use std::fs;
use std::hash::{BuildHasher as _, RandomState};
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use blixard_proto::v1;
use blixard_proto::v1::cluster_service_client::ClusterServiceClient;
use tempfile::TempDir;

use crate::member_channel;

/// The timeout of each step.
pub(crate) const STEP_MAX: Duration = Duration::from_secs(40);

/// The program to test. Measurements need an optimized one, named by `BLIXARD_TEST_BINARY`.
pub(crate) fn binary() -> PathBuf {
    let given = std::env::var_os("BLIXARD_TEST_BINARY");
    given.map_or_else(|| env!("CARGO_BIN_EXE_blixard").into(), PathBuf::from)
}

/// Real nodes. Dropping this kills them.
pub(crate) struct Nodes {
    folder: TempDir,
    pub(crate) net: String,
    running: BTreeMap<u64, Child>,
}

impl Nodes {
    pub(crate) fn new() -> Self {
        let [a, b, ..] = RandomState::new().hash_one(std::process::id()).to_le_bytes();
        let net = format!("127.{}.{b}", 1 + a % 250);
        Self { folder: tempfile::tempdir().expect("a folder"), net, running: BTreeMap::new() }
    }

    pub(crate) fn address(&self, host: u64) -> String {
        format!("{}.{host}:7001", self.net)
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// Starts node `id` on the address of `host`.
    pub(crate) fn start(&mut self, id: u64, host: u64, more: &[&str]) {
        self.start_with(id, host, more, &[]);
    }

    /// The same, with these environment variables.
    pub(crate) fn start_with(&mut self, id: u64, host: u64, more: &[&str], variables: &[(&str, &str)]) {
        let log = fs::File::options()
            .create(true)
            .append(true)
            .open(self.path(&format!("log-{id}")))
            .expect("opens");
        let child = Command::new(binary())
            .env_clear()
            .envs(variables.iter().copied())
            .args(["node", "--id", &id.to_string(), "--bind", &self.address(host), "--data-dir"])
            .arg(self.path(&format!("data-{id}")))
            .args(more)
            .stdin(Stdio::null())
            .stdout(log.try_clone().expect("a copy"))
            .stderr(log)
            .spawn()
            .expect("starts");
        assert!(self.running.insert(id, child).is_none(), "node {id} runs already");
    }

    /// Waits until a node ends by itself.
    pub(crate) async fn wait(&mut self, id: u64) -> ExitStatus {
        let mut child = self.running.remove(&id).expect("it was started");
        let began = Instant::now();
        loop {
            if let Some(ended) = child.try_wait().expect("is a child") {
                return ended;
            }
            if began.elapsed() > STEP_MAX {
                let _ = child.kill();
                let _ = child.wait();
                panic!("node {id} does not end:\n{}", self.logged(id));
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    pub(crate) fn stop(&mut self, id: u64) {
        let mut child = self.running.remove(&id).expect("it was started");
        let _ = child.kill();
        let _ = child.wait();
    }

    pub(crate) fn stop_all(&mut self) {
        for child in self.running.values_mut() {
            let _ = child.kill();
            let _ = child.wait();
        }
        self.running.clear();
    }

    pub(crate) fn logged(&self, id: u64) -> String {
        fs::read_to_string(self.path(&format!("log-{id}"))).unwrap_or_default()
    }

    pub(crate) async fn status(&self, host: u64) -> Option<v1::StatusResponse> {
        let channel = member_channel::try_connect(&self.address(host)).await?;
        let request = v1::StatusRequest { stale: false };
        ClusterServiceClient::new(channel).status(request).await.ok().map(tonic::Response::into_inner)
    }

    /// Waits until the member on `host` reports `count` members and a leader.
    pub(crate) async fn until_members(&self, host: u64, count: usize) -> v1::StatusResponse {
        let has_all = |status: &v1::StatusResponse| status.members.len() == count && status.leader.is_some();
        self.until_status(host, &format!("{count} members"), has_all).await
    }

    /// Waits until the member on `host` reports the `expected` status.
    pub(crate) async fn until_status(
        &self,
        host: u64,
        expected: &str,
        is_expected: impl Fn(&v1::StatusResponse) -> bool,
    ) -> v1::StatusResponse {
        let began = Instant::now();
        let mut last = None;
        while began.elapsed() < STEP_MAX {
            last = self.status(host).await.or(last);
            if let Some(status) = last.as_ref().filter(|status| is_expected(status)) {
                return status.clone();
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        let logs: String = (1..=3).map(|id| format!("---- node {id}\n{}", self.logged(id))).collect();
        panic!("waited in vain for {expected}; the last answer was {last:?}\n{logs}");
    }

    pub(crate) async fn until_logged(&self, id: u64, text: &str) {
        let began = Instant::now();
        while !self.logged(id).contains(text) {
            assert!(began.elapsed() < STEP_MAX, "node {id} did not log {text:?}:\n{}", self.logged(id));
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }
}

impl Drop for Nodes {
    fn drop(&mut self) {
        self.stop_all();
    }
}
