//! Daemons of Blixard that all vote, and a person who uses them over the network.

use std::path::Path;
use std::process::Command;

use blixard::net::{KeyPair, Tls, local_socket};
use blixard_proto::v1;
use tempfile::TempDir;
use tokio::net::UnixStream;

use crate::Result;
use crate::grpc::{Call, Connection, tcp};
use crate::process::{Process, free_addresses};
use crate::system::{Attempt, Operation, PAUSE, System, eventually, name, value};

/// The hypervisor of all VMs. Only the workers of this program offer it.
pub(crate) const HYPERVISOR: &str = "instant";

#[derive(Debug)]
pub(crate) struct Blixard {
    members: Vec<Process>,
    tls: Tls,
    _folder: TempDir,
}

impl Blixard {
    pub(crate) async fn start(binary: &Path, folder: &Path, size: usize, options: &[String]) -> Result<Self> {
        let (folder, addresses) = (TempDir::new_in(folder)?, free_addresses(size)?);
        let start = |id: usize, more: &[&str]| {
            let mut command = Command::new(binary);
            command.args(["node", "--id", &id.to_string(), "--bind", &addresses[id - 1]]).args(more);
            command.arg("--data-dir").arg(folder.path().join(id.to_string())).args(options);
            Process::start(command, &addresses[id - 1], &folder.path().join(format!("{id}.log")))
        };
        let mut members = vec![start(1, &[])?];
        let tls = eventually(PAUSE, async || log_in(&addresses[0]).await).await?;
        let first = connect(&tls, &addresses[0]).await?;
        for id in 2..=size {
            members.push(start(id, &["--join", &invite(&first, id as u64).await?])?);
        }
        let all_vote = async || {
            let votes = |member: &&v1::Member| matches!(member.role(), v1::Role::Leader | v1::Role::Voter);
            let voters = status(&first).await?.members.iter().filter(votes).count();
            if voters == size { Ok(()) } else { Err(format!("only {voters} members vote").into()) }
        };
        eventually(PAUSE, all_vote).await?;
        Ok(Self { members, tls, _folder: folder })
    }
}

/// Makes a new key that of an admin.
async fn log_in(address: &str) -> Result<Tls> {
    let (login, own) = (KeyPair::generate()?, KeyPair::generate()?);
    let local = Connection::open(UnixStream::connect(local_socket::path(address.parse()?)).await?).await?;
    let role = v1::UserRole::Admin.into();
    let grant = v1::GrantRequest { id: None, name: "bench".into(), role, login: login.public().0.to_vec() };
    local.call::<()>("/blixard.v1.AccessService/Grant", &grant).await?;
    let request = v1::LogInRequest { key: own.public().0.to_vec() };
    connect(&Tls::new(&login)?, address)
        .await?
        .call::<()>("/blixard.v1.AccessService/LogIn", &request)
        .await?;
    Ok(Tls::new(&own)?)
}

async fn connect(tls: &Tls, address: &str) -> Result<Connection> {
    Connection::open(tls.connect(tcp(address).await?, |_| true).await?).await
}

pub(crate) async fn invite(connection: &Connection, node: u64) -> Result<String> {
    let request = v1::InviteRequest { node };
    Ok(connection.call::<v1::InviteResponse>("/blixard.v1.ClusterService/Invite", &request).await?.invite)
}

pub(crate) async fn status(connection: &Connection) -> Result<v1::StatusResponse> {
    connection.call("/blixard.v1.ClusterService/Status", &v1::StatusRequest::default()).await
}

fn id(Attempt { client, sequence, born }: Attempt) -> Option<v1::RequestId> {
    Some(v1::RequestId { client, sequence, born })
}

pub(crate) fn start_vm(key: usize, attempt: Attempt) -> Call {
    let request = v1::ChangeVmRequest { id: id(attempt), name: name(key), generation: None };
    Call::new("/blixard.v1.VmService/Start", &request)
}

impl System for Blixard {
    const NAME: &str = "Blixard";

    fn members(&mut self) -> &mut [Process] {
        &mut self.members
    }

    async fn connect(&self, member: usize) -> Result<Connection> {
        connect(&self.tls, &self.members[member].address).await
    }

    async fn leader(&self) -> Result<(usize, u64)> {
        let status = status(&self.connect(0).await?).await?;
        let leader = status.leader.map(|id| id as usize - 1).filter(|member| *member < self.members.len());
        Ok((leader.ok_or("none of the daemons leads")?, status.revision))
    }

    fn request(operation: Operation, key: usize, attempt: Attempt) -> Call {
        let (id, name) = (id(attempt), name(key));
        let spec = || {
            let resources = Some(v1::Resources { vcpus: 1, memory_mib: 64 });
            Some(v1::VmSpec {
                resources,
                hypervisor: HYPERVISOR.into(),
                payload: value(attempt),
                ..Default::default()
            })
        };
        match operation {
            Operation::Create => {
                Call::new("/blixard.v1.VmService/Create", &v1::CreateVmRequest { id, name, spec: spec() })
            }
            Operation::Write => {
                let request = v1::UpdateVmRequest { id, name, generation: None, spec: spec() };
                Call::new("/blixard.v1.VmService/Update", &request)
            }
            Operation::Read => {
                Call::new("/blixard.v1.VmService/Get", &v1::GetVmRequest { name, stale: false })
            }
        }
    }
}
