//! The options of `blixard node` for its flight recorder.

use std::path::Path;
use std::time::Duration;

use clap::Args;

use crate::hypervisor::volumes::Size;
use crate::recorder::{Limits, Recorder};

/// The smallest limit. A ring needs room for a few segments.
const LIMIT_MIN: Size = Size(1 << 20);
/// How long the daemon waits for the last write of the recorder before it exits.
const FLUSH_MAX: Duration = Duration::from_secs(2);

#[derive(Debug, Args)]
pub(super) struct RecorderArgs {
    /// Keep no flight record: `blixard why` then has no history of this host, and nothing can be replayed
    #[arg(long, env = "BLIXARD_NO_RECORD")]
    no_record: bool,
    /// Space for the recorded inputs of the node; the oldest ones are removed to stay below it
    #[arg(long, env = "BLIXARD_RECORD_LIMIT", value_name = "SIZE", default_value = "256MiB", value_parser = limit)]
    record_limit: Size,
    /// Space for the snapshots of the cluster's state with which these records begin
    #[arg(long, env = "BLIXARD_RECORD_SNAPSHOTS_LIMIT", value_name = "SIZE", default_value = "256MiB", value_parser = limit)]
    record_snapshots_limit: Size,
}

fn limit(text: &str) -> Result<Size, String> {
    let size = Size::try_from(text.to_owned())?;
    if size.0 < LIMIT_MIN.0 { Err(format!("use at least {LIMIT_MIN}, or --no-record")) } else { Ok(size) }
}

impl RecorderArgs {
    /// The recorder. Without one, the daemon still runs its VMs.
    pub(super) fn open(&self, data_dir: &Path) -> Option<Recorder> {
        let limits = Limits { turns: self.record_limit.0, snapshots: self.record_snapshots_limit.0 };
        let opened = (!self.no_record).then(|| Recorder::open(data_dir, limits))?;
        opened.inspect_err(|error| tracing::error!(%error, "this node keeps no flight record")).ok()
    }
}

/// Writes the last turns, unless the disk hangs.
pub(super) async fn close(recorder: Option<Recorder>) {
    let flush = tokio::task::spawn_blocking(move || recorder.iter().for_each(Recorder::flush));
    let _ = tokio::time::timeout(FLUSH_MAX, flush).await;
}
