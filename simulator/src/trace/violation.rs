//! A violation of a property.

use std::fmt;

use blixard_node::time::Time;

/// The first words of each violation that a rehearsal finds.
pub(crate) const IN_A_REHEARSAL: &str = "in a rehearsal";

/// The first violation of a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The property's stable name.
    pub property: &'static str,
    /// The message with the observed values.
    pub message: String,
    /// True time.
    pub at: Time,
    /// The nodes, VMs and operations concerned.
    pub subjects: Subjects,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} at {:?}: {}", self.property, self.at, self.message)
    }
}

/// The nodes, VMs, log entries and operations that a violation concerns. An explanation starts from them.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct Subjects {
    /// Node IDs. The last one is the node at which the violation was noticed.
    pub nodes: Vec<u64>,
    /// A VM's ID.
    pub vm: Option<u64>,
    /// A VM's name.
    pub name: Option<String>,
    /// A log index.
    pub index: Option<u64>,
    /// A term.
    pub term: Option<u64>,
    /// IDs of client operations, as in the trace.
    pub operations: Vec<u64>,
}

/// The finding of a single checker. Its caller adds the time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Finding {
    pub(crate) property: &'static str,
    pub(crate) message: String,
    pub(crate) subjects: Box<Subjects>,
}

impl Finding {
    pub(crate) fn new(property: &'static str, message: String) -> Self {
        Self { property, message, subjects: Box::default() }
    }

    /// Adds the nodes concerned.
    pub(crate) fn nodes(mut self, nodes: impl IntoIterator<Item = blixard_node::ids::NodeId>) -> Self {
        self.subjects.nodes.extend(nodes.into_iter().map(|node| node.0));
        self
    }

    /// Sets the VM concerned. The message must continue a sentence that begins with the VM, because
    /// [`crate::checkers::Checkers`] adds its name.
    pub(crate) fn vm(mut self, vm: blixard_node::ids::VmId) -> Self {
        self.subjects.vm = Some(vm.0);
        self
    }

    /// Sets the log index concerned.
    pub(crate) fn index(mut self, index: u64) -> Self {
        self.subjects.index = Some(index);
        self
    }

    /// Sets the term concerned.
    pub(crate) fn term(mut self, term: u64) -> Self {
        self.subjects.term = Some(term);
        self
    }

    /// Sets the name of the VM concerned. The message must continue a sentence that begins with the VM.
    pub(crate) fn named(mut self, name: &blixard_node::spec::VmName) -> Self {
        self.subjects.name = Some(name.to_string());
        self
    }

    /// Adds the client operations concerned.
    pub(crate) fn operations(mut self, operations: impl IntoIterator<Item = u64>) -> Self {
        self.subjects.operations.extend(operations);
        self
    }
}
