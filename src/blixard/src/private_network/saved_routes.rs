//! The known routes, in a file for the next daemon.
//!
//! If that starts while the cluster has no leader, it has no other source. Even the replica of a voter is
//! old then, because the commit index is not on its disk.

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::{fs, io};

use blixard_node::ids::{Epoch, NodeId, Revision, VmId};
use blixard_node::request::Route;
use blixard_node::spec::VmName;

use crate::hypervisor::private_nic;

/// Revision, VM, name, address, host and epoch.
type Row = (u64, u64, String, Ipv4Addr, Option<(u64, u64)>);

pub(super) struct SavedRoutes {
    path: PathBuf,
    pub(super) routes: Vec<(Revision, Route)>,
}

impl SavedRoutes {
    /// A missing or damaged file has no routes.
    pub(super) fn open(state_dir: &Path) -> Self {
        let path = private_nic::folder(state_dir).join("routes.json");
        let rows: Vec<Row> = serde_json::from_slice(&fs::read(&path).unwrap_or_default()).unwrap_or_default();
        let route = |(revision, vm, name, address, assigned): Row| {
            let assigned = assigned.map(|(host, epoch)| (NodeId(host), Epoch(epoch)));
            Some((
                Revision(revision),
                Route { vm: VmId(vm), name: VmName::new(name).ok()?, address, assigned },
            ))
        };
        Self { path, routes: rows.into_iter().filter_map(route).collect() }
    }

    /// Writes the file if a route has changed. It is not synced, because a power loss ends the guests too.
    pub(super) fn save(&mut self, routes: Vec<(Revision, Route)>) -> io::Result<()> {
        if routes.iter().map(|(_, route)| route).eq(self.routes.iter().map(|(_, route)| route)) {
            return Ok(());
        }
        let row = |(revision, route): &(Revision, Route)| -> Row {
            let assigned = route.assigned.map(|(host, epoch)| (host.0, epoch.0));
            (revision.0, route.vm.0, route.name.to_string(), route.address, assigned)
        };
        let new = self.path.with_extension("new");
        fs::write(&new, serde_json::to_vec(&routes.iter().map(row).collect::<Vec<_>>())?)?;
        fs::rename(new, &self.path)?;
        self.routes = routes;
        Ok(())
    }
}
