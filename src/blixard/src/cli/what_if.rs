//! `blixard what-if`: runs the simulator on the state of a real cluster.

mod question;

use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use blixard_node::codec::encode_state;
use blixard_node::ids::NodeId;
use blixard_node::recovery::read_backup;
use blixard_node::time;
use blixard_proto::v1::ModelRequest;
use blixard_proto::v1::record_service_client::RecordServiceClient;
use blixard_sim::forecast::{Model, Prediction, Question};
use clap::Args;
use serde::Serialize;

use super::args::ClientArgs;
use super::client::{Client, bad_answer};
use super::error::{CliError, Exit};
use super::output::{Output, Show};
use super::record::{Blocks, explain};
use question::QuestionArgs;

/// The most runs without `--runs`, and the time after which no further one begins.
const RUNS_MAX: u64 = 200;
const RUNS_FOR: Duration = Duration::from_secs(3);
/// The fewest runs, for a cluster with up to `SMALL_VMS` VMs and for a larger one.
const RUNS_MIN: [u64; 2] = [20, 3];
const SMALL_VMS: usize = 5_000;
/// The most runs at a time in a large cluster. Each needs about a GiB for 100,000 VMs.
const LARGE_JOBS_MAX: usize = 3;
/// The most lines in a table.
const LINES_MAX: usize = 50;

const AFTER_HELP: &str = "\
The command changes nothing. It gets the cluster's state without secrets and payloads, and runs the \
production node on it, on this machine. A VM counts as down until its hypervisor has started it; its \
guest needs further time to boot.

Exit codes: 0 all VMs run in the end; 5 some do not.";

/// Arguments of `blixard what-if`.
#[derive(Args, Clone, Debug)]
#[command(after_help = AFTER_HELP)]
pub(super) struct WhatIfArgs {
    #[command(flatten)]
    question: QuestionArgs,
    /// Use this file of `cluster backup` instead of the cluster
    #[arg(long, env = "BLIXARD_BACKUP", value_name = "FILE")]
    backup: Option<PathBuf>,
    /// Number of simulated runs [default: up to 200, as many as take 3 seconds]
    #[arg(long, env = "BLIXARD_RUNS", value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    runs: Option<u64>,
    #[command(flatten)]
    client: ClientArgs,
}

/// `what-if`. Scripts read these fields: add new ones, but never rename or remove any.
#[derive(Clone, Debug, Serialize)]
struct Answer {
    question: String,
    /// The revision and the feature level of the state with which the runs begin.
    revision: u64,
    level_before: u32,
    #[serde(flatten)]
    prediction: Prediction,
}

pub(super) async fn run(args: &WhatIfArgs) -> Exit {
    let output = super::output(&args.client);
    match answer(args, output).await {
        Ok(answer) => {
            output.show(&answer);
            if answer.prediction.vms.values().all(|vm| vm.problems.is_empty()) {
                Exit::Ok
            } else {
                Exit::NoRoom
            }
        }
        Err(error) => super::vm::fail(output, &error, None),
    }
}

async fn answer(args: &WhatIfArgs, output: Output) -> Result<Answer, CliError> {
    let model = match &args.backup {
        Some(path) => in_backup(path)?,
        None => download(super::client(&args.client, output).await?).await?,
    };
    let (question, words) = args.question.for_cluster(&model).map_err(CliError::Usage)?;
    let prediction = predict(&model, &question, args.runs, output)?;
    Ok(Answer {
        question: words,
        revision: model.state.revision.0,
        level_before: model.state.level.0,
        prediction,
    })
}

fn in_backup(path: &Path) -> Result<Model, CliError> {
    let unusable =
        |reason: String| CliError::Usage(format!("cannot use the backup {}: {reason}", path.display()));
    let file = std::fs::read(path).map_err(|error| unusable(error.to_string()))?;
    let saved = read_backup(&file.into()).map_err(|error| match error {
        blixard_node::OpenError::Corrupt { reason } => unusable(reason),
        error => unusable(error.to_string()),
    })?;
    Model::new(encode_state(&saved.state.into_outline()), saved.term, Vec::new()).map_err(unusable)
}

