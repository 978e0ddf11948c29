//! The `UsageService` of the gRPC interface.

use std::time::Duration;

use blixard_node::access::UserRole;
use blixard_node::ids::NodeId;
use blixard_proto::v1::usage_service_client::UsageServiceClient;
use blixard_proto::v1::usage_service_server::UsageService;
use blixard_proto::v1::{self, UsageRequest, UsageResponse};
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tonic::{Code, Request, Response, Status};

use crate::api::{Api, Services};
use crate::hypervisor::run_dir::StateDir;
use crate::hypervisor::usage::{self, Usage};
use crate::supervise::boot_time;

const ANSWER_MAX: Duration = Duration::from_secs(3);

/// A measurement reads a file of each process, so only one runs at a time.
static MEASUREMENTS: Semaphore = Semaphore::const_new(1);
/// Each forwarded call has a connection.
static FORWARDS: Semaphore = Semaphore::const_new(64);

#[tonic::async_trait]
impl UsageService for Services {
    async fn usage(&self, request: Request<UsageRequest>) -> Result<Response<UsageResponse>, Status> {
        let api = self.api(&request);
        api.require(UserRole::Viewer).await?;
        let answer = match request.into_inner().node.map(NodeId).filter(|node| *node != api.me) {
            Some(node) => timeout(ANSWER_MAX, forward(&api, node)).await,
            None => timeout(ANSWER_MAX, measure(api.guests.state.clone())).await,
        };
        let answer = answer.unwrap_or_else(|_| Err("it does not answer".into()));
        Ok(Response::new(answer.unwrap_or_else(|problem| UsageResponse { problem, ..Default::default() })))
    }
}

async fn forward(api: &Api, node: NodeId) -> Result<UsageResponse, String> {
    let explain = |status: Status| match status.code() {
        Code::Unimplemented => "it has an older version".to_owned(),
        _ => status.message().to_owned(),
    };
    let _permit = FORWARDS.acquire().await;
    let mut host = UsageServiceClient::new(api.connect_to(node).await.map_err(explain)??);
    host.usage(UsageRequest { node: None }).await.map(Response::into_inner).map_err(explain)
}

async fn measure(state: Option<StateDir>) -> Result<UsageResponse, String> {
    let state = state.ok_or("it runs no processes")?;
    let permit = MEASUREMENTS.acquire().await;
    let measured = tokio::task::spawn_blocking(move || {
        let _permit = permit;
        let convert = |Usage { cpu_ms, memory_bytes }| v1::Usage { cpu_ms, memory_bytes };
        let host = usage::of_host()?;
        Some(UsageResponse {
            problem: String::new(),
            uptime_ms: boot_time() / 1_000_000,
            cpus: host.cpus,
            memory_total_bytes: host.memory_bytes,
            host: Some(convert(host.used)),
            vms: usage::of_vms(&state).into_iter().map(|(vm, used)| (vm.0, convert(used))).collect(),
        })
    });
    measured.await.ok().flatten().ok_or_else(|| "it cannot read /proc".into())
}
