//! `blixard record …`

mod export;

use std::io::{self, Write as _};
use std::process::ExitCode;
use std::time::Duration;

use blixard_node::ids::NodeId;
use blixard_node::request::Role;
use blixard_proto::v1::record_service_client::RecordServiceClient;
use blixard_proto::v1::{HelloRequest, HelloResponse, ReachRequest, ReachResponse};
use clap::{Args, Subcommand};
use comfy_table::Cell;
use serde::Serialize;
use tonic::transport::Channel;
use tonic::{Code, Response, Status};

pub(super) use export::Blocks;

use super::args::ClientArgs;
use super::client::{Client, cluster_service};
use super::error::{CliError, Exit};
use super::output::{Output, Show, memory, trimmed};
use super::with_client;

/// The number of hosts that are asked at once.
const HOSTS_AT_ONCE: usize = 64;
/// How long a member without a copy of the state may take to get the list of all members.
const MEMBERS_MAX: Duration = Duration::from_millis(500);

/// Arguments of `blixard record`.
#[derive(Args, Clone, Debug)]
pub(super) struct RecordArgs {
    #[command(subcommand)]
    command: RecordCommand,
}

#[derive(Clone, Debug, Subcommand)]
enum RecordCommand {
    /// Show how far back the records of each host reach
    Status(ClientArgs),
    /// Write the records of all hosts to one file, for `blixard-sim replay`
    #[command(mut_arg("format", |format| format.short(None).visible_alias(None)))]
    Export(export::ExportArgs),
}

/// How far back the rings of a host reach. Scripts read these fields: add new ones, but never rename or remove any.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Reach {
    node: u64,
    /// The age of the oldest recorded input, and of the oldest decision.
    inputs_ms: Option<u64>,
    decisions_ms: Option<u64>,
    bytes: u64,
    /// Why there is no answer.
    problem: Option<String>,
}

#[derive(Clone, Debug, Serialize)]
struct Reaches {
    hosts: Vec<Reach>,
}

pub(super) fn run(args: &RecordArgs) -> ExitCode {
    match &args.command {
        RecordCommand::Status(client) => with_client(client, status),
        RecordCommand::Export(args) => {
            with_client(&args.client, async |client, output| export::run(args, client, output).await)
        }
    }
}

/// Replays an incident for the simulator of another version.
pub(super) fn answer_replay() -> ExitCode {
    let answer =
        io::read_to_string(io::stdin()).map(|request| blixard_sim::incident::protocol::answer(&request));
    answer.and_then(|answer| writeln!(io::stdout(), "{answer}")).map_or(Exit::Failed, |()| Exit::Ok).into()
}

async fn status(mut client: Client, output: Output) -> Result<Exit, CliError> {
    let (mut hosts, _) = members(&mut client).await?;
    hosts.sort_unstable();
    let answers = ask_each(&mut client, &hosts, |channel, host| ask_reach(channel, Some(host))).await?;
    output.show(&Reaches { hosts: answers.into_iter().map(Reach::from).collect() });
    Ok(Exit::Ok)
}

/// The record of the member that the client asks. None if it does not say.
pub(super) async fn own_reach(client: &mut Client) -> Option<Reach> {
    client.limit_time(MEMBERS_MAX);
    client.call(|channel| ask_reach(channel, None)).await.ok().map(Reach::from)
}

async fn ask_reach(channel: Channel, host: Option<NodeId>) -> Result<Response<ReachResponse>, Status> {
    RecordServiceClient::new(channel).reach(ReachRequest { node: host.map(|host| host.0) }).await
}

pub(super) async fn hello(client: &mut Client) -> Result<HelloResponse, CliError> {
    client
        .call(|channel| async move { cluster_service(channel).hello(HelloRequest { stale: true }).await })
        .await
}

