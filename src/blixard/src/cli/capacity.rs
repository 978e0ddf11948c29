//! `blixard capacity`: the room that is left, now and after the loss of a host.

use comfy_table::Cell;
use serde::Serialize;

use super::args::CapacityArgs;
use super::client::Client;
use super::error::Exit;
use super::output::{Output, Show, memory, names, trimmed};
use super::view::{Cluster, Member};

/// `capacity`. Scripts read these fields: add new ones, but never rename or remove any.
#[derive(Clone, Debug, Serialize)]
struct Capacity {
    /// Every VM that may move would find another host after the loss of any one host.
    survives_one: bool,
    /// The room on all hosts together that stays free after such a loss.
    vcpus_left: u64,
    memory_mib_left: u64,
    hosts: Vec<Room>,
}

/// The room on a host.
#[derive(Clone, Debug, Serialize)]
struct Room {
    node: u64,
    takes_vms: bool,
    vcpus_free: u32,
    memory_mib_free: u64,
    /// Up to 16 VMs that would find no other host if this one died.
    stranded: Vec<String>,
}

pub(super) async fn run(args: &CapacityArgs, mut client: Client, output: Output) -> Exit {
    match client.status(false).await {
        Ok(cluster) => {
            let capacity = Capacity::of(&Cluster::from(&cluster).members);
            output.show(&capacity);
            if args.survive > 0 && !capacity.survives_one { Exit::NoRoom } else { Exit::Ok }
        }
        Err(error) => {
            output.fail(&error, None);
            error.exit()
        }
    }
}

impl Capacity {
    fn of(members: &[Member]) -> Self {
        let room = |member: &Member| {
            let takes_vms = member.healthy && !member.cordoned && !member.leaving && !member.awaited;
            let (vcpus, memory_mib) = if takes_vms { (member.vcpus, member.memory_mib) } else { (0, 0) };
            Room {
                node: member.node,
                takes_vms,
                vcpus_free: vcpus.saturating_sub(member.vcpus_used),
                memory_mib_free: memory_mib.saturating_sub(member.memory_mib_used),
                stranded: member.stranded.clone(),
            }
        };
        let survives_one = members.iter().all(|member| member.stranded.is_empty());
        let hosts: Vec<_> = members.iter().map(room).collect();
        // A host that dies takes its free room along, and its VMs need room elsewhere.
        let left = |amounts: fn((&Room, &Member)) -> (u64, u64)| {
            let amounts = || hosts.iter().zip(members).map(amounts);
            let largest = amounts().map(|(free, used)| free + used).max().unwrap_or(0);
            amounts().map(|(free, _)| free).sum::<u64>().saturating_sub(largest)
        };
        let vcpus_left = left(|(room, host)| (room.vcpus_free.into(), host.vcpus_used.into()));
        let memory_mib_left = left(|(room, host)| (room.memory_mib_free, host.memory_mib_used));
        Self { survives_one, vcpus_left, memory_mib_left, hosts }
    }
}

impl Show for Capacity {
    fn table(&self, output: Output) -> String {
        let mut table = output.new_table(&["NODE", "FREE VCPUS", "FREE MEMORY", "IF IT DIED"]);
        for host in &self.hosts {
            let outcome = match &host.stranded[..] {
                [] => "its VMs would find other hosts".to_owned(),
                stranded => format!("no other host could take {}", names(stranded)),
            };
            table.add_row(vec![
                Cell::new(host.node),
                Cell::new(host.vcpus_free),
                Cell::new(memory(host.memory_mib_free)),
                Cell::new(outcome),
            ]);
        }
        let note = "VMs with volumes wait for their host, whatever room there is.\n";
        let (vcpus, memory) = (self.vcpus_left, memory(self.memory_mib_left));
        format!(
            "{}\nIf any one host died, {vcpus} vCPUs and {memory} would stay free in all.\n{note}",
            trimmed(&table)
        )
    }
}
