//! A gRPC server that answers as the test chooses.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex};

use blixard_node::error::RequestError;
use blixard_node::spec::VmName;
use blixard_proto::error::status;
use blixard_proto::v1;
use blixard_proto::v1::cluster_service_server::ClusterService;
use blixard_proto::v1::vm_service_server::VmService;
use tonic::{Request, Response, Status};

/// The VMs of the cluster, and how it answers.
#[derive(Default)]
pub(crate) struct State {
    pub(crate) vms: BTreeMap<String, v1::Vm>,
    /// Whether the last deletion kept the volumes.
    pub(crate) kept_volumes: bool,
    chosen: Option<u64>,
    /// Errors for the next changes.
    pub(crate) failures: VecDeque<Status>,
    /// The IDs of all changes so far, including failed ones.
    pub(crate) ids: Vec<v1::RequestId>,
    /// All moves and restarts so far.
    pub(crate) moves: Vec<v1::MoveVmRequest>,
    /// The phases in the next answers about a single VM. Later answers have its real phase.
    pub(crate) phases: VecDeque<v1::Phase>,
    /// The phase and reason of a VM after the next start or stop.
    pub(crate) next_phase: Option<(v1::Phase, &'static str)>,
    /// How often a VM has been restarted after the next start or stop.
    pub(crate) restarts: u32,
    /// The next answers to `cluster status`. The last one remains.
    pub(crate) statuses: VecDeque<v1::StatusResponse>,
    /// Whether another client stops each VM right after its start.
    pub(crate) stopped_meanwhile: bool,
    /// The cluster's ID.
    pub(crate) cluster: u64,
    /// The addresses of its members.
    pub(crate) members: Vec<String>,
    /// Whether there is no leader.
    pub(crate) leaderless: bool,
    /// A server that ends during the next change.
    pub(crate) crashing_server: Option<tokio::task::AbortHandle>,
    /// Whether all pages of the list after the first one are from a member that does not know
    /// pages.
    pub(crate) has_old_member: bool,
}

impl State {
    /// Records a change, and fails if the test has chosen so.
    fn change(&mut self, id: Option<v1::RequestId>) -> Result<(), Status> {
        self.ids.extend(id);
        if let Some(server) = self.crashing_server.take() {
            server.abort();
            return Err(Status::unavailable("the connection broke"));
        }
        self.failures.pop_front().map_or(Ok(()), Err)
    }
}

#[derive(Clone, Default)]
pub(crate) struct FakeCluster(pub(crate) Arc<Mutex<State>>);

impl FakeCluster {
    fn change(&self, request: v1::ChangeVmRequest, wanted: v1::Wanted, done: v1::Phase) -> Answer {
        let mut state = self.0.lock().unwrap();
        state.change(request.id)?;
        let (next_phase, stopped_meanwhile, restarts) =
            (state.next_phase, state.stopped_meanwhile, state.restarts);
        let vm = state.vms.get_mut(&request.name).ok_or_else(|| unknown(&request.name))?;
        vm.generation += 1;
        vm.wanted = wanted.into();
        let (phase, reason) = next_phase.unwrap_or((done, ""));
        vm.phase = phase.into();
        vm.reason = reason.into();
        vm.restarts = restarts;
        vm.observed_generation = vm.generation;
        // In the future, so the age is always 0.
        vm.since_ms = 4_000_000_000_000;
        vm.assigned = Some(v1::Assignment { node: 2, epoch: 1 });
        let generation = vm.generation;
        if stopped_meanwhile {
            vm.generation += 1;
            vm.wanted = v1::Wanted::Stopped.into();
        }
        Ok(Response::new(v1::WriteResponse { revision: 9, generation }))
    }
}

type Answer = Result<Response<v1::WriteResponse>, Status>;

fn unknown(name: &str) -> Status {
    status(&RequestError::VmNotFound { name: VmName::new(name).unwrap() })
}

#[tonic::async_trait]
impl VmService for FakeCluster {
    async fn apply(&self, _: Request<v1::UpdateVmRequest>) -> Result<Response<v1::WriteResponse>, Status> {
        Err(Status::unimplemented("apply"))
    }

    async fn pause(&self, _: Request<v1::ChangeVmRequest>) -> Result<Response<v1::WriteResponse>, Status> {
        Err(Status::unimplemented("pause"))
    }

    async fn resume(&self, _: Request<v1::ChangeVmRequest>) -> Result<Response<v1::WriteResponse>, Status> {
        Err(Status::unimplemented("resume"))
    }

    async fn changed_secrets(
        &self,
        _: Request<v1::ChangedSecretsRequest>,
    ) -> Result<Response<v1::ChangedSecretsResponse>, Status> {
        Err(Status::unimplemented("changed_secrets"))
    }

