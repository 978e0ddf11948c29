//! The log lines for the node's events.

use blixard_node::effects::Event;

pub(super) fn log(event: &Event) {
    match event {
        Event::BecameLeader { term } => tracing::info!(term, "became leader"),
        Event::LostLeadership { term } => tracing::info!(term, "lost leadership"),
        Event::Applied { revision, term, state_hash } => {
            tracing::trace!(revision = revision.0, term, state_hash, "applied an entry");
        }
        Event::Restored { revision, .. } => {
            tracing::info!(revision = revision.0, "restored a snapshot from the leader");
        }
        Event::Compacted { revision } => tracing::debug!(revision = revision.0, "wrote a snapshot"),
        Event::MembershipChanged { voters, outgoing, learners } => {
            tracing::info!(?voters, ?outgoing, ?learners, "voters changed");
        }
        Event::ReplicaStuck { node, waited } => tracing::warn!(
            host = node.0,
            %waited,
            "a voter or learner does not catch up with the log; check its disk and its network, or add another host"
        ),
        Event::HostLost { node } => {
            tracing::warn!(host = node.0, "marked a host lost: its lease has ended");
        }
        Event::DiskSpace { is_low: true, store, volumes } => {
            tracing::warn!(%store, %volumes, "low on disk space: VMs that fill the disk will be paused");
        }
        Event::DiskSpace { is_low: false, store, volumes } => {
            tracing::info!(%store, %volumes, "enough disk space again");
        }
        Event::LeaseExpired => tracing::error!("the lease has ended: VMs that need it are frozen"),
        Event::StaleAssignmentsRefused { at, got } => {
            tracing::warn!(current = at.0, refused = got.0, "refused outdated assignments");
        }
        Event::InvalidMessage { from, reason, count } => {
            tracing::warn!(from = from.0, reason, count, "dropped invalid messages of a faulty member");
        }
        Event::OtherCluster { from, cluster } => tracing::warn!(
            from = from.0,
            cluster = format!("{:016x}", cluster.0),
            "a member belongs to another cluster now; if that one was restored from this one, get an invite there with \
             \"blixard cluster invite ID\", and start this node with --join"
        ),
        Event::Refused { reason } => tracing::error!(reason, "refused by the cluster"),
        Event::LevelRaised { level } => tracing::info!(%level, "the cluster's feature level has risen"),
        Event::BelowLevel { cluster, own } => {
            tracing::error!(%cluster, %own, "below the cluster's feature level");
        }
        Event::MayBeBelowLevel { from, cluster } => tracing::warn!(
            from = from.0,
            %cluster,
            "a member refuses this node as too old for the cluster's feature level, and no other member has \
             confirmed that; install the version of the other members"
        ),
        Event::Joined => tracing::info!("joined the cluster"),
        Event::ReadyToShutDown => {
            tracing::info!("ready to shut down: leadership transfer finished or timed out");
        }
    }
}
