//! The replicated state, as a snapshot contains it. Derived fields are left out and computed again.

use std::ops::Bound;

use bytes::Bytes;

use crate::access::{Person, PersonName, UserRole};
use crate::codec::state_decoder::{Fields, StateDecoder};
use crate::codec::wire::*;
use crate::config::Settings;
use crate::error::RequestError;
use crate::ids::{ClientId, NodeId};
use crate::level::Level;
use crate::secrets::Keyring;
use crate::space::{KeptVolumes, VolumeList};
use crate::spec::VmName;
use crate::state::sessions::{Session, StoredAnswer};
use crate::state::{Author, Change, ChangeKind, Host, Rollout, RolloutStep, State, Vm};

/// The longest encoded state that members send to each other, in bytes.
pub const STATE_LEN_MAX: usize = 1 << 30;

/// Encodes a state as a snapshot's data.
#[must_use]
pub fn encode_state(state: &State) -> Bytes {
    encode(state).into()
}

/// Decodes a snapshot's data.
///
/// # Errors
/// When the bytes are no state that this version knows.
pub fn decode_state(bytes: &[u8]) -> Result<State, CodecError> {
    // The bytes are in memory already. A disk may have a longer state, because the first versions
    // had no limit.
    decode("a state", bytes, usize::MAX)
}

/// The level of an encoded state, without decoding the rest. It is the first one if the bytes are
/// no state.
pub fn level_of(state: &[u8]) -> Level {
    let source = Source::trusted(None);
    let level = read_message("State", state, &source, |input| level::read(input.at(9, "State.level")));
    level.unwrap_or(Level::FIRST)
}

/// Encodes a state in parts, so that no call takes long.
#[derive(Clone, Debug, Default)]
pub(crate) struct StateEncoder {
    encoded: Vec<u8>,
    next: Part,
}

/// The next part of a state. The long ones begin after the item that was written last.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
enum Part {
    #[default]
    Hosts,
    Vms(Option<VmName>),
    Sessions(Option<ClientId>),
    People,
    /// The changes after this number of them.
    Changes(usize),
    End,
}

impl StateEncoder {
    /// Encodes about `max` more bytes of `state`. Returns whether it is complete. Each call needs
    /// the same state.
    pub(crate) fn advance(&mut self, state: &State, max: usize) -> bool {
        let end = self.encoded.len().saturating_add(max);
        append(&mut self.encoded, |out| {
            loop {
                self.next = write_part(state, &self.next, end, out);
                if self.next == Part::End || out.written_len() >= end {
                    return;
                }
            }
        });
        self.next == Part::End
    }

    pub(crate) fn encoded(&self) -> &[u8] {
        &self.encoded
    }

    pub(crate) fn finish(mut self) -> Bytes {
        self.encoded.shrink_to_fit();
        self.encoded.into()
    }
}

/// Writes one part, or its items up to about `end` bytes. Returns what follows.
fn write_part(state: &State, part: &Part, end: usize, out: &mut Output) -> Part {
    match part {
        Part::Hosts => {
            let State { cluster, settings, revision, hosts, removed, .. } = state;
            write_fields!(out; 1 cluster as fixed, 2 settings, 3 revision);
            for (node, host) in hosts {
                out.message(4, |out| write_host(node, host, out));
            }
            write_fields!(out; 5 removed as list);
            Part::Vms(None)
        }
        Part::Vms(last) => {
            let after = last.as_ref().map_or(Bound::Unbounded, Bound::Excluded);
            for (name, vm) in state.vms.range((after, Bound::Unbounded)) {
                out.value(6, vm);
                if out.written_len() >= end {
                    return Part::Vms(Some(name.clone()));
                }
            }
            let sessions_floor = &state.sessions.floor();
            write_fields!(out; 7 sessions_floor);
            Part::Sessions(None)
        }
        Part::Sessions(last) => {
            for (client, session) in state.sessions.after(*last) {
                out.message(8, |out| write_session(client, session, out));
                if out.written_len() >= end {
                    return Part::Sessions(Some(*client));
                }
            }
            Part::People
        }
        Part::People => {
            let level = &state.level;
            write_fields!(out; 9 level as level);
            for (name, person) in state.people.iter() {
                out.message(10, |out| write_person(name, person, out));
            }
            Part::Changes(0)
        }
        Part::Changes(done) => {
            for (place, change) in state.changes.iter().enumerate().skip(*done) {
                out.value(11, change);
                if out.written_len() >= end {
                    return Part::Changes(place + 1);
                }
            }
            if state.keyring != Keyring::default() {
                out.value(12, &state.keyring);
            }
            Part::End
        }
        Part::End => Part::End,
    }
}

