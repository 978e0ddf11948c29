//! The tasks around the [`Switch`]: they bring it frames, packets and answers, and apply its effects.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use blixard_node::access::Caller;
use blixard_node::hypervisor::Run;
use blixard_node::ids::NodeId;
use blixard_node::request::{Consistency, Destination, Read, Request, Response};
use blixard_node::time::Time;
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};
use tracing::{debug, warn};

use super::dns::Query;
use super::interfaces::{self, Interface};
use super::queue::Queue;
use super::saved_routes::SavedRoutes;
use super::{Answer, Effect, Switch, links, upstream};
use crate::hypervisor::Config;
use crate::hypervisor::closed_ports::MemberPorts;
use crate::mailbox::NodeHandle;
use crate::net::packet_stream::PacketStream;
use crate::net::{Peers, Tls};
use crate::supervise::boot_time;

/// How long packets wait for a lookup. After that, they take the last known route.
const LOOKUP_MAX: Duration = Duration::from_millis(500);

/// The pause before a stream to a member is opened again.
const RECONNECT_AFTER: Duration = Duration::from_millis(200);

/// The time between two looks at the sockets of guests. A QEMU that was restarted has a new one.
const RECONCILE_EVERY: Duration = Duration::from_secs(2);

/// The settings of one host's part of the private network.
#[derive(Debug)]
pub struct PrivateNetwork {
    me: NodeId,
    port: u16,
    tls: Tls,
    state_dir: PathBuf,
    member_ports: MemberPorts,
}

struct Service {
    me: NodeId,
    node: NodeHandle,
    peers: Peers,
    tls: Tls,
    tables: Mutex<Tables>,
}

struct Tables {
    switch: Switch,
    /// Each interface with its tasks, which end when they are dropped.
    interfaces: BTreeMap<Run, (Arc<Interface>, JoinSet<()>)>,
    links: BTreeMap<NodeId, Arc<Queue>>,
}

impl PrivateNetwork {
    /// The settings of the member that listens on `port`.
    #[must_use]
    pub fn new(me: NodeId, port: u16, tls: Tls, hypervisors: &Config) -> Self {
        Self {
            me,
            port,
            tls,
            state_dir: hypervisors.state_dir.clone(),
            member_ports: hypervisors.member_ports.clone(),
        }
    }

    /// Connects the guests of this host to the private network, until the node ends.
    pub async fn serve(self, node: NodeHandle, peers: Peers) {
        let (Self { me, port, tls, state_dir, member_ports }, others) = (self, peers.clone());
        member_ports.follow(move || [others.ports(), vec![port]].concat());
        let (mut assigned, mut streams) = (node.guests(), peers.packet_streams());
        let tables = Tables { switch: Switch::new(me), interfaces: BTreeMap::new(), links: BTreeMap::new() };
        let service = Arc::new(Service { me, node, peers, tls, tables: Mutex::new(tables) });
        // The node knows no guests before its first lease, and pinned VMs run without one.
        let (mut guests, mut are_adopted) = (interfaces::adopt(&state_dir), true);
        let mut saved = SavedRoutes::open(&state_dir);
        service.tables().switch.routes.replace(&saved.routes);
        let mut ticks = interval(RECONCILE_EVERY);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            guests.retain(|run, _| !are_adopted || !interfaces::has_ended(&state_dir, *run));
            service.reconcile(&state_dir, &guests);
            tokio::select! {
                changed = assigned.changed() => {
                    let Ok(()) = changed else { return };
                    let all = assigned.borrow_and_update();
                    guests = all.iter().filter_map(|guest| Some((guest.run, guest.address?))).collect();
                    if std::mem::take(&mut are_adopted) {
                        // There is a leader now. The saved routes may even be those of another cluster.
                        service.tables().switch.routes.replace(&[]);
                    }
                }
                Some(stream) = streams.recv() => drop(tokio::spawn(Arc::clone(&service).receive(stream))),
                _ = ticks.tick(), if !guests.is_empty() => service.save_routes(&mut saved),
            }
        }
    }
}

