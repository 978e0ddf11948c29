//! Replies: responses, views, request errors.

use crate::codec::wire::*;
use crate::error::RequestError;
use crate::request::{
    ClusterView, MemberView, PersonView, Reply, Response, Role, Route, Transition, VmView, VolumeUsage,
    VolumeView,
};

numbered!(Role { Leader = 1, Voter = 2, Learner = 3, Worker = 4 });

message!(Transition { 1 revision, 2 at, 3 phase, 4 reason, 5 host });
message!(VmView {
    1 id, 2 name, 3 spec, 4 generation, 5 wanted, 6 deleting, 7 assigned, 8 phase, 9 reason,
    10 since, 11 restarts, 12 observed_generation, 13 artifact, 14 last_host, 15 volumes_on,
    16 lacks,
    17 health, 18 address, 19 rollout, 20 paused
});
message!(MemberView {
    1 node, 2 incarnation, 3 address, 4 role, 5 healthy, 6 cordoned, 7 capacity, 8 used, 9 labels,
    10 last_contact, 11 lag, 12 vms, 13 leaving, 14 cordon_reason, 15 level as level,
    16 awaited, 17 lost_in, 18 stranded as list
});
message!(ClusterView {
    1 cluster, 2 answered_by, 3 leader, 4 term, 5 revision, 6 members, 7 level as level, 8 next_id, 9 lost_after
});

message!(VolumeView { 1 vm, 2 node, 3 bytes, 4 written, 5 usage });
numbered!(VolumeUsage { Used = 1, Old = 2, Unclear = 3, Deleted = 4 });
message!(Route { 1 vm, 2 name, 3 address, 4 assigned });
message!(PersonView { 1 name, 2 role, 3 login_until });

/// Length of a VM's encoding in a list, in bytes.
pub(crate) fn vm_view_len(vm: &VmView) -> u64 {
    len(|out| out.value(1, vm)) as u64
}

one_of!(Reply { 1 Ok(response), 2 Err(error) });
one_of!(Response {
    1 Written { 1 revision, 2 generation },
    2 Vm { 1 revision, 2 vm },
    3 Vms { 1 revision, 2 vms, 3 next },
    4 Cluster(view),
    5 Transferring { to },
    6 Events { 1 revision, 2 events },
    7 People { 1 revision, 2 people },
    8 Changes { 1 revision, 2 changes },
    9 Caller { 1 name, 2 role },
    10 Backup(snapshot),
    11 Volumes { 1 revision, 2 volumes },
    12 Route { 1 revision, 2 route },
    13 ChangedSecrets { 1 revision, 2 names },
});
one_of!(RequestError {
    1 VmExists { name },
    2 VmNotFound { name },
    3 GenerationConflict { 1 name, 2 expected, 3 actual },
    4 VmDeleting { name },
    5 NoHostFits { 1 name, 2 hosts },
    6 InvalidSpec { reason },
    7 TooManyVms { max },
    8 HostNotFound { node },
    9 HostBusy { 1 node, 2 vms },
    10 LastHost { node },
    11 IdTaken { node },
    12 NotAVoter { node },
    13 SessionExpired { floor },
    14 IdReused { sequence },
    15 NoLeader {},
    16 Unknown { reason },
    17 Overloaded { 1 what, 2 max },
    18 VmNotStopped { name },
    19 BelowLevel { 1 what, 2 needs, 3 level, 4 held_back_by },
    20 StateFull { 1 name, 2 max },
    21 UnknownCaller {},
    22 RoleTooLow { 1 name, 2 role, 3 needs },
    23 PersonNotFound { 1 name },
    24 TooManyPeople { 1 max },
    25 LoginInvalid {},
    26 HostNotLost { 1 node },
    27 CannotUpdate { 1 name, 2 reason },
});