impl MessageFields for State {
    fn write_fields(&self, out: &mut Output) {
        let mut next = Part::Hosts;
        while next != Part::End {
            next = write_part(self, &next, usize::MAX, out);
        }
    }

    fn read_fields(input: &mut Input<'_>) -> Decoded<Self> {
        let mut decoder = StateDecoder::default();
        decoder.add(Fields::read(input)?)?;
        decoder.into_state()
    }
}

message!(KeptVolumes { 1 vm, 2 bytes, 3 written });

impl MessageFields for VolumeList {
    fn write_fields(&self, out: &mut Output) {
        list::write(self.iter(), 1, out);
    }

    fn read_fields(input: &mut Input<'_>) -> Decoded<Self> {
        let volumes = list::read(input.at(1, "VolumeList"))?;
        let why = "it is too long, or out of order";
        Self::new(volumes).ok_or_else(|| CodecError::malformed("a list of volumes", why).into())
    }
}

message!(Keyring { 1 newest, 2 copies, 3 earlier, 4 recovery });

message!(Settings {
    1 lease_ttl, 3 clock_drift_ppm, 4 kill_grace, 6 voters_max, 7 sessions_max, 8 answers_max, 9 vms_max,
    10 specs_bytes_max as specs_bytes_max, 11 host_bytes_max as host_bytes_max,
    12 changes_max as changes_max, 13 earlier_lease
});

/// Declares how a setting is written whose default is left out. Versions without the setting have
/// the default.
macro_rules! unless_default {
    ($name:ident, $default:expr) => {
        mod $name {
            use super::*;

            pub(super) fn write(max: &u64, tag: u32, out: &mut Output) {
                if *max != $default {
                    max.write(tag, out);
                }
            }

            pub(super) fn read(input: &mut Input<'_>) -> Decoded<u64> {
                let max: Option<u64> = nonzero::read(input)?;
                Ok(max.unwrap_or($default))
            }
        }
    };
}
unless_default!(specs_bytes_max, Settings::SPECS_BYTES_MAX);
unless_default!(host_bytes_max, Settings::HOST_BYTES_MAX);
unless_default!(changes_max, Settings::CHANGES_MAX);

fn write_host(node: &NodeId, host: &Host, out: &mut Output) {
    let Host {
        spec,
        incarnation,
        cordoned,
        leaving,
        lost,
        awaited,
        off,
        assignments_revision,
        cordon_reason,
        volumes,
        ..
    } = host;
    write_fields!(
        out; 1 node, 2 spec, 3 incarnation, 4 cordoned, 5 leaving, 6 lost, 7 assignments_revision, 8 cordon_reason,
        9 awaited, 10 off, 11 volumes
    );
}

impl MessageFields for (NodeId, Host) {
    fn write_fields(&self, out: &mut Output) {
        write_host(&self.0, &self.1, out);
    }

    fn read_fields(input: &mut Input<'_>) -> Decoded<Self> {
        read_fields!(
            input, "Host";
            1 node, 2 spec, 3 incarnation, 4 cordoned, 5 leaving, 6 lost, 7 assignments_revision, 8 cordon_reason,
            9 awaited, 10 off, 11 volumes
        );
        let mut host = Host::new(spec, incarnation, assignments_revision);
        (host.cordoned, host.cordon_reason, host.leaving, host.lost) =
            (cordoned, cordon_reason, leaving, lost);
        (host.awaited, host.off, host.volumes) = (awaited, off, volumes);
        Ok((node, host))
    }
}

