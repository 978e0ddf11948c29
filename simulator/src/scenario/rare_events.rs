//! The `[buggify]` table: rare but legal behaviour of the simulated environment, and how often it
//! occurs.

use super::setting::settings;
use super::value::Chance;

/// Defines the rare events, each with the key of its probability, and that in random scenarios.
macro_rules! rare_events {
    ($random:ident; $($(#[doc = $line:literal])+ $event:ident = $key:ident => $chance:expr),* $(,)?) => {
        /// A rare but legal event in the simulated environment.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum RareEvent { $($(#[doc = $line])+ $event),* }

        impl RareEvent {
            /// All rare events.
            pub const ALL: &'static [Self] = &[$(Self::$event),*];

            /// The name, which is also the key of its probability.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self { $(Self::$event => stringify!($key)),* }
            }
        }

        settings! {
            /// How often each rare event occurs. Zero turns it off.
            pub struct Buggify, random($random, _cluster) {
                $($(#[doc = $line])+ $key: Chance = Chance::NEVER => $chance),*
            }
        }

        impl Buggify {
            /// The probability of an event.
            #[must_use]
            pub fn chance(&self, event: RareEvent) -> Chance {
                match event { $(RareEvent::$event => self.$key),* }
            }

            /// The probability of an event, to be changed.
            pub fn chance_mut(&mut self, event: RareEvent) -> &mut Chance {
                match event { $(RareEvent::$event => &mut self.$key),* }
            }
        }
    };
}

rare_events! {
    random;
    /// A write takes a hundred times as long.
    DiskSyncSlow = disk_sync_slow => random.chance(20, 2_000),
    /// A power loss keeps the last unsynced write and loses those before it.
    DiskLastWriteFirst = disk_last_write_first => random.chance(2, 100),
    /// A message is held back for up to two minutes, across restarts and elections, and then
    /// delivered.
    NetKeptLong = net_kept_long => random.chance(50, 20_000),
    /// A message arrives up to six times within a second.
    NetRepeated = net_repeated => random.chance(50, 20_000),
    /// A chunk of a snapshot, or its acknowledgement, is lost.
    NetPieceLost = net_piece_lost => random.chance(2, 100),
    /// A vote, or a request for one, is lost.
    NetVoteLost = net_vote_lost => random.chance(2, 100),
    /// The acknowledgement that grants a lease is lost.
    NetLeaseLost = net_lease_lost => random.chance(2, 100),
    /// A connection ends, and both processes live.
    NetDisconnected = net_disconnected => random.chance(50, 20_000),
    /// A turn takes a hundred times as long.
    ProcessTurnSlow = process_turn_slow => random.chance(50, 20_000),
    /// A timer fires up to a second late.
    ProcessWakeLate = process_wake_late => random.chance(50, 20_000),
    /// A process takes up to a minute longer to start.
    ProcessStartSlow = process_start_slow => random.chance(2, 100),
    /// A host's wall clock is decades off for one reading.
    ClockWallWild = clock_wall_wild => random.chance(50, 20_000),
    /// A hypervisor lists its VMs in a different order.
    HypervisorListShuffled = hypervisor_list_shuffled => random.chance(2, 100),
    /// A VM ends at the last allowed time after its deadline.
    HypervisorKillLast = hypervisor_kill_last => random.chance(2, 100),
    /// The end of a VM is reported twice.
    HypervisorExitTwice = hypervisor_exit_twice => random.chance(2, 100),
    /// A client asks a node that no longer exists.
    ClientAsksRemovedNode = client_asks_the_gone => random.chance(2, 100),
    /// A client receives an answer twice, the second time up to ten seconds later.
    ClientAnsweredTwice = client_answered_twice => random.chance(2, 100),
    /// The connection breaks while the answer is in transit.
    ClientCutOff = client_cut_off => random.chance(2, 100),
    /// A hypervisor fails to list its VMs, or to end one.
    HypervisorRequestFails = hypervisor_request_fails => random.chance(5, 100),
    /// The disk with a node's store is low on space in one measurement, and that with the volumes may not be.
    DiskStoreLow = disk_store_low => random.chance(2, 20),
    /// An operator frees some space on a disk that guests have filled, but not enough.
    DiskPartlyFreed = disk_partly_freed => random.chance(2, 20),
    /// A stranger sends a changed copy of a member's message, without the member's key.
    NetForged = net_forged => random.chance(10, 200),
    /// Somebody asks a host for a backup while it receives a snapshot.
    ClientAsksForBackup = client_asks_for_backup => random.chance(2, 8),
}
