//! A host inside this process: the production daemon with its own key and port, without a disk and real VMs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use blixard::daemon::{self, Config, HostClock, Parts};
use blixard::hypervisor::Sink;
use blixard::net::{Invite, KeyPair, Transport};
use blixard_node::command::HostSpec;
use blixard_node::config::{NodeConfig, Settings};
use blixard_node::hypervisor::{Done, HypervisorError, HypervisorRequest, Run, RunState, RunView};
use blixard_node::ids::{NodeId, OpId};
use blixard_node::input::Input;
use blixard_node::spec::Resources;
use blixard_node::time::Time;
use blixard_runtime::{Clock as _, Hypervisor, MemoryDisk};
use tokio::net::TcpListener;

use crate::Result;
use crate::blixard_cluster::HYPERVISOR;

/// Counters of all workers.
#[derive(Debug, Default)]
pub(crate) struct Totals {
    pub(crate) running: AtomicUsize,
    /// Leases that were renewed after their end. Real VMs would have been frozen.
    pub(crate) late_leases: AtomicUsize,
    pub(crate) starts: AtomicUsize,
    /// The end of each worker's last lease, and the number of VMs that it covers.
    leases: Mutex<BTreeMap<NodeId, (Time, usize)>>,
}

impl Totals {
    /// The number of VMs that would not be frozen.
    pub(crate) fn vms_with_lease(&self) -> usize {
        let now = HostClock.now().boot;
        self.leases().values().filter(|(end, _)| now < *end).map(|(_, vms)| vms).sum()
    }

    fn leases(&self) -> MutexGuard<'_, BTreeMap<NodeId, (Time, usize)>> {
        self.leases.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Starts a host that lives as long as the async runtime.
pub(crate) async fn start(invite: Invite, totals: Arc<Totals>) -> Result<()> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let host = HostSpec {
        address: listener.local_addr()?.to_string(),
        capacity: Resources { vcpus: 256, memory_mib: 256 * 64 },
        labels: [(format!("hypervisor.{HYPERVISOR}"), "true".into())].into(),
    };
    let id = invite.node;
    let config = Config {
        node: NodeConfig {
            cluster: Some(invite.cluster),
            ..NodeConfig::new(id, host, vec![invite.by.clone()])
        },
        bootstrap: false,
        settings: Settings::default(),
        seed: id.0,
        invite: Some(invite),
        disk_thread: false,
    };
    let parts = Parts {
        recorder: None,
        clock: HostClock,
        open_disk: || Ok(MemoryDisk::default()),
        open_hypervisor: move |sink| Ok(InstantVms { id, sink, runs: BTreeSet::new(), totals }),
        transport: Transport::tcp(listener, None, Arc::new(KeyPair::generate()?), None, None)?,
        runs: None,
        images: None,
    };
    tokio::spawn(async move {
        let ended = daemon::run(config, parts, std::future::pending()).await;
        eprintln!("host {} ended: {ended:?}", id.0);
    });
    Ok(())
}

/// A hypervisor whose operations take no time.
struct InstantVms {
    id: NodeId,
    sink: Sink,
    runs: BTreeSet<Run>,
    totals: Arc<Totals>,
}

impl Hypervisor for InstantVms {
    fn submit(&mut self, op: OpId, request: HypervisorRequest) {
        let result = match request {
            HypervisorRequest::Extend { deadline, runs, .. } => {
                let old = self.totals.leases().insert(self.id, (deadline, runs.len()));
                let is_late = old.is_some_and(|(end, _)| end < HostClock.now().boot);
                self.totals.late_leases.fetch_add(is_late.into(), Relaxed);
                return;
            }
            HypervisorRequest::Prepare { .. } => Ok(Done::Prepared { artifact: None, keeps_volumes: false }),
            HypervisorRequest::Start { run, .. } => {
                self.totals.running.fetch_add(self.runs.insert(run).into(), Relaxed);
                self.totals.starts.fetch_add(1, Relaxed);
                Ok(Done::Started)
            }
            HypervisorRequest::Stop { run, .. } | HypervisorRequest::Kill { run } => {
                self.totals.running.fetch_sub(self.runs.remove(&run).into(), Relaxed);
                Ok(Done::Stopped)
            }
            HypervisorRequest::List => Ok(Done::Listed(
                self.runs.iter().map(|run| RunView { run: *run, state: RunState::Running }).collect(),
            )),
            _ => Err(HypervisorError::Unsupported { what: "do more than start and stop".into() }),
        };
        (self.sink)(Input::HypervisorDone { op, result });
    }
}