message!(Rollout { 1 group, 2 step, 3 spec });
numbered!(RolloutStep { Waiting = 1, Restarting = 2, Verifying = 3, Failed = 4, Cancelled = 5 });

message!(Vm {
    1 id, 2 name, 3 spec, 4 generation, 5 wanted, 6 deleting, 7 assigned, 8 epoch, 9 phase,
    10 reason, 11 since, 12 restarts, 13 observed_generation, 14 artifact, 15 last_host,
    16 transitions as list, 17 hosts as list, 18 purging as list, 19 ended as nonzero,
    20 volumes_on, 21 moves_to, 22 receiver,
    23 health, 24 address, 25 rollout, 26 paused, 27 adjusted
} => {
    let mut vm = Self::new(id, name, spec, since);
    (vm.generation, vm.wanted, vm.deleting, vm.assigned) = (generation, wanted, deleting, assigned);
    (vm.epoch, vm.phase, vm.reason, vm.restarts) = (epoch, phase, reason, restarts);
    (vm.observed_generation, vm.artifact, vm.last_host) = (observed_generation, artifact, last_host);
    (vm.transitions, vm.hosts, vm.purging, vm.ended) = (transitions, hosts, purging, ended);
    (vm.volumes_on, vm.moves_to, vm.receiver) = (volumes_on, moves_to, receiver);
    (vm.health, vm.address, vm.rollout, vm.paused, vm.adjusted) = (health, address, rollout, paused, adjusted);
    // The first versions did not write the list of hosts.
    vm.hosts.extend(vm.last_host);
    vm
});

impl MessageFields for StoredAnswer {
    fn write_fields(&self, out: &mut Output) {
        let Self { sequence, fingerprint, answer } = self;
        write_fields!(out; 1 sequence, 2 fingerprint as fixed);
        match answer {
            Ok((revision, generation)) => write_fields!(out; 3 revision, 4 generation),
            Err(error) => write_fields!(out; 5 error),
        }
    }

    fn read_fields(input: &mut Input<'_>) -> Decoded<Self> {
        read_fields!(
            input, "StoredAnswer";
            1 sequence, 2 fingerprint as fixed, 3 revision, 4 generation, 5 error
        );
        let answer = Option::<RequestError>::map_or(error, Ok((revision, generation)), Err);
        Ok(Self { sequence, fingerprint, answer })
    }
}

fn write_session(client: &ClientId, session: &Session, out: &mut Output) {
    let Session { last_used, forgotten_below, answers } = session;
    write_fields!(out; 1 client as fixed, 2 last_used, 3 forgotten_below, 4 answers as list);
}

impl MessageFields for (ClientId, Session) {
    fn write_fields(&self, out: &mut Output) {
        write_session(&self.0, &self.1, out);
    }

    fn read_fields(input: &mut Input<'_>) -> Decoded<Self> {
        read_fields!(input, "Session"; 1 client as fixed, 2 last_used, 3 forgotten_below, 4 answers);
        let answers: Vec<StoredAnswer> = answers;
        if !answers.is_sorted_by(|a, b| a.sequence < b.sequence) {
            return Err(CodecError::malformed("a session", "its answers are out of order").into());
        }
        Ok((client, Session { last_used, forgotten_below, answers }))
    }
}

numbered!(UserRole { Viewer = 1, Operator = 2, Admin = 3 });

fn write_person(name: &PersonName, person: &Person, out: &mut Output) {
    let Person { role, key, login_until } = person;
    write_fields!(out; 1 name, 2 role, 3 key, 4 login_until);
}

impl MessageFields for (PersonName, Person) {
    fn write_fields(&self, out: &mut Output) {
        write_person(&self.0, &self.1, out);
    }

