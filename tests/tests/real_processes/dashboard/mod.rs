//! The dashboard of real daemons: its protocol, and its page in a real browser.

#[path = "../../report_in_browser/browser.rs"]
#[expect(dead_code, reason = "the tests of reports use the rest")]
pub(crate) mod browser;
pub(crate) mod https;
pub(crate) mod page;
mod protocol;

use std::process::Command;

use blixard::net::{Address, KeyPair, Login, Tls, connect};
use blixard_proto::v1::access_service_client::AccessServiceClient;
use blixard_proto::v1::{DashboardRequest, LogInRequest};
use blixard_tests::binary::blixard;
use tonic::transport::Channel;

use super::cluster::Cluster;

/// Runs a command as an admin of member 1. Returns all that it prints.
pub(crate) fn cli(cluster: &Cluster, args: &str) -> String {
    let mut command = Command::new(blixard());
    let output =
        command.env_clear().args(args.split(' ')).args(["--server", cluster.address(1)]).output().unwrap();
    (String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr)).into_owned()
}

pub(crate) fn admin_link(cluster: &Cluster) -> String {
    cli(cluster, "dashboard").lines().next().unwrap().to_owned()
}

/// Gives alice a role, and returns a link of hers.
async fn alice_link(cluster: &Cluster, role: &str) -> String {
    let said = cli(cluster, &format!("cluster grant alice --role {role}"));
    let login: Login = said.split_whitespace().find_map(|word| word.parse().ok()).expect(&said);
    let own = KeyPair::generate().unwrap();
    let mut first = service(cluster, &KeyPair::from_secret(&login.secret).unwrap()).await;
    first.log_in(LogInRequest { key: own.public().0.to_vec() }).await.unwrap();
    let link = service(cluster, &own).await.dashboard(DashboardRequest {}).await.unwrap().into_inner();
    format!("https://{}/#login={}", link.address, link.token)
}

async fn service(cluster: &Cluster, key: &KeyPair) -> AccessServiceClient<Channel> {
    let address = Address { at: cluster.address(1).to_owned(), key: None };
    AccessServiceClient::new(connect(Tls::new(key).unwrap())(address).await.unwrap())
}
