//! The types that only the flight recorder encodes: inputs, effects, notes and the configuration.

use crate::codec::wire::*;
use crate::config::{LeaseTimes, Limits, NodeConfig, RaftConfig};
use crate::effects::Event;
use crate::hypervisor::{Done, Exit, Guest, HypervisorError, HypervisorRequest, RunState, RunView, VmEvent};
use crate::input::Input as NodeInput;
use crate::key::Credentials;
use crate::member::Peer;
use crate::notes::{Note, Noted};
use crate::secrets::PrivateKey;
use crate::space::{Disks, Space};
use crate::time::Now;

// The private key is never encoded.
message!(NodeConfig { 1 id, 2 host, 3 peers, 4 cluster, 5 raft, 6 limits, 7 lease, 8 feature_level } => {
    Self { id, host, private_key: PrivateKey::default(), peers, cluster, raft, limits, lease, feature_level }
});
message!(RaftConfig {
    1 tick, 2 election_ticks, 3 heartbeat_ticks, 4 append_bytes_max, 5 inflight_max, 6 uncommitted_bytes_max,
    7 snapshot_every, 8 snapshot_every_bytes, 9 snapshot_part_bytes, 10 keep_entries, 11 keep_bytes, 12 chunk_bytes
});
message!(Limits { 1 requests_max, 2 forwards_max, 3 forward_timeout });
message!(LeaseTimes { 1 ttl, 2 kill_grace });

message!(Now { 1 boot, 2 wall });
one_of!(NodeInput {
    1 Deliver(1 message, 2 credentials),
    2 Request { 1 ticket, 2 caller, 3 request },
    3 HypervisorDone { 1 op, 2 result },
    4 HypervisorEvent { 1 run, 2 event },
    5 HealthChecked { 1 run, 2 result },
    6 HypervisorFound { 1 name },
    7 DisksMeasured(disks),
    8 Discovered { 1 members },
    9 Disconnected { 1 node },
    10 Wake {},
    11 ShutDown {},
});
message!(Credentials { 1 key, 2 invited_by });
message!(Peer { 1 node, 2 incarnation });
message!(Disks { 1 store, 2 volumes, 3 used, 4 kept });
message!(Space { 1 free, 2 total });
one_of!(Result<(), String> { 1 Ok(nothing), 2 Err(reason) });

message!(Guest { 1 run, 2 name, 3 spec, 4 address });
one_of!(HypervisorRequest {
    1 Prepare { 1 run, 2 name, 3 spec, 4 artifact },
    2 Start { 1 run, 2 name, 3 spec, 4 artifact, 5 deadline },
    3 Receive { 1 run, 2 name, 3 spec, 4 artifact, 5 deadline },
    4 Send { 1 run, 2 to, 3 epoch },
    5 Stop { 1 run, 2 grace },
    6 Kill { 1 run },
    7 Pause { 1 run },
    8 Resume { 1 run },
    9 Purge { 1 run, 2 name, 3 spec },
    10 Extend { 1 runs, 2 deadline, 3 kill_grace },
    11 List {},
});
one_of!(Result<Done, HypervisorError> { 1 Ok(done), 2 Err(error) });
one_of!(Done {
    1 Prepared { 1 artifact, 2 keeps_volumes },
    2 Started {}, 3 Received {}, 4 Sent {}, 5 Stopped {}, 6 Paused {}, 7 Resumed {}, 8 Purged {},
    9 Listed(1 runs),
});
one_of!(HypervisorError {
    1 AlreadyRunning { 1 epoch },
    2 DeadlinePassed {},
    3 Prepare { 1 reason },
    4 Start { 1 reason },
    5 NoBackend { 1 name },
    6 Unsupported { 1 what },
    7 Uncertain { 1 reason },
});
message!(RunView { 1 run, 2 state });
numbered!(RunState { Starting = 1, Running = 2, Paused = 3, Frozen = 4, Stopping = 5 });
one_of!(VmEvent { 1 Exited { 1 exit, 2 reason } });
numbered!(Exit { PoweredOff = 1, Crashed = 2, DeadlinePassed = 3 });

one_of!(Event {
    1 BecameLeader { 1 term },
    2 LostLeadership { 1 term },
    3 Applied { 1 revision, 2 term, 3 state_hash },
    4 Restored { 1 revision, 2 state_hash },
    5 Compacted { 1 revision },
    6 MembershipChanged { 1 voters, 2 outgoing, 3 learners },
    7 HostLost { 1 node },
    8 LeaseExpired {},
    9 DiskSpace { 1 is_low, 2 store, 3 volumes },
    10 StaleAssignmentsRefused { 1 at, 2 got },
    11 InvalidMessage { 1 from, 2 reason, 3 count },
    12 OtherCluster { 1 from, 2 cluster },
    13 Refused { 1 reason },
    14 Joined {},
    15 ReadyToShutDown {},
    16 LevelRaised { 1 level },
    17 BelowLevel { 1 cluster, 2 own },
    18 MayBeBelowLevel { 1 from, 2 cluster },
    19 ReplicaStuck { 1 node, 2 waited },
});

message!(Noted { 1 at, 2 by, 3 revision, 4 note });
one_of!(Note {
    1 Started { 1 earlier },
    2 Ended { 1 reason },
    3 Elected { 1 term },
    4 NoMajority { 1 silent, 2 silent_for },
    5 Silent { 1 host, 2 silent_for },
    6 Lost { 1 host },
    7 Available { 1 host },
    8 Requested(change),
    9 Assigned { 1 vm, 2 from, 3 to },
    10 MadeRoom { 1 vm, 2 other },
    11 LeaseEnded { 1 silent_for },
    12 LeaseRenewed {},
    13 DiskSpace { 1 is_low },
    14 Vm { 1 vm, 2 news },
    15 StoodStill { 1 lasted },
});
one_of!(crate::notes::VmNews {
    1 Started {}, 2 Arrived {}, 3 Frozen {}, 4 Continued {}, 5 Paused(1 reason), 6 Ended(1 reason), 7 Failed(1 reason),
    8 Killed(1 reason),
});
