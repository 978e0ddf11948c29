//! The words of the trace. A word's index is its number in the hash, so new words go to the end.

/// Phases of a run.
pub const PHASES: &[&str] = &["warm-up", "safety", "liveness"];

/// How a process ended.
pub const ENDS: &[&str] = &["killed", "by-itself", "power-lost"];

/// Data that was lost with a process.
pub const LOSSES: &[&str] = &["nothing", "process", "power"];

pub use crate::scenario::messages::MESSAGES;

/// Why a message was lost.
pub const LOST: &[&str] = &["chance", "cut", "nobody", "no-address", "full"];

/// The role of a node, in its own view.
pub const ROLES: &[&str] = &["leaderless", "follower", "leader"];

/// The content of a log entry.
pub const DECISIONS: &[&str] = &[
    "nothing",
    "other",
    "create",
    "start",
    "stop",
    "delete",
    "update",
    "cordon",
    "uncordon",
    "remove-host",
    "add-host",
    "drop-host",
    "mark-host-lost",
    "mark-host-available",
    "assign",
    "report",
    "raise-level",
    "grant",
    "revoke",
    "log-in",
    "share-secrets",
    "recovery-key",
    "set-lease",
    "make-room",
    "end-earlier-leases",
    "record-volumes",
    "choose-volumes",
    "move",
    "apply",
    "pause",
    "resume",
];

/// Events that nodes report.
pub const TOLD: &[&str] = &[
    "host-lost",
    "lease-expired",
    "stale-assignments-refused",
    "refused",
    "joined",
    "ready-to-shut-down",
    "speaks-level",
    "level-raised",
    "below-level",
    "invalid-message",
    "disk-space",
    "other-cluster",
    "may-be-below-level",
    "replica-stuck",
];

/// Reports of hypervisors.
pub const NEWS: &[&str] = &["done", "failed", "exited"];

/// Orders of agents to their hypervisors, in the order of [`crate::backends::hypervisor::Order`].
pub const ORDERS: &[&str] =
    &["prepare", "start", "stop", "kill", "pause", "resume", "purge", "list", "receive", "send"];

/// Operations of clients.
pub const OPERATIONS: &[&str] = &[
    "create",
    "start",
    "stop",
    "delete",
    "update",
    "get",
    "list",
    "events",
    "status",
    "cordon",
    "remove",
    "transfer",
    "grant",
    "revoke",
    "log-in",
    "people",
    "changes",
    "caller",
    "mark-lost",
    "backup",
    "volumes",
    "choose-volumes",
    "move",
    "recovery-key",
    "apply",
    "pause",
    "resume",
    "route",
    "changed-secrets",
];

/// Kinds of requests.
pub const REQUESTS: &[&str] = &["write", "read", "transfer-leader", "backup"];

/// Answers to an attempt.
pub const REPLIES: &[&str] = &["ok", "error", "broken"];

/// Results of an operation.
pub const OUTCOMES: &[&str] = &["ok", "error", "refused", "unknown"];

/// The content of an answer.
pub const ANSWERS: &[&str] = &[
    "none",
    "written",
    "wanted-running",
    "wanted-stopped",
    "deleting",
    "listed",
    "vm-exists",
    "vm-not-found",
    "generation-conflict",
    "vm-deleting",
    "vm-not-stopped",
    "no-host-fits",
    "session-expired",
    "id-reused",
    "other-error",
    "other",
    "below-level",
];

/// Tasks of the operator.
pub const OPERATOR: &[&str] = &[
    "cordon",
    "uncordon",
    "remove",
    "transfer-leader",
    "done",
    "gave-up",
    "mark-lost",
    "copied-volumes",
    "not-copied",
];

/// The words for the values of an enum, in the order of its `ALL`.
macro_rules! words_of {
    ($all:path, $word:ident) => {
        &{
            let mut words = [""; $all.len()];
            let mut index = 0;
            while index < words.len() {
                words[index] = $all[index].$word();
                index += 1;
            }
            words
        }
    };
}

/// Kinds of faults, in the order of [`crate::scenario::FaultKind::ALL`].
pub const FAULTS: &[&str] = words_of!(crate::scenario::FaultKind::ALL, word);

/// Kinds of rare events, in the order of [`crate::scenario::RareEvent::ALL`].
pub const RARE_EVENTS: &[&str] = words_of!(crate::scenario::RareEvent::ALL, name);

/// The index of a word in its list, checked at compile time.
macro_rules! word {
    ($words:ident, $word:literal) => {
        const { $crate::trace::words::place($crate::trace::words::$words, $word) }
    };
}

pub(crate) use word;

/// The index of a word in its list. A missing word is a compile error.
pub(crate) const fn place(words: &[&str], word: &str) -> u64 {
    let mut place = 0;
    while place < words.len() {
        if same(words[place].as_bytes(), word.as_bytes()) {
            return place as u64;
        }
        place += 1;
    }
    panic!("the word is not in the list")
}

const fn same(one: &[u8], other: &[u8]) -> bool {
    let mut place = 0;
    while place < one.len() && place < other.len() {
        if one[place] != other[place] {
            return false;
        }
        place += 1;
    }
    one.len() == other.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_of_a_list_differ() {
        assert_eq!(
            [word!(MESSAGES, "vote"), word!(MESSAGES, "vote-granted")].map(|at| MESSAGES[at as usize]),
            ["vote", "vote-granted"]
        );
        assert!(!same(b"vote", b"vote-granted") && !same(b"vote", b"void") && same(b"", b""));
    }
}