async fn download(mut client: Client) -> Result<Model, CliError> {
    let request = ModelRequest { node: client.status(false).await?.leader.map(|leader| leader.0) };
    let ask =
        |channel| async move { RecordServiceClient::new(channel).model(request).await.map_err(explain) };
    let mut blocks = Blocks::new(client.call(ask).await?);
    let unreachable = |reason| CliError::Unreachable {
        servers: Vec::new(),
        reason: format!("the leader has sent no state: {reason}"),
    };
    let block = blocks.next().await.map_err(unreachable)?;
    let (block, head) = block.zip(blocks.head).ok_or_else(|| bad_answer("the model is empty"))?;
    let voters = head.voters.into_iter().map(NodeId).collect();
    let mut model =
        Model::new(block.content().map_err(bad_answer)?, head.term, voters).map_err(bad_answer)?;
    let measured = |us, usual| if us > 0 { time::Duration::from_micros(us) } else { usual };
    (model.round_trip, model.sync) =
        (measured(head.round_trip_us, model.round_trip), measured(head.sync_us, model.sync));
    model.leader = head.leader.map(NodeId);
    Ok(model)
}

/// Runs seeds on all cores.
fn predict(
    model: &Model,
    question: &Question,
    runs: Option<u64>,
    output: Output,
) -> Result<Prediction, CliError> {
    let is_large = model.state.vms.len() > SMALL_VMS;
    let (least, most) = runs.map_or((RUNS_MIN[usize::from(is_large)], RUNS_MAX), |runs| (runs, runs));
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let (began, seeds, prediction) = (Instant::now(), AtomicU64::new(0), Mutex::new(Prediction::default()));
    let work = || {
        let is_wanted = |seed: &u64| *seed < least || *seed < most && began.elapsed() < RUNS_FOR;
        while let Some(seed) = Some(seeds.fetch_add(1, Ordering::Relaxed)).filter(is_wanted) {
            let outcome = model.run(question, seed)?;
            let mut prediction = prediction.lock().map_err(|error| error.to_string())?;
            prediction.add(outcome);
            if is_large {
                output.progress(&format!("{} of at least {least} runs", prediction.runs));
            }
        }
        Ok(())
    };
    let jobs = if is_large { cores.min(LARGE_JOBS_MAX) } else { cores };
    let results: Vec<Result<(), String>> = std::thread::scope(|scope| {
        let threads: Vec<_> = (0..jobs).map(|_| scope.spawn(work)).collect();
        threads
            .into_iter()
            .map(|thread| thread.join().unwrap_or_else(|_| Err("a run has panicked".into())))
            .collect()
    });
    results.into_iter().try_for_each(|result| result.map_err(|reason| CliError::NoPrediction { reason }))?;
    prediction.into_inner().map_err(|error| CliError::NoPrediction { reason: error.to_string() })
}

impl Show for Answer {
    fn table(&self, _: Output) -> String {
        let Prediction { runs, leaderless_runs, level, .. } = self.prediction;
        let mut text =
            format!("If {} ({runs} simulated run{}):\n", self.question, if runs == 1 { "" } else { "s" });
        let lines = self.prediction.lines();
        let width = lines.iter().take(LINES_MAX).map(|(vms, _)| vms.len()).max().unwrap_or(0);
        text.extend(lines.iter().take(LINES_MAX).map(|(vms, fate)| format!("  {vms:<width$}   {fate}\n")));
        if lines.len() > LINES_MAX {
            text += &format!("  … and {} more lines; -o json has every VM\n", lines.len() - LINES_MAX);
        }
        text += if lines.is_empty() {
            "Nothing changes for any VM.\n"
        } else {
            "Nothing changes for the other VMs.\n"
        };
        if leaderless_runs > 0 {
            text += &format!(
                "The cluster has no leader in {leaderless_runs} of the runs, and accepts no changes.\n"
            );
        }
        if let Some(level) = level.filter(|level| *level > self.level_before) {
            text += &format!("The feature level rises from {} to {level}.\n", self.level_before);
        }
        text
    }
}
