//! The histories of single nodes, as a trie.
//!
//! A node cannot be cloned, so a new history runs its node again from the first step. That happens
//! once for each history, however many states contain it.

use std::collections::BTreeMap;
use std::rc::Rc;

use blixard_node::codec::encode_message;
use blixard_node::ids::NodeId;
use blixard_node::message::Message;
use blixard_runtime::Fatal;

use super::NODES;
use super::facts::{Facts, Output};
use super::host::{Host, Image};
use super::step::Step;
use crate::engine::panics::caught;

pub(super) struct History {
    /// The history before the last step, and that step.
    pub(super) last: Option<(u32, Step)>,
    /// The messages that the last step has sent.
    pub(super) sent: Box<[u32]>,
    /// Whether the last step has written to the disk.
    pub(super) has_written: bool,
    pub(super) facts: u32,
}

/// Values with numbers. Equal keys get the same number.
struct Numbered<K, V> {
    numbers: BTreeMap<K, u32>,
    values: Vec<V>,
}

impl<K: Ord, V> Numbered<K, V> {
    fn new() -> Self {
        Self { numbers: BTreeMap::new(), values: Vec::new() }
    }

    fn number(&mut self, key: K, value: V) -> u32 {
        *self.numbers.entry(key).or_insert_with(|| {
            self.values.push(value);
            self.values.len() as u32 - 1
        })
    }
}

pub(super) struct Histories {
    images: [Image; NODES.len()],
    all: Vec<History>,
    children: BTreeMap<(u32, Step), u32>,
    messages: Numbered<(NodeId, Vec<u8>), (NodeId, Message)>,
    facts: Numbered<Rc<Facts>, Rc<Facts>>,
}

impl Histories {
    pub(super) fn new(images: [Image; NODES.len()]) -> Self {
        let (messages, facts) = (Numbered::new(), Numbered::new());
        Self { images, all: Vec::new(), children: BTreeMap::new(), messages, facts }
    }

    pub(super) fn get(&self, history: u32) -> &History {
        &self.all[history as usize]
    }

    pub(super) fn facts(&self, history: u32) -> &Facts {
        &self.facts.values[self.get(history).facts as usize]
    }

    /// A message with its receiver.
    pub(super) fn message(&self, number: u32) -> &(NodeId, Message) {
        &self.messages.values[number as usize]
    }

    /// A history and all its prefixes, the longest first.
    pub(super) fn prefixes(&self, history: u32) -> impl Iterator<Item = &History> {
        std::iter::successors(Some(self.get(history)), |longer| Some(self.get(longer.last?.0)))
    }

    /// The history of a node that has just started.
    pub(super) fn boot(&mut self, node: u8) -> u32 {
        self.add(node, None)
    }

    pub(super) fn extend(&mut self, history: u32, step: Step) -> u32 {
        self.children.get(&(history, step)).copied().unwrap_or_else(|| {
            let child = self.add(step.node, Some((history, step)));
            self.children.insert((history, step), child);
            child
        })
    }

    fn add(&mut self, node: u8, last: Option<(u32, Step)>) -> u32 {
        let mut facts = last.map(|(before, _)| self.facts(before).clone()).unwrap_or_default();
        let mut out = Output::default();
        match caught(|| self.run(node, last, &mut facts)) {
            Ok(Ok(output)) => out = output,
            Ok(Err(error)) => facts.failure = Some(("reopens", format!("cannot start: {error}"))),
            Err(panic) => {
                facts.failure = Some(("panic", format!("panicked at {}: {}", panic.place, panic.message)));
            }
        }
        let number = |(to, message)| self.messages.number((to, encode_message(&message)), (to, message));
        let (sent, facts) = (out.sent.into_iter().map(number).collect(), Rc::new(facts));
        let facts = self.facts.number(facts.clone(), facts);
        self.all.push(History { last, sent, has_written: out.has_written, facts });
        self.all.len() as u32 - 1
    }

    /// Runs a history, and adds its last step to `facts`. Returns the output of that step.
    fn run(&self, node: u8, last: Option<(u32, Step)>, facts: &mut Facts) -> Result<Output, Fatal> {
        let steps: Vec<_> = std::iter::successors(last, |(before, _)| self.get(*before).last).collect();
        let mut out = Output::default();
        let mut host = Host::boot(&self.images[usize::from(node - 1)], &mut out)?;
        for (before, step) in steps.into_iter().rev() {
            let recorded = self.get(before).sent.iter().map(|number| self.message(*number));
            assert!(recorded.eq(&out.sent), "invariant: the same history sends the same messages");
            out = host.step(step, &self.messages.values)?;
        }
        host.process.node().check();
        facts.record(host.process.node(), &out);
        facts.record_disk(&host.process.disk().durable);
        Ok(out)
    }
}
