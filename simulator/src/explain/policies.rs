//! A VM that its host started or ended against its spec: the last orders, exits and leases on that host.

use super::steps::Steps;
use super::trace_index::{TraceIndex, num};
use super::volumes::{is_about_run, run_words};
use crate::trace::file::RecordedViolation;
use crate::trace::{Entry, Kind};

pub(super) fn explain(trace: &TraceIndex<'_>, violation: &RecordedViolation, steps: &mut Steps) {
    let (Some(node), Some(vm)) = (violation.subjects.nodes.last(), violation.subjects.vm) else { return };
    let (host, end) = (trace.host_of(*node), trace.end_of(violation.at));
    let is_of_vm = |entry: &Entry| num(entry, "vm") == vm;
    let is_here = |entry: &Entry| Some(entry.host) == host;
    let Some(first) = trace.first(0..end, |entry| is_here(entry) && is_of_vm(entry)) else { return };
    for place in trace.all(first..end, is_here) {
        let entry = &trace.entries[place];
        let text = match entry.kind {
            Kind::Ordered if is_of_vm(entry) => {
                format!(
                    "host {node} told its hypervisor to {} the VM",
                    entry.text("what").unwrap_or_default()
                )
            }
            Kind::Hypervisor if is_of_vm(entry) => format!("host {node} learned that the VM had exited"),
            kind if is_about_run(kind) && is_of_vm(entry) => run_words(trace, place),
            Kind::Told if entry.is("what", "lease-expired") => format!("the lease of host {node} ended"),
            Kind::Started => format!("the daemon of host {node} started again"),
            _ => continue,
        };
        steps.core(place, text);
    }
}