    async fn create(&self, request: Request<v1::CreateVmRequest>) -> Answer {
        let request = request.into_inner();
        let mut state = self.0.lock().unwrap();
        state.change(request.id)?;
        let vm = v1::Vm {
            id: 9,
            name: request.name.clone(),
            spec: request.spec,
            generation: 1,
            wanted: v1::Wanted::Stopped.into(),
            phase: v1::Phase::Stopped.into(),
            // In the future, so the age is always 0.
            since_ms: 4_000_000_000_000,
            observed_generation: 1,
            ..v1::Vm::default()
        };
        state.vms.insert(request.name, vm);
        Ok(Response::new(v1::WriteResponse { revision: 9, generation: 1 }))
    }

    async fn start(&self, request: Request<v1::ChangeVmRequest>) -> Answer {
        self.change(request.into_inner(), v1::Wanted::Running, v1::Phase::Running)
    }

    async fn stop(&self, request: Request<v1::ChangeVmRequest>) -> Answer {
        self.change(request.into_inner(), v1::Wanted::Stopped, v1::Phase::Stopped)
    }

    async fn move_vm(&self, request: Request<v1::MoveVmRequest>) -> Answer {
        self.0.lock().unwrap().moves.push(request.get_ref().clone());
        let v1::MoveVmRequest { id, name, generation, to, .. } = request.into_inner();
        let request = v1::ChangeVmRequest { id, name: name.clone(), generation };
        let written = self.change(request, v1::Wanted::Running, v1::Phase::Running)?;
        if let Some(node) = to {
            self.0.lock().unwrap().vms.get_mut(&name).unwrap().assigned =
                Some(v1::Assignment { node, epoch: 2 });
        }
        Ok(written)
    }

    async fn delete(&self, request: Request<v1::DeleteVmRequest>) -> Answer {
        let request = request.into_inner();
        let mut state = self.0.lock().unwrap();
        state.kept_volumes = request.keep_volumes;
        let vm = state.vms.remove(&request.name).ok_or_else(|| unknown(&request.name))?;
        Ok(Response::new(v1::WriteResponse { revision: 9, generation: vm.generation + 1 }))
    }

    async fn get(&self, request: Request<v1::GetVmRequest>) -> Result<Response<v1::GetVmResponse>, Status> {
        let name = request.into_inner().name;
        let mut state = self.0.lock().unwrap();
        let mut vm = state.vms.get(&name).cloned().ok_or_else(|| unknown(&name))?;
        if let Some(phase) = state.phases.pop_front() {
            vm.phase = phase.into();
        }
        Ok(Response::new(v1::GetVmResponse { revision: 9, vm: Some(vm) }))
    }

    async fn update(&self, request: Request<v1::UpdateVmRequest>) -> Answer {
        let request = request.into_inner();
        let mut state = self.0.lock().unwrap();
        if let Some(failure) = state.failures.pop_front() {
            return Err(failure);
        }
        let vm = state.vms.get_mut(&request.name).ok_or_else(|| unknown(&request.name))?;
        assert_eq!(
            request.generation,
            Some(vm.generation),
            "the update names the generation that was compared"
        );
        vm.generation += 1;
        vm.spec = request.spec;
        Ok(Response::new(v1::WriteResponse { revision: 9, generation: vm.generation }))
    }

    async fn events(
        &self,
        request: Request<v1::EventsRequest>,
    ) -> Result<Response<v1::EventsResponse>, Status> {
        let state = self.0.lock().unwrap();
        let name = request.into_inner().name;
        let vm = state.vms.get(&name).ok_or_else(|| unknown(&name))?;
        let event = |revision, phase: v1::Phase| v1::Transition {
            revision,
            at_ms: 1_800_000_000_000 + revision,
            phase: phase.into(),
            reason: String::new(),
            host: Some(2),
        };
        // The events of the VMs alternate.
        let first = if name == "web" { 5 } else { 4 };
        let events = vec![event(first, v1::Phase::Pending), event(first + 2, vm.phase())];
        Ok(Response::new(v1::EventsResponse { revision: 9, events }))
    }

    async fn volumes(
        &self,
        request: Request<v1::VolumesRequest>,
    ) -> Result<Response<v1::VolumesResponse>, Status> {
        let chosen = self.0.lock().unwrap().chosen;
        let volumes = |node, gib: u64| {
            let usage = match chosen {
                None => v1::VolumeUsage::Unclear,
                Some(chosen) if chosen == node => v1::VolumeUsage::Used,
                Some(_) => v1::VolumeUsage::Old,
            };
            // In the future, so the age is always 0.
            let written_ms = 4_000_000_000_000;
            v1::Volumes { vm: "web".into(), node, bytes: gib << 30, written_ms, usage: usage.into() }
        };
        let vm = request.into_inner().vm;
        let volumes =
            if vm.is_empty() || vm == "web" { vec![volumes(1, 10), volumes(2, 12)] } else { vec![] };
        Ok(Response::new(v1::VolumesResponse { revision: 9, volumes }))
    }

    async fn choose_volumes(&self, request: Request<v1::ChooseVolumesRequest>) -> Answer {
        self.0.lock().unwrap().chosen = Some(request.into_inner().node);
        Ok(Response::new(v1::WriteResponse { revision: 9, generation: 1 }))
    }

