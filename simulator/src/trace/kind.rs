//! The kinds of trace lines and their fields. Writer, reader, reports and documentation all use this one
//! table.

use super::words;

/// The type of a field. It determines the unit and the notation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shape {
    /// A plain number.
    Number,
    /// A duration in nanoseconds.
    Span,
    /// True time: nanoseconds since the start of the run.
    Time,
    /// A time on the host's own boot-time clock, in nanoseconds.
    Local,
    /// A node ID. 0 is none.
    Node,
    /// Node IDs below 64: a bit mask under the hash, a list in a file.
    Nodes,
    /// Hosts, from 1: a bit mask under the hash (host 1 is the lowest bit), a list in a file.
    Hosts,
    /// A hash: 16 hexadecimal digits.
    Hash,
    /// A word of this list, stored as its index.
    Word(&'static [&'static str]),
    /// Up to 16 letters, digits, `-`, `_` and `.`. Longer texts are cut off. Takes two numbers.
    Text,
}

impl Shape {
    /// The number of an entry's slots that it takes.
    #[must_use]
    pub const fn slots(self) -> usize {
        match self {
            Self::Text => 2,
            _ => 1,
        }
    }
}

/// A field of a kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Field {
    /// The name in files.
    pub label: &'static str,
    /// The type.
    pub shape: Shape,
    /// The description.
    pub about: &'static str,
}

