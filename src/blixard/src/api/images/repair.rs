//! Replaces the copies of images that were lost with a host. Only the leader does that.

use std::sync::Weak;
use std::time::{Duration, Instant, SystemTime};

use blixard_node::Node;
use blixard_node::access::Caller;
use blixard_node::ids::NodeId;
use blixard_proto::v1::{PulledImage, StoredImage};
use tokio::runtime::Handle;
use tokio::time::sleep;
use tracing::{info, warn};

use super::transfer::Job;
use crate::api::{Api, Shared};
use crate::hypervisor::image_store::{COPIES, Result};

/// How often the leader checks whether hosts have come or gone.
const CHECK_EVERY: Duration = Duration::from_secs(10);

/// The number of rounds after such a change. A new host may not answer the first one.
const ROUNDS: u32 = 2;

/// The time between further rounds.
const ROUND_EVERY: Duration = Duration::from_secs(900);

/// Runs until the daemon ends.
pub(super) async fn run(shared: Weak<Shared>) {
    let (mut known, mut rounds, mut last) = (Vec::new(), 0, Instant::now());
    loop {
        sleep(CHECK_EVERY).await;
        let Some(shared) = shared.upgrade() else { return };
        let Some(hosts) = shared.node.look(|node, _| led_hosts(node)).await else { return };
        if hosts != known {
            (known, rounds) = (hosts, 0);
        }
        if known.len() > 1 && (rounds < ROUNDS || last.elapsed() >= ROUND_EVERY) {
            let api = Api { caller: Caller::root(shared.me), shared };
            if let Err(error) = api.repair_images().await {
                warn!(%error, "could not check the copies of images");
            }
            (rounds, last) = (rounds + 1, Instant::now());
        }
    }
}

/// The hosts that are not lost, if this node leads.
fn led_hosts(node: &Node) -> Vec<NodeId> {
    let state = node.state().filter(|_| node.consensus().leader == Some(node.id()));
    state.iter().flat_map(|state| &state.hosts).filter(|(_, host)| !host.lost).map(|(id, _)| *id).collect()
}

impl Api {
    async fn repair_images(&self) -> Result<()> {
        let survey = self.survey(false).await?;
        let copies = survey.reached.len().min(COPIES as usize);
        if survey.images.values().all(|image| image.nodes.len() >= copies) {
            return Ok(());
        }
        let (survey, api) = (self.survey_with_uses().await?, self.clone());
        self.in_store(move |store| {
            let job = Job { api: &api, store, runtime: &Handle::current(), watch: &|_, _, _| Ok(()) };
            for image in survey.images.values().filter(|image| image.nodes.len() < copies && is_wanted(image))
            {
                let mut result = PulledImage { nodes: image.nodes.clone(), ..PulledImage::default() };
                job.spread(&survey, &image.digest, copies, &mut result)?;
                match result.warnings.last() {
                    None => info!(digest = image.digest, nodes = ?result.nodes, "added copies of an image"),
                    Some(reason) => warn!(digest = image.digest, reason, "could not add copies of an image"),
                }
            }
            Ok(())
        })
        .await
    }
}

/// A name counts only after a while, because the command that gave it may still be copying the image.
fn is_wanted(image: &StoredImage) -> bool {
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    let is_old = |ms| now.saturating_sub(Duration::from_millis(ms)) >= ROUND_EVERY;
    !image.vms.is_empty() || image.names.values().any(|name| name.chosen && is_old(name.given_ms))
}
