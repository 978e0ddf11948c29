//! `blixard record export`

use std::path::PathBuf;

use blixard_node::ids::{ClusterId, NodeId};
use blixard_node::time::WallMs;
use blixard_proto::v1::record_service_client::RecordServiceClient;
use blixard_proto::v1::{ExportRecordRequest, ModelHead, RecordChunk};
use blixard_runtime::record::{Block, BlockKind, Export, MAGIC};
use bytes::BytesMut;
use clap::Args;
use serde::Serialize;
use tonic::Streaming;

use super::{ask_reach, explain, hello, members};
use crate::cli::args::{ClientArgs, node_id};
use crate::cli::backup_file::BackupFile;
use crate::cli::client::Client;
use crate::cli::error::{CliError, Exit};
use crate::cli::output::{Output, Show, memory};
use crate::cli::since;

const WARNING: &str =
    "The file contains the specs of VMs, with their payloads. It contains no plain secrets.";

#[derive(Args, Clone, Debug)]
#[command(after_help = WARNING)]
pub(super) struct ExportArgs {
    /// Beginning of the incident: 10m ago, the last 06:40, or "2026-12-25 06:40", in UTC
    #[arg(long, env = "BLIXARD_SINCE", value_name = "TIME", default_value = "1h", value_parser = since::parse)]
    since: WallMs,
    /// End of the incident [default: now]
    #[arg(long, env = "BLIXARD_UNTIL", value_name = "TIME", value_parser = since::parse)]
    until: Option<WallMs>,
    /// Export only this host; repeat the option, or separate with commas [default: all hosts]
    #[arg(long = "node", env = "BLIXARD_NODE", value_name = "ID", value_delimiter = ',', value_parser = node_id)]
    nodes: Vec<NodeId>,
    /// File to write, or - for standard output
    #[arg(
        long = "output",
        short = 'o',
        env = "BLIXARD_OUTPUT",
        value_name = "FILE",
        default_value = "incident.blx"
    )]
    file: PathBuf,
    #[command(flatten)]
    pub(super) client: ClientArgs,
}

/// `record export`. Scripts read these fields: add new ones, but never rename or remove any.
#[derive(Clone, Debug, Serialize)]
struct Exported {
    file: String,
    bytes: u64,
    since: String,
    until: String,
    /// The hosts of which the file has a record.
    nodes: Vec<u64>,
    missing: Vec<String>,
    warning: &'static str,
}

/// The blocks in a stream of a host.
pub(in crate::cli) struct Blocks {
    stream: Streaming<RecordChunk>,
    received: BytesMut,
    pub(in crate::cli) head: Option<ModelHead>,
}

impl Blocks {
    pub(in crate::cli) fn new(stream: Streaming<RecordChunk>) -> Self {
        Self { stream, received: BytesMut::new(), head: None }
    }

    /// The next block. An error says why the rest is missing.
    pub(in crate::cli) async fn next(&mut self) -> Result<Option<Block>, String> {
        loop {
            if let Some(len) =
                self.received.first_chunk().map(Block::len_of).filter(|len| *len <= self.received.len())
            {
                return Block::take(&mut self.received.split_to(len).freeze())
                    .map(Some)
                    .map_err(|damage| damage.to_string());
            }
            match self.stream.message().await {
                Ok(Some(chunk)) if !chunk.problem.is_empty() => return Err(chunk.problem),
                Ok(Some(chunk)) => {
                    self.received.extend_from_slice(&chunk.data);
                    self.head = chunk.head.or(self.head.take());
                }
                Ok(None) if self.received.is_empty() => return Ok(None),
                Ok(None) | Err(_) => return Err("the connection has ended".into()),
            }
        }
    }
}

pub(super) async fn run(args: &ExportArgs, mut client: Client, output: Output) -> Result<Exit, CliError> {
    let cluster = ClusterId(hello(&mut client).await?.cluster);
    let now = client.call(async |channel| ask_reach(channel, None).await.map_err(explain)).await?.now_ms;
    let export = Export { cluster, since: args.since, until: args.until.unwrap_or(WallMs(now)) };
    if export.until <= export.since {
        return Err(CliError::Usage(format!("--since is not before the end, {}", since::show(export.until))));
    }
    let mut hosts = if args.nodes.is_empty() { members(&mut client).await?.0 } else { args.nodes.clone() };
    hosts.sort_unstable();
    hosts.dedup();
    let mut draft = BackupFile::create(&args.file)?;
    draft.write(&[&MAGIC[..], &export.block().encoded].concat())?;
    let (mut nodes, mut missing) = (Vec::new(), Vec::new());
    for host in hosts {
        output.progress(&format!("reading the record of node {}", host.0));
        if copy(&mut client, host, export, &mut draft, &mut missing).await? {
            nodes.push(host.0);
        }
        client.restart_timeout();
    }
    if nodes.is_empty() {
        return Err(CliError::NoRecord { reasons: missing });
    }
    draft.write(&Block::new(BlockKind::End, &[]).encoded)?;
    let bytes = draft.written();
    if draft.finish()?.is_none() {
        missing.iter().for_each(|sentence| output.progress(&format!("incomplete: {sentence}")));
        return Ok(Exit::Ok);
    }
    let (file, since, until) =
        (args.file.display().to_string(), since::show(export.since), since::show(export.until));
    output.show(&Exported { file, bytes, since, until, nodes, missing, warning: WARNING });
    Ok(Exit::Ok)
}

/// Copies the record of a host. Returns whether it has one.
async fn copy(
    client: &mut Client,
    host: NodeId,
    export: Export,
    draft: &mut BackupFile<'_>,
    missing: &mut Vec<String>,
) -> Result<bool, CliError> {
    let request =
        ExportRecordRequest { node: Some(host.0), since_ms: export.since.0, until_ms: export.until.0 };
    let stream = client
        .call(|channel| async move { RecordServiceClient::new(channel).export_record(request).await })
        .await?;
    let (mut blocks, mut has_record, mut is_over) = (Blocks::new(stream), false, false);
    while !is_over {
        let block = match blocks.next().await {
            Ok(Some(block)) => block,
            Ok(None) => break,
            Err(problem) => {
                is_over = true;
                Block::new(
                    BlockKind::Missing,
                    format!("the record of host {} is missing: {problem}", host.0).as_bytes(),
                )
            }
        };
        has_record |= block.kind == BlockKind::Checkpoint;
        if block.kind == BlockKind::Missing {
            missing.push(String::from_utf8_lossy(&block.content().unwrap_or_default()).into());
        }
        draft.write(&block.encoded)?;
    }
    Ok(has_record)
}

impl Show for Exported {
    fn table(&self, _: Output) -> String {
        let nodes: Vec<_> = self.nodes.iter().map(u64::to_string).collect();
        let (size, nodes) = (memory(self.bytes.div_ceil(1 << 20)), nodes.join(", "));
        let mut text =
            format!("{}: {size}, nodes {nodes}, from {} to {}\n", self.file, self.since, self.until);
        text.extend(self.missing.iter().map(|sentence| format!("incomplete: {sentence}\n")));
        text + &format!("{}\nReplay it with: blixard-sim replay {}\n", self.warning, self.file)
    }
}
