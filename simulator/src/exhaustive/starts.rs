//! The situations from which a search starts.

use Phase::{All, Deliver, Exchange, KeepOnly, Steps};

/// A situation, and the fixed steps that lead to it.
#[derive(Debug)]
pub struct Start {
    pub name: &'static str,
    pub(super) phases: &'static [Phase],
    /// The requests that the client may send during the search.
    pub(super) calls: &'static [&'static str],
    /// Whether nodes replace their log by a snapshot after two entries.
    pub(super) compacts: bool,
}

#[derive(Debug)]
pub(super) enum Phase {
    /// The names of steps.
    Steps(&'static str),
    /// Delivers all messages in one direction.
    Deliver { from: u8, to: u8 },
    /// Delivers messages between these nodes until there are none.
    Exchange(&'static [u8]),
    /// Loses all messages in flight, except those of these kinds.
    KeepOnly(&'static [&'static str]),
    /// The phases of another situation.
    All(&'static [Phase]),
}

const NODE_1_LEADS: Phase = All(&[Steps("1:timeout"), Exchange(&[1, 2, 3])]);
/// Node 3 elects node 2. Node 1 notices nothing.
const NODE_2_LEADS: Phase =
    All(&[Steps("3:timeout,2:timeout,3:pre-vote-request-from-2,2:pre-vote-from-3"), Exchange(&[2, 3])]);
const NODE_2_MISSES_WRITE: Phase =
    All(&[NODE_1_LEADS, Steps("1:create-a"), Exchange(&[1, 3]), KeepOnly(&[])]);

impl Start {
    /// All situations. `docs/results/exhaustive-search.md` describes them.
    pub const ALL: &[Self] = &[
        Self {
            name: "election",
            phases: &[
                Steps("1:timeout,3:pre-vote-request-from-1,1:pre-vote-from-3"),
                Steps("2:timeout,3:pre-vote-request-from-2,2:pre-vote-from-3"),
                KeepOnly(&["vote-request"]),
            ],
            calls: &[],
            compacts: false,
        },
        Self {
            name: "write",
            phases: &[NODE_1_LEADS, Steps("1:create-a")],
            calls: &["retry-a", "create-b"],
            compacts: false,
        },
        Self {
            name: "read",
            phases: &[
                NODE_1_LEADS,
                Steps("1:list"),
                Deliver { from: 1, to: 2 },
                NODE_2_LEADS,
                KeepOnly(&["raft-heartbeat-ok"]),
            ],
            calls: &["create-a", "list-again"],
            compacts: false,
        },
        Self {
            name: "failover",
            phases: &[NODE_2_MISSES_WRITE, Steps("2:timeout,3:timeout"), KeepOnly(&["pre-vote-request"])],
            calls: &["list"],
            compacts: false,
        },
        Self {
            name: "conflict",
            phases: &[NODE_1_LEADS, Steps("1:create-a"), NODE_2_LEADS, KeepOnly(&["append"])],
            calls: &["retry-a"],
            compacts: false,
        },
        Self {
            name: "snapshot",
            phases: &[NODE_2_MISSES_WRITE, Steps("1:create-b")],
            calls: &["retry-a"],
            compacts: true,
        },
    ];
}
