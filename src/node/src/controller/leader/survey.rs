//! A look ahead: which VMs would find no other host if theirs died now? The leader looks at a few hosts at a
//! time.

use std::collections::BTreeMap;
use std::ops::Bound;

use super::Leader;
use crate::ids::NodeId;
use crate::request::MemberView;
use crate::spec::VmName;
use crate::time::{Duration, Time};

/// After so many VMs, the next maintenance goes on.
const VMS_MAX: usize = 500;

/// The pause between two looks.
const PAUSE: Duration = Duration::from_millis(500);

/// The VMs without another host, by their host.
#[derive(Debug, Default)]
pub(crate) struct Survey {
    due: Time,
    last: Option<NodeId>,
    stranded: BTreeMap<NodeId, Vec<VmName>>,
}

checkpointed! {
    message!(Survey { 1 due, 2 last, 3 stranded });
}

impl Survey {
    pub(crate) fn stranded(&self, node: NodeId) -> &[VmName] {
        self.stranded.get(&node).map_or(&[], Vec::as_slice)
    }
}

impl Leader<'_> {
    pub(super) fn survey(&mut self, now: Time) {
        let Survey { due, last, stranded } = &mut self.leader_state.survey;
        if now < *due {
            return;
        }
        *due = now + PAUSE;
        let begin = last.take().map_or(Bound::Unbounded, Bound::Excluded);
        let mut seen = 0;
        for (node, host) in self.state.hosts.range((begin, Bound::Unbounded)) {
            let mut vms = self.state.stranded_without(*node);
            vms.truncate(MemberView::STRANDED_MAX);
            stranded.insert(*node, vms);
            seen += host.vms.len();
            if seen >= VMS_MAX {
                *last = Some(*node);
                return;
            }
        }
        stranded.retain(|node, _| self.state.hosts.contains_key(node));
    }
}
