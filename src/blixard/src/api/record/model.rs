//! The model of the cluster for `blixard what-if`: an outline of its state, and its measured latencies.

use std::time::{Duration, Instant};

use blixard_node::Node;
use blixard_node::access::Caller;
use blixard_node::codec::encode_state;
use blixard_node::request::{Consistency, Read, Request};
use blixard_proto::v1::{ModelHead, RecordChunk};
use blixard_runtime::record::{Block, BlockKind};

use super::chunks::Sender;
use crate::api::Api;

/// The number of reads whose time is measured.
const READS: usize = 5;

pub(super) async fn send(api: &Api, sender: Sender) -> Result<(), String> {
    let _alone = api.records.models.acquire().await;
    let round_trip_us = round_trip(api).await.as_micros() as u64;
    let look = |node: &Node, _| {
        let (view, voters) =
            (node.consensus(), node.membership().voters.iter().map(|voter| voter.0).collect());
        let head = ModelHead {
            term: view.term,
            voters,
            leader: view.leader.map(|leader| leader.0),
            ..Default::default()
        };
        Some((head, node.state()?.clone()))
    };
    let (head, state) = api.node.look(look).await.flatten().ok_or("it has no copy of the state")?;
    let head = Some(ModelHead { round_trip_us, sync_us: api.node.metrics().usual_write_us(), ..head });
    sender.send(RecordChunk { head, ..Default::default() }).await?;
    sender
        .blocks(std::iter::once_with(|| {
            Block::new(BlockKind::Snapshot, &encode_state(&state.into_outline()))
        }))
        .await
}

/// The median time of a read, for which the leader asks a majority.
async fn round_trip(api: &Api) -> Duration {
    let mut times = [Duration::ZERO; READS];
    for time in &mut times {
        let began = Instant::now();
        let read = Request::Read { read: Read::Caller, consistency: Consistency::Linearizable };
        if api.node.request(Caller::root(api.me), read).await.is_ok() {
            *time = began.elapsed();
        }
    }
    times.sort_unstable();
    times[READS / 2]
}
