//! The log of the test cluster: the events of its nodes, and the starts and stops of its VMs.

use std::fmt::Write as _;

use super::Cluster;
use crate::prelude::*;

impl Cluster {
    fn log_line(&mut self, text: &str) {
        let _ = writeln!(self.log, "{:>9}ms  {text}", self.now.0 / 1_000_000);
    }

    pub(super) fn log_run(&mut self, host: u64, run: Run, what: &str) {
        self.log_line(&format!("host {host}: {} {} {what}", run.vm, run.epoch));
    }

    pub(super) fn log_event(&mut self, id: u64, event: &Event) {
        let text = match event {
            Event::Applied { .. } => return,
            Event::BecameLeader { term } => format!("became leader term={term}"),
            Event::LostLeadership { term } => format!("lost leadership term={term}"),
            Event::Restored { revision, .. } => format!("restored snapshot {revision}"),
            Event::Compacted { revision } => format!("wrote snapshot {revision}"),
            Event::MembershipChanged { voters, outgoing, learners } => {
                format!("changed members voters={voters:?} outgoing={outgoing:?} learners={learners:?}")
            }
            Event::ReplicaStuck { node, .. } => format!("reported the stuck replica {node}"),
            Event::HostLost { node } => format!("marked {node} lost"),
            Event::DiskSpace { is_low, .. } => format!("low on disk space: {is_low}"),
            Event::LeaseExpired => "lease expired".to_owned(),
            Event::StaleAssignmentsRefused { at, got } => format!("refused assignments {got}, has {at}"),
            Event::OtherCluster { from, .. } => format!("met {from} in another cluster"),
            Event::Refused { .. } => "was refused".to_owned(),
            Event::InvalidMessage { from, reason, .. } => {
                format!("got an invalid message of {from}: {reason}")
            }
            Event::LevelRaised { level } => format!("raised the feature level to {level}"),
            Event::BelowLevel { cluster, own } => format!("has feature level {own}, the cluster {cluster}"),
            Event::MayBeBelowLevel { from, cluster } => format!("is below level {cluster}, says {from}"),
            Event::Joined => "joined".to_owned(),
            Event::ReadyToShutDown => "is ready to shut down".to_owned(),
        };
        self.log_line(&format!("n{id} {text}"));
    }
}

/// Prints the log when a test fails.
impl Drop for Cluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", self.log);
        }
    }
}
