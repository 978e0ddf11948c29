//! The cluster's part of a run's report.

use super::Cluster;
use crate::engine::Simulation;
use crate::engine::report::Report;

impl Simulation<'_, Cluster> {
    pub(super) fn complete_report(&mut self, report: &mut Report) {
        for host in &self.hosts {
            if let Some(process) = &host.process {
                self.counts.probes.merge(process.node().probes());
            }
            for (name, count) in host.own.hypervisor.get().counts() {
                *report.hypervisor.entry(name).or_default() += count;
            }
        }
        self.counts.reached = self.system.coverage.items();
        report.operations.clone_from(self.system.clients.counts());
        report.schedule.operations = self.system.clients.recorded().to_vec();
    }
}
