//! A copy of the state that may leave the cluster.

use std::sync::Arc;

use super::State;
use crate::spec::VmSpec;

impl State {
    /// The state without secrets, payloads, people, and the history of requests. The scheduler makes the same
    /// choices with it, because each spec keeps its size.
    #[must_use]
    pub fn into_outline(mut self) -> Self {
        let names: Vec<_> = self.vms.keys().cloned().collect();
        for name in names {
            self.with_vm(&name, |vm| {
                let next = vm.rollout.as_mut().and_then(|rollout| rollout.spec.as_mut());
                next.into_iter().chain([&mut vm.spec]).for_each(blank);
            });
        }
        (self.sessions, self.people, self.changes, self.keyring) = Default::default();
        self
    }
}

fn blank(spec: &mut Arc<VmSpec>) {
    let len = (spec.payload.len() + spec.secrets.size()).min(VmSpec::PAYLOAD_LEN_MAX);
    *spec = Arc::new(VmSpec { payload: " ".repeat(len), secrets: Default::default(), ..VmSpec::clone(spec) });
}