macro_rules! kinds {
    ($($(#[doc = $doc:literal])+ $kind:ident = $word:literal [$($label:ident: $shape:expr, $about:literal;)*])+) => {
        /// The kind of a trace line.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        #[repr(u8)]
        pub enum Kind {
            $($(#[doc = $doc])+ $kind,)+
        }

        impl Kind {
            /// All kinds, in the order of the documentation.
            pub const ALL: &[Self] = &[$(Self::$kind,)+];

            /// The name in files.
            #[must_use]
            pub const fn word(self) -> &'static str {
                match self {
                    $(Self::$kind => $word,)+
                }
            }

            /// The description.
            #[must_use]
            pub const fn about(self) -> &'static str {
                match self {
                    $(Self::$kind => concat!($($doc),+),)+
                }
            }

            /// The fields, in the order of an entry's numbers.
            #[must_use]
            pub const fn fields(self) -> &'static [Field] {
                use Shape::*;
                match self {
                    $(Self::$kind => &[$(Field { label: stringify!($label), shape: $shape, about: $about },)*],)+
                }
            }
        }
    };
}

kinds! {
    /// The run enters another phase.
    Phase = "phase" [what: Word(words::PHASES), "the phase";]
    /// A node ID belongs to this host from now on: at the start, and after the host lost its disk.
    Home = "home" [node: Node, "the ID";]
    /// A process started and opened its disk.
    Started = "started" [
        node: Node, "the node";
        life: Number, "rises with each start and each end of a process on this host";
    ]
    /// The data that the process found on its disk.
    Found = "found" [
        term: Number, "the term";
        vote: Node, "the candidate it voted for in that term";
        commit: Number, "a lower bound of the commit index";
        first: Number, "the first entry of its log; 0 when there is none";
        last: Number, "the last entry of its log; 0 when there is none";
        last_term: Number, "the term of the last entry; 0 when there is none";
        snapshot: Number, "the index of its snapshot; 0 when there is none";
        set: Number, "the revision of the newest assignments its agent accepted";
    ]
    /// A process could not open its disk.
    OpenFailed = "open-failed" [node: Node, "the node";]
    /// A process ended.
    Ended = "ended" [
        node: Node, "the node";
        why: Word(words::ENDS), "the cause";
        write: Number, "the write in progress, of which any part may be on the disk; 0 for none";
        loss: Word(words::LOSSES), "what was lost with it";
    ]
    /// A message was sent. Lost messages have this line, too.
    Sent = "sent" [
        message: Number, "the message's ID, unique in the run";
        to: Node, "the receiver";
        what: Word(words::MESSAGES), "its kind";
        term: Number, "the sender's term (of Raft messages; else 0)";
        index: Number, "see the table of messages";
        count: Number, "see the table of messages";
        commit: Number, "the commit index in it (of Raft messages; else 0)";
    ]
    /// A message was lost. The line's host is the sender's, or the receiver's if it was lost there.
    Lost = "lost" [
        message: Number, "the message's ID";
        to: Node, "the receiver";
        what: Word(words::MESSAGES), "its kind";
        why: Word(words::LOST), "chance, a cut link, no process there, no known address, or a full inbox";
    ]
    /// A message arrived. A duplicated message arrives twice with the same ID.
    Delivered = "delivered" [
        message: Number, "the message's ID";
        from: Node, "the sender";
        what: Word(words::MESSAGES), "its kind";
        term: Number, "as in `sent`";
        index: Number, "as in `sent`";
        count: Number, "as in `sent`";
        commit: Number, "as in `sent`";
    ]
    /// A turn of a process ended, or waits for its write.
    Turned = "turned" [
        inputs: Number, "inputs it processed";
        writes: Number, "1 if it waits for a write, else 0";
        sends: Number, "messages it sent";
    ]
    /// A write began. The next lines with the same ID describe its content.
    WriteBegan = "write-began" [
        write: Number, "the write's ID, unique in the run";
        operations: Number, "file operations";
        bytes: Number, "the size in bytes";
        latency_ns: Span, "how long it takes, unless something interrupts it";
    ]
    /// The write contains this term, vote and commit index.
    WriteState = "write-state" [
        write: Number, "the write's ID";
        term: Number, "the term";
        vote: Node, "the candidate the node voted for in that term";
        commit: Number, "a lower bound of the commit index";
    ]
    /// The write contains these log entries. They replace all entries on the disk from the first index on.
    WriteEntries = "write-entries" [
        write: Number, "the write's ID";
        first: Number, "the first index";
        last: Number, "the last index";
        last_term: Number, "the last entry's term";
    ]
    /// The write contains a snapshot of the state.
    WriteSnapshot = "write-snapshot" [
        write: Number, "the write's ID";
        index: Number, "the last entry it covers";
        term: Number, "that entry's term";
    ]
    /// The write contains the agent's record: the newest assignments it accepted.
    WriteSet = "write-set" [
        write: Number, "the write's ID";
        set: Number, "their revision";
    ]
    /// The disk reported that the write is durable.
    WriteDurable = "write-durable" [write: Number, "the write's ID";]
    /// The disk reported that the write failed.
    WriteFailed = "write-failed" [write: Number, "the write's ID";]
    /// A node's term, role or leader changed, in its own view.
    Role = "role" [
        term: Number, "its term";
        role: Word(words::ROLES), "whether it leads, follows a leader, or knows none";
        leader: Node, "the leader it knows";
    ]
    /// A node won an election.
    Leads = "leads" [term: Number, "the term it leads";]
    /// A node stepped down.
    LeadsNoMore = "leads-no-more" [term: Number, "the term in which it stepped down";]
    /// A node's commit index rose.
    Committed = "committed" [index: Number, "entries up to here are committed";]
    /// A node applied an entry.
    Applied = "applied" [
        index: Number, "the index of the entry";
        term: Number, "its term";
        hash: Hash, "the hash of the state after it";
    ]
    /// The content of an entry, when the first node applies it. Each VM in it has its own line.
    Decided = "decided" [
        index: Number, "the index of the entry";
        what: Word(words::DECISIONS), "the decision; `other` is a membership change, or an entry that this program cannot read";
        vm: Number, "the VM's ID; 0 for none";
        node: Node, "the host that it chooses or concerns";
        epoch: Number, "the epoch of the assignment; 0 for none";
        name: Text, "the VM's name";
        request: Hash, "names the client's request, as in `operation-began`; 0 for none";
    ]
    /// A node replaced its state by a snapshot from the leader.
    Restored = "restored" [
        index: Number, "the last entry it covers";
        hash: Hash, "the hash of the state";
    ]
    /// A node wrote a snapshot of its state and removed the log up to it.
    Compacted = "compacted" [index: Number, "the last entry it covers";]
    /// A node applied a membership change.
    Members = "members" [
        voters: Nodes, "the voters now";
        outgoing: Nodes, "the outgoing half of a joint change, else none";
        learners: Nodes, "the learners now";
    ]
    /// Another event that a node reported.
    Told = "told" [
        what: Word(words::TOLD), "the event";
        detail: Number, "the host (`host-lost`, `replica-stuck`), the sender (`invalid-message`), the revision of the refused assignments (`stale-assignments-refused`), 1 if the host is low on disk space (`disk-space`), or a feature level: of the process, if it is not the newest (`speaks-level`), or of the cluster (`level-raised`, `below-level`); else 0";
        other: Number, "the revision of the current assignments (`stale-assignments-refused`), the number of messages (`invalid-message`), the feature level of the process (`below-level`); else 0";
    ]
    /// The acknowledgement of a heartbeat granted a lease. A leader's own lease needs no message.
    Granted = "granted" [
        message: Number, "the acknowledgement's ID";
        by: Node, "the leader that grants it";
        sent_local_ns: Local, "when the heartbeat was sent; the lease begins here";
        until_local_ns: Local, "the end of the lease";
        revision: Number, "the leader's revision";
        set: Number, "the number of assignments in it plus one; 0 if it has none to report";
    ]
    /// The end of an agent's lease changed.
    Lease = "lease" [
        until_ns: Time, "its end in true time, at the current rate of the host's clock; 0 if there is no lease";
        until_local_ns: Local, "its end on the host's clock";
    ]
    /// An agent accepted new assignments.
    Set = "set" [revision: Number, "their revision";]
    /// A hypervisor reported to the agent.
    Hypervisor = "hypervisor" [
        what: Word(words::NEWS), "an operation that succeeded or failed, or a VM that ended by itself";
        operation: Number, "the operation; 0 for none";
        vm: Number, "the VM's ID; 0 for an operation";
        epoch: Number, "the epoch of its assignment; 0 for an operation";
    ]
    /// A VM started to run, whether its agent knows or not.
    RunStarted = "run-started" [
        vm: Number, "the VM's ID";
        epoch: Number, "the epoch of its assignment";
        local_ns: Local, "the time on the host's clock";
        deadline_local_ns: Local, "when it is frozen, unless the deadline is extended";
        deadline_ns: Time, "the same in true time, at the current rate of the host's clock";
        vcpus: Number, "its virtual CPUs";
        memory_mib: Number, "its memory in MiB";
    ]
    /// A VM ended, whether its agent knows or not.
    RunEnded = "run-ended" [
        vm: Number, "the VM's ID";
        epoch: Number, "the epoch of its assignment";
        local_ns: Local, "the time on the host's clock";
        deadline_local_ns: Local, "its last deadline";
    ]
    /// The agent set a deadline for its VMs that is later than all before it since the host booted.
    DeadlineRaised = "deadline-raised" [
        until_ns: Time, "the deadline in true time, at the current rate of the host's clock";
        until_local_ns: Local, "the deadline on the host's clock";
    ]
    /// The host was suspended. Its VMs do not execute.
    Frozen = "frozen" []
    /// The suspended host continued.
    Thawed = "thawed" []
    /// The host rebooted. Its VMs ended, and its boot-time clock started again.
    Rebooted = "rebooted" []
    /// The data of a VM on this host was removed.
    Purged = "purged" [
        vm: Number, "the VM's ID";
        epoch: Number, "the epoch of the assignment in the order";
    ]
    /// The artifact that the next run of a VM executes.
    Executes = "executes" [
        vm: Number, "the VM's ID";
        epoch: Number, "the epoch of its assignment";
        artifact: Hash, "the hash of the build";
    ]
    /// A client began an operation.
    OperationBegan = "operation-began" [
        operation: Number, "the operation's ID, unique in the run";
        client: Number, "the client, from 0";
        what: Word(words::OPERATIONS), "the operation";
        name: Text, "the VM's name; empty for none";
        generation: Number, "the generation that the VM must have; 0 for any";
        request: Hash, "names a write and its retries; 0 for a read";
        floor: Number, "the highest revision that any client had seen before";
    ]
    /// A request was sent to a node: the first attempt of an operation, or a later one.
    Asked = "asked" [
        ticket: Number, "names the attempt, unique in the run";
        to: Node, "the receiver";
        what: Word(words::REQUESTS), "its kind";
        operation: Number, "the operation; 0 for the operator's requests";
    ]
    /// A request reached a node.
    Requested = "requested" [ticket: Number, "the attempt";]
    /// A node answered.
    Answered = "answered" [
        ticket: Number, "the attempt";
        outcome: Word(words::REPLIES), "a result or an error";
        revision: Number, "the revision in the answer; 0 for none";
    ]
    /// The client or operator received an answer, or its connection broke.
    Replied = "replied" [
        ticket: Number, "the attempt";
        outcome: Word(words::REPLIES), "a result, an error, or a broken connection";
    ]
    /// A client's operation ended.
    OperationEnded = "operation-ended" [
        operation: Number, "the operation's ID";
        client: Number, "the client";
        outcome: Word(words::OUTCOMES), "a result, a final error, refused without effect, or unknown";
        attempts: Number, "the number of attempts";
        revision: Number, "the revision in the answer; 0 for none";
        vm: Number, "the VM's ID in the answer; 0 for none";
        generation: Number, "the VM's generation in the answer; 0 for none";
        answer: Word(words::ANSWERS), "the content of the answer";
    ]
    /// A fault began.
    Fault = "fault" [
        strike: Number, "the fault's number, from 1";
        what: Word(words::FAULTS), "its kind";
        hosts: Hosts, "the hosts it affects";
        lasts_ns: Span, "how long it lasts, or how long the process stays down";
    ]
    /// Messages from this host to some others are lost until the fault is over.
    Cut = "cut" [
        strike: Number, "the fault's number; 0 for hosts outside the healed core, which are cut off for good";
        to: Hosts, "the hosts it cannot reach";
    ]
    /// A fault is over.
    FaultOver = "fault-over" [
        strike: Number, "the fault's number";
        what: Word(words::FAULTS), "its kind";
        hosts: Hosts, "the hosts it affected";
    ]
    /// The operator sent a request, or finished a task.
    Operator = "operator" [
        what: Word(words::OPERATOR), "the task";
        node: Node, "the node it concerns";
        try: Number, "the number of the attempt; 0 if the task is finished";
    ]
    /// An agent sent an order to its hypervisor. Extended deadlines have the line `deadline-raised`.
    Ordered = "ordered" [
        what: Word(words::ORDERS), "the order";
        operation: Number, "the operation; a `hypervisor` line has its result";
        vm: Number, "the VM's ID; 0 for a list";
        epoch: Number, "the epoch of its assignment; 0 for a list";
    ]
    /// A rare but legal event happened below the node, on the line's host or on none (0).
    Buggify = "buggify" [what: Word(words::RARE_EVENTS), "the event";]
    /// An event of another system than Blixard, with a word and numbers of its choice.
    Subject = "custom" [
        word: Text, "the event";
        a: Number, "any number";
        b: Number, "any number";
        c: Number, "any number";
    ]
    /// A VM was frozen at its deadline: it does not execute, and keeps its memory.
    RunFrozen = "run-frozen" [
        vm: Number, "the VM's ID";
        epoch: Number, "the epoch of its assignment";
        local_ns: Local, "the time on the host's clock";
        deadline_local_ns: Local, "its deadline";
    ]
    /// A frozen VM continued.
    RunThawed = "run-thawed" [
        vm: Number, "the VM's ID";
        epoch: Number, "the epoch of its assignment";
        local_ns: Local, "the time on the host's clock";
        deadline_local_ns: Local, "its new deadline";
    ]
    /// A host noticed that a connection from another node had ended.
    Disconnected = "disconnected" [
        node: Node, "the other node";
    ]
    /// The next run of a VM uses volumes on this host, which the VM needs again.
    UsesVolumes = "uses-volumes" [
        vm: Number, "the VM's ID";
        epoch: Number, "the epoch of its assignment";
    ]
}

impl Kind {
    /// The kind with this name.
    #[must_use]
    pub fn of(word: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|kind| kind.word() == word)
    }

    /// The number of slots of its lines.
    #[must_use]
    pub const fn slots(self) -> usize {
        let fields = self.fields();
        let (mut place, mut slots) = (0, 0);
        while place < fields.len() {
            slots += fields[place].shape.slots();
            place += 1;
        }
        slots
    }

    /// The field with this name, and the index of its first number.
    #[must_use]
    pub fn field(self, label: &str) -> Option<(usize, Field)> {
        let mut place = 0;
        for field in self.fields() {
            if field.label == label {
                return Some((place, *field));
            }
            place += field.shape.slots();
        }
        None
    }
}