    fn read_fields(input: &mut Input<'_>) -> Decoded<Self> {
        read_fields!(input, "Person"; 1 name, 2 role, 3 key, 4 login_until);
        Ok((name, Person { role, key, login_until }))
    }
}

message!(Change { 1 revision, 2 at, 3 by, 4 kind, 5 target });
one_of!(Author { 1 User { 1 node, 2 uid }, 2 Person(name), 3 Unknown {} });
numbered!(ChangeKind {
    VmCreated = 1, VmStarted = 2, VmStopped = 3, VmDeleted = 4, VmUpdated = 5,
    HostJoined = 6, HostCordoned = 7, HostUncordoned = 8, HostRemoved = 9,
    RoleGranted = 10, AccessRevoked = 11, LoggedIn = 12, HostMarkedLost = 13, RecoveryKeySet = 14,
    VolumesChosen = 15, VmMoved = 16,
    VmPaused = 17,
    VmResumed = 18,
});

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::{ClusterId, Revision, VmId};
    use crate::spec::{Resources, VmSpec};
    use crate::time::WallMs;

    /// Answers are found by binary search.
    #[test]
    fn session_with_unordered_answers_is_refused() {
        let back = |sequences: &[u64]| {
            let answer = Err(RequestError::NoLeader);
            let remember =
                |sequence: &u64| StoredAnswer { sequence: *sequence, fingerprint: 9, answer: answer.clone() };
            let answers = sequences.iter().map(remember).collect();
            let session = (ClientId(3), Session { last_used: Revision(5), forgotten_below: 2, answers });
            let back = decode::<(ClientId, Session)>("a session", &encode(&session), 1_000);
            back.map(|back| assert_eq!(back, session)).map_err(|error| error.to_string())
        };
        for good in [&[][..], &[7], &[7, 8, 20]] {
            assert_eq!(back(good), Ok(()));
        }
        for bad in [&[8, 7][..], &[7, 7], &[7, 9, 8]] {
            assert_eq!(back(bad), Err("a session: its answers are out of order".into()));
        }
    }

    #[test]
    fn state_with_a_repeated_item_is_refused() {
        let cluster = ClusterId(1);
        let state =
            State::restore(State::new(cluster, Settings::default(), Revision(9)), [], [NodeId(4)], []);
        let mut encoded = encode_state(&state).to_vec();
        assert!(decode_state(&encoded).is_ok());
        // The removed hosts are a packed list of numbers.
        let place = encoded.windows(3).position(|field| field == [5 << 3 | 2, 1, 4]).unwrap();
        encoded.splice(place + 1..place + 3, [2, 4, 4]);
        let refused = decode_state(&encoded).unwrap_err();
        assert_eq!(refused.to_string(), "a state: its removed hosts are out of order");
    }

    #[test]
    fn state_encoded_in_parts_has_the_same_bytes() {
        let mut state = State::new(ClusterId(1), Settings::default(), Revision(9));
        let resources = Resources { vcpus: 1, memory_mib: 1 };
        for number in 0..5 {
            let spec = VmSpec { payload: "x".repeat(100), ..VmSpec::new("any", resources) };
            let vm =
                Vm::new(VmId(number), VmName::new(format!("vm{number}")).unwrap(), spec.into(), WallMs(0));
            state = State::restore(state, [], [], [vm]);
        }
        for (max, calls) in [(usize::MAX, 1), (200, 3), (1, 7), (0, 10)] {
            let mut encoder = StateEncoder::default();
            let needed = (1..).find(|_| encoder.advance(&state, max));
            assert_eq!(needed, Some(calls), "{max} bytes at a time");
            assert_eq!(encoder.finish(), encode_state(&state));
        }
    }

    #[test]
    fn bytes_that_are_no_state_have_the_first_level() {
        assert_eq!(level_of(&[0xff]), Level::FIRST);
        assert_eq!(level_of(&[9 << 3, 2]), Level(2));
    }
}
