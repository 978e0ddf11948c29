//! The servers of commands without `--server`: the daemons of this machine, or else the cluster that the user has
//! logged in to.

use std::collections::BTreeMap;

use tokio::task::JoinSet;

use super::{Client, greet};
use crate::cli::accounts;
use crate::cli::error::CliError;
use crate::net::local_socket;

/// Where a daemon listens by default.
const DEFAULT: &str = "127.0.0.1:7001";

/// The addresses of the local daemons. If there is none, those of the user's cluster, or else the default
/// address.
///
/// # Errors
/// When there are several clusters.
pub(in crate::cli) async fn default_servers() -> Result<Vec<String>, CliError> {
    let servers = local_socket::addresses();
    match servers.len() {
        0 => match &accounts::all()[..] {
            [] => Ok(vec![DEFAULT.into()]),
            [account] => Ok(account.addresses()),
            accounts => Err(several(accounts.iter().map(|account| (&*account.cluster, account.addresses())))),
        },
        1 => Ok(servers),
        _ => of_one_cluster(servers).await,
    }
}

/// Leaves out daemons that do not answer, or have not joined a cluster yet, if there are others.
pub(in crate::cli) async fn of_one_cluster(servers: Vec<String>) -> Result<Vec<String>, CliError> {
    let mut greetings = JoinSet::new();
    for server in servers.iter().cloned() {
        greetings.spawn(async move { (greet(&server).await, server) });
    }
    let mut clusters: BTreeMap<u64, Vec<String>> = BTreeMap::new();
    while let Some(answer) = greetings.join_next().await {
        if let Ok((Ok(greeting), server)) = answer
            && let Some(hello) = greeting.hello.filter(|hello| hello.cluster != 0)
        {
            clusters.entry(hello.cluster).or_default().push(server);
        }
    }
    let mut found = clusters.values_mut();
    match (found.next(), found.next()) {
        (None, _) => Ok(servers),
        (Some(members), None) => {
            members.sort();
            Ok(std::mem::take(members))
        }
        (Some(_), Some(_)) => {
            let clusters =
                clusters.into_iter().map(|(cluster, members)| (format!("{cluster:016x}"), members));
            Err(several(clusters))
        }
    }
}

impl Client {
    /// Replaces the servers if a daemon has started on this machine since they were chosen. Returns whether it did.
    ///
    /// A command that has reached a member keeps its servers, so it never talks to two clusters.
    pub(super) async fn use_new_daemons(&mut self) -> Result<bool, CliError> {
        if !self.takes_new_daemons || self.reached {
            return Ok(false);
        }
        let daemons = local_socket::addresses();
        if daemons.iter().all(|daemon| self.servers.contains(daemon)) {
            return Ok(false);
        }
        self.servers = of_one_cluster(daemons).await?;
        (self.given, self.current) = (self.servers.len(), 0);
        Ok(true)
    }
}

fn several(clusters: impl Iterator<Item = (impl std::fmt::Display, Vec<String>)>) -> CliError {
    let choice = |(cluster, members): (_, Vec<String>)| {
        format!("{cluster} with --server {}", members.first().map_or("", String::as_str))
    };
    let list = clusters.map(choice).collect::<Vec<_>>().join(", ");
    CliError::Usage(format!("there are several clusters. Choose one: {list}"))
}