impl Service {
    fn tables(&self) -> MutexGuard<'_, Tables> {
        self.tables.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Opens and closes interfaces. It holds no lock while it uses files, because the disk may be slow.
    fn reconcile(self: &Arc<Self>, state_dir: &Path, guests: &BTreeMap<Run, Ipv4Addr>) {
        self.tables().switch.set_guests(guests);
        let ended: Vec<_> =
            self.tables().interfaces.extract_if(.., |run, _| !guests.contains_key(run)).collect();
        for (_, (interface, _)) in ended {
            interface.remove_files();
        }
        for (&run, &address) in guests {
            let known = self.tables().interfaces.get(&run).map(|(interface, _)| Arc::clone(interface));
            let open = || Interface::open(state_dir, run, address).map(|new| self.attach(run, new));
            match known.map_or_else(open, Ok) {
                Ok(interface) => interface.connect(),
                Err(error) => warn!(vm = %run.vm, %error, "cannot connect a VM to the private network"),
            }
        }
    }

    fn save_routes(&self, saved: &mut SavedRoutes) {
        let routes = self.tables().switch.routes.all();
        if let Err(error) = saved.save(routes) {
            debug!(%error, "cannot save the routes for the next daemon");
        }
    }

    fn attach(self: &Arc<Self>, run: Run, interface: Interface) -> Arc<Interface> {
        let (interface, mut tasks, mut tables) = (Arc::new(interface), JoinSet::new(), self.tables());
        let (service, reader, writer) = (Arc::clone(self), Arc::clone(&interface), Arc::clone(&interface));
        tasks.spawn(async move {
            reader.receive(|frame| service.step(|switch, now| switch.handle_frame(run, frame, now))).await;
        });
        tasks.spawn(async move { writer.send().await });
        tables.interfaces.insert(run, (Arc::clone(&interface), tasks));
        interface
    }

    /// Gives the switch an input, and applies the effects.
    fn step(self: &Arc<Self>, input: impl FnOnce(&mut Switch, Time)) {
        let Tables { switch, interfaces, links } = &mut *self.tables();
        input(switch, Time(boot_time()));
        for effect in switch.poll_effects() {
            match effect {
                Effect::Deliver { from, to, frame } => {
                    if let Some((interface, _)) = interfaces.get(&to) {
                        interface.queue.push(from, frame);
                    }
                }
                Effect::Send(host, packet) => {
                    let queue = links.entry(host).or_insert_with(|| self.open_link(host));
                    queue.push(packet.from, links::encode(&packet));
                }
                Effect::LookUp(vm) => drop(tokio::spawn(Arc::clone(self).look_up(vm))),
                Effect::Resolve(guest, query) => {
                    if let Some((interface, _)) = interfaces.get(&guest) {
                        resolve(guest, query, Arc::clone(interface));
                    }
                }
            }
        }
    }

    fn open_link(self: &Arc<Self>, host: NodeId) -> Arc<Queue> {
        let queue = Arc::<Queue>::default();
        let (service, packets) = (Arc::clone(self), Arc::clone(&queue));
        tokio::spawn(async move {
            if let Err(error) = links::send(host, &packets, &service.peers, &service.tls).await {
                debug!(%host, %error, "a stream of packets to a member failed");
                sleep(RECONNECT_AFTER).await;
            }
            service.tables().links.remove(&host);
        });
        queue
    }

    async fn receive(self: Arc<Self>, stream: PacketStream) {
        let handle = |host, packet| self.step(|switch, now| switch.handle_packet(host, packet, now));
        let ended = links::receive(stream, &self.peers, handle).await;
        debug!(?ended, "a stream of packets from a member ended");
    }

    /// A voter reads its own replica, also without a leader. A worker asks the leader.
    async fn look_up(self: Arc<Self>, vm: Destination) {
        let request = Request::Read { read: Read::Route(vm.clone()), consistency: Consistency::Stale };
        let mut reply = pin!(self.node.request(Caller::root(self.me), request));
        let report = |answer| self.step(|switch, now| switch.handle_answer(&vm, answer, now));
        let answer = |reply| match reply {
            Ok(Response::Route { revision, route }) => Some(Answer { revision, route }),
            _ => None,
        };
        if let Ok(reply) = timeout(LOOKUP_MAX, &mut reply).await {
            return report(answer(reply));
        }
        report(None);
        if let Some(late) = answer(reply.await) {
            report(Some(late));
        }
    }
}

fn resolve(guest: Run, query: Query, interface: Arc<Interface>) {
    // The guest repeats a query that gets no answer.
    let Ok(permit) = Arc::clone(&interface.queries).try_acquire_owned() else { return };
    tokio::spawn(async move {
        interface.queue.push(guest, upstream::resolve(&query).await);
        drop(permit);
    });
}