    async fn list(
        &self,
        request: Request<v1::ListVmsRequest>,
    ) -> Result<Response<v1::ListVmsResponse>, Status> {
        let state = self.0.lock().unwrap();
        let request = request.into_inner();
        if state.leaderless && !request.stale {
            return Err(status(&RequestError::NoLeader));
        }
        let mut vms: Vec<_> = state.vms.values().cloned().collect();
        let mut next = String::new();
        if state.has_old_member && request.after.is_empty() {
            vms.truncate(1);
            next.clone_from(&vms[0].name);
        }
        Ok(Response::new(v1::ListVmsResponse { revision: 9, vms, next }))
    }
}

#[tonic::async_trait]
impl ClusterService for FakeCluster {
    async fn hello(&self, request: Request<v1::HelloRequest>) -> Result<Response<v1::HelloResponse>, Status> {
        let state = self.0.lock().unwrap();
        if state.leaderless && !request.into_inner().stale {
            return Err(status(&RequestError::NoLeader));
        }
        let member = |(place, address): (usize, &String)| v1::MemberAddress {
            key: Vec::new(),
            node: place as u64 + 1,
            address: address.clone(),
        };
        Ok(Response::new(v1::HelloResponse {
            cluster: state.cluster,
            node: 1,
            revision: 8,
            leader: (!state.leaderless).then_some(1),
            lease_left_ms: Some(4_200),
            lease_ttl_ms: Some(8_000),
            members: state.members.iter().enumerate().map(member).collect(),
            ..v1::HelloResponse::default()
        }))
    }

    async fn status(
        &self,
        request: Request<v1::StatusRequest>,
    ) -> Result<Response<v1::StatusResponse>, Status> {
        let mut state = self.0.lock().unwrap();
        if let Some(answer) = state.statuses.front().cloned() {
            if state.statuses.len() > 1 {
                state.statuses.pop_front();
            }
            return Ok(Response::new(answer));
        }
        if state.leaderless {
            if !request.into_inner().stale {
                return Err(status(&RequestError::NoLeader));
            }
            let member = |(place, address): (usize, &String)| v1::Member {
                node: place as u64 + 1,
                address: address.clone(),
                role: v1::Role::Voter.into(),
                capacity: Some(v1::Resources::default()),
                used: Some(v1::Resources::default()),
                vms: 2,
                ..v1::Member::default()
            };
            let members = state.members.iter().enumerate().map(member).collect();
            let cluster = state.cluster;
            return Ok(Response::new(v1::StatusResponse { cluster, members, ..Default::default() }));
        }
        let member = v1::Member {
            node: 2,
            address: "10.0.0.2:7001".into(),
            role: v1::Role::Leader.into(),
            healthy: true,
            capacity: Some(v1::Resources::default()),
            used: Some(v1::Resources::default()),
            labels: ["process", "qemu", "microvm-nix"]
                .map(|name| (format!("hypervisor.{name}"), "true".to_owned()))
                .into(),
            ..v1::Member::default()
        };
        Ok(Response::new(v1::StatusResponse { members: vec![member], ..v1::StatusResponse::default() }))
    }

    async fn cordon(&self, request: Request<v1::CordonRequest>) -> Answer {
        self.0.lock().unwrap().change(request.into_inner().id)?;
        Ok(Response::new(v1::WriteResponse { revision: 9, generation: 0 }))
    }

    async fn remove_host(&self, _: Request<v1::RemoveHostRequest>) -> Answer {
        Ok(Response::new(v1::WriteResponse { revision: 9, generation: 0 }))
    }

    async fn mark_host_lost(&self, _: Request<v1::MarkHostLostRequest>) -> Answer {
        Ok(Response::new(v1::WriteResponse { revision: 9, generation: 0 }))
    }

    async fn set_recovery_key(&self, _: Request<v1::SetRecoveryKeyRequest>) -> Answer {
        Ok(Response::new(v1::WriteResponse { revision: 9, generation: 0 }))
    }

    type BackupStream = tokio_stream::Empty<Result<v1::BackupChunk, Status>>;

    async fn backup(&self, _: Request<v1::BackupRequest>) -> Result<Response<Self::BackupStream>, Status> {
        Ok(Response::new(tokio_stream::empty()))
    }

    async fn invite(
        &self,
        request: Request<v1::InviteRequest>,
    ) -> Result<Response<v1::InviteResponse>, Status> {
        let node = request.into_inner().node.max(2);
        Ok(Response::new(v1::InviteResponse { node, invite: format!("blx1-invite-of-{node}") }))
    }

    async fn transfer_leader(
        &self,
        request: Request<v1::TransferLeaderRequest>,
    ) -> Result<Response<v1::TransferLeaderResponse>, Status> {
        Ok(Response::new(v1::TransferLeaderResponse { to: request.into_inner().to.unwrap() }))
    }
}