/// All members that the asked one knows without a leader, and how many of the first ones may vote.
pub(super) async fn members(client: &mut Client) -> Result<(Vec<NodeId>, usize), CliError> {
    let hello = hello(client).await?;
    let known: Vec<_> = hello.members.iter().map(|member| NodeId(member.node)).collect();
    client.limit_time(MEMBERS_MAX);
    let cluster = if hello.leader.is_some() { client.status(true).await.ok() } else { None };
    client.restart_timeout();
    let Some(mut members) = cluster.map(|cluster| cluster.members) else {
        let count = known.len();
        return Ok((known, count));
    };
    members.sort_by_key(|member| member.role == Role::Worker);
    let voters = members.iter().filter(|member| member.role != Role::Worker).count();
    Ok((members.into_iter().map(|member| member.node).collect(), voters))
}

/// Sends the same call for each host to the asked member, which forwards it.
pub(super) async fn ask_each<T: Send + 'static, F>(
    client: &mut Client,
    hosts: &[NodeId],
    ask: impl Fn(Channel, NodeId) -> F,
) -> Result<Vec<T>, CliError>
where
    F: Future<Output = Result<Response<T>, Status>> + Send + 'static,
{
    let mut answers = Vec::new();
    for hosts in hosts.chunks(HOSTS_AT_ONCE) {
        let ask_all = |channel: Channel| {
            let calls: Vec<_> = hosts.iter().map(|host| tokio::spawn(ask(channel.clone(), *host))).collect();
            async move {
                let mut answers = Vec::new();
                for call in calls {
                    answers.push(
                        call.await
                            .map_err(|error| Status::internal(error.to_string()))?
                            .map_err(explain)?
                            .into_inner(),
                    );
                }
                Ok(Response::new(answers))
            }
        };
        answers.extend(client.call(ask_all).await?);
        client.note_progress();
    }
    Ok(answers)
}

/// The error of a member that has no records yet.
pub(super) fn explain(status: Status) -> Status {
    match status.code() {
        Code::Unimplemented => {
            Status::unimplemented("this member has an older version; ask another one with --server")
        }
        _ => status,
    }
}

impl From<ReachResponse> for Reach {
    fn from(answer: ReachResponse) -> Self {
        let age = |since: Option<u64>| since.map(|since| answer.now_ms.saturating_sub(since));
        Self {
            node: answer.node,
            inputs_ms: age(answer.turns_since_ms),
            decisions_ms: age(answer.decisions_since_ms),
            bytes: answer.bytes,
            problem: Some(answer.problem.clone()).filter(|problem| !problem.is_empty()),
        }
    }
}

/// An age, in its two largest units.
fn age(ms: Option<u64>) -> String {
    let Some(ms) = ms else { return "-".into() };
    let text = humantime::format_duration(Duration::from_secs(ms / 1_000)).to_string();
    text.split(' ').take(2).collect::<Vec<_>>().join(" ")
}

impl Reach {
    /// The line in `cluster status`.
    pub(super) fn line(&self) -> String {
        let (node, inputs, decisions) = (self.node, age(self.inputs_ms), age(self.decisions_ms));
        match &self.problem {
            Some(problem) => format!("record of node {node}: {problem}\n"),
            None => format!(
                "record of node {node}: inputs of the last {inputs}, decisions of the last {decisions}\n"
            ),
        }
    }
}

impl Show for Reaches {
    fn table(&self, output: Output) -> String {
        let mut table = output.new_table(&["NODE", "INPUTS", "DECISIONS", "SIZE", "PROBLEM"]);
        for host in &self.hosts {
            let size = if host.problem.is_some() { "-".into() } else { memory(host.bytes.div_ceil(1 << 20)) };
            let texts =
                [age(host.inputs_ms), age(host.decisions_ms), size, host.problem.clone().unwrap_or_default()];
            table.add_row([Cell::new(host.node)].into_iter().chain(texts.map(Cell::new)));
        }
        trimmed(&table)
    }
}
