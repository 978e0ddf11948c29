//! Decodes a state while its bytes arrive. Decoding a large one at once would take seconds.

use crate::access::{Person, PersonName};
use crate::codec::wire::*;
use crate::config::Settings;
use crate::ids::{ClientId, ClusterId, NodeId, Revision};
use crate::level::Level;
use crate::secrets::Keyring;
use crate::state::sessions::{Session, Sessions};
use crate::state::{Change, Host, State, Vm};

/// The fields that are in a state at most once.
const SINGLE: [u32; 6] = [1, 2, 3, 7, 9, 12];
/// The last field before the lists.
const HEAD: u32 = 3;

/// Successive fields of an encoded state.
pub(super) struct Fields {
    cluster: ClusterId,
    settings: Option<Settings>,
    revision: Revision,
    hosts: Vec<(NodeId, Host)>,
    removed: Vec<NodeId>,
    vms: Vec<Vm>,
    sessions_floor: Revision,
    sessions: Vec<(ClientId, Session)>,
    level: Level,
    people: Vec<(PersonName, Person)>,
    changes: Vec<Change>,
    keyring: Option<Keyring>,
}

impl Fields {
    pub(super) fn read(input: &mut Input<'_>) -> Decoded<Self> {
        read_fields!(
            input, "State";
            1 cluster as fixed, 2 settings, 3 revision, 4 hosts, 5 removed, 6 vms,
            7 sessions_floor, 8 sessions, 9 level as level, 10 people, 11 changes, 12 keyring
        );
        Ok(Self {
            cluster,
            settings,
            revision,
            hosts,
            removed,
            vms,
            sessions_floor,
            sessions,
            level,
            people,
            changes,
            keyring,
        })
    }
}

/// A state of which some fields are decoded.
#[derive(Debug, Default)]
pub(crate) struct StateDecoder {
    /// The number of bytes that are decoded, and the last field in them.
    done: usize,
    last: u32,
    state: Option<State>,
    sessions_floor: Revision,
    sessions: Vec<(ClientId, Session)>,
    people: Vec<(PersonName, Person)>,
    changes: Vec<Change>,
}

impl StateDecoder {
    /// Decodes the fields that are complete. `received` begins with the first byte of the state.
    pub(crate) fn advance(&mut self, received: &[u8]) -> Result<(), CodecError> {
        let (len, last) = complete_fields(&received[self.done..]);
        // The fields before the lists are decoded together.
        if last > HEAD { self.decode(&received[..self.done + len], last) } else { Ok(()) }
    }

    /// Decodes the rest of a state that has arrived completely.
    pub(crate) fn finish(mut self, received: &[u8]) -> Result<State, CodecError> {
        if self.state.is_none() || self.done < received.len() {
            self.decode(received, u32::MAX)?;
        }
        self.into_state().map_err(|error| *error)
    }

    fn decode(&mut self, received: &[u8], last: u32) -> Result<(), CodecError> {
        let bytes = &received[self.done..];
        let first = first_field(bytes);
        if first < self.last || (first == self.last && SINGLE.contains(&first)) {
            return Err(CodecError::malformed("State", format!("field {first} is repeated or out of order")));
        }
        let fields = read_message("a state", bytes, &Source::trusted(None), Fields::read);
        fields.and_then(|fields| self.add(fields)).map_err(|error| *error)?;
        (self.done, self.last) = (received.len(), last);
        Ok(())
    }

    pub(super) fn add(&mut self, mut fields: Fields) -> Decoded<()> {
        let state = match self.state.take() {
            Some(state) => state,
            None => {
                let missing = || CodecError::Missing { what: "State.settings" };
                State::new(fields.cluster, fields.settings.ok_or_else(missing)?, fields.revision)
            }
        };
        let hosts = fields.hosts.iter().map(|(node, _)| node);
        check_order("hosts", state.hosts.keys().last(), hosts)?;
        check_order("removed hosts", state.removed.last(), fields.removed.iter())?;
        check_order("VMs", state.vms.keys().last(), fields.vms.iter().map(|vm| &vm.name))?;
        let last = self.sessions.last().map(|(client, _)| client);
        check_order("sessions", last, fields.sessions.iter().map(|(client, _)| client))?;
        let last = self.people.last().map(|(name, _)| name);
        check_order("people", last, fields.people.iter().map(|(name, _)| name))?;
        let mut state = State::restore(state, fields.hosts, fields.removed, fields.vms);
        state.level = state.level.max(fields.level);
        state.keyring = fields.keyring.unwrap_or(state.keyring);
        self.state = Some(state);
        self.sessions_floor = self.sessions_floor.max(fields.sessions_floor);
        self.sessions.append(&mut fields.sessions);
        self.people.append(&mut fields.people);
        self.changes.append(&mut fields.changes);
        Ok(())
    }

    pub(super) fn into_state(self) -> Decoded<State> {
        let mut state = self.state.ok_or(CodecError::Missing { what: "State" })?;
        state.sessions = Sessions::restore(self.sessions_floor, self.sessions);
        (state.people, state.changes) =
            (self.people.into_iter().collect(), self.changes.into_iter().collect());
        Ok(state)
    }
}

/// The length of the fields at the start of a message that are complete, and the number of the last
/// one.
fn complete_fields(bytes: &[u8]) -> (usize, u32) {
    let (mut rest, mut complete) = (bytes, (0, 0));
    while let Some(tag) = skip_field(&mut rest) {
        complete = (bytes.len() - rest.len(), tag);
    }
    complete
}

fn skip_field(rest: &mut &[u8]) -> Option<u32> {
    let key = varint(rest)?;
    let len = match key as u32 & 7 {
        VARINT => varint(rest).map(|_| 0),
        DELIMITED => varint(rest),
        FIXED64 => Some(8),
        FIXED32 => Some(4),
        _ => None,
    };
    rest.split_off(..usize::try_from(len?).ok()?)?;
    u32::try_from(key >> 3).ok()
}

/// The number of the first field, or 0.
fn first_field(mut bytes: &[u8]) -> u32 {
    varint(&mut bytes).and_then(|key| u32::try_from(key >> 3).ok()).unwrap_or(0)
}

/// Refuses a list that is not in order after `last`. The state would count an item twice that is repeated.
fn check_order<'a, K: Ord + 'a>(
    what: &str,
    last: Option<&'a K>,
    items: impl Iterator<Item = &'a K>,
) -> Decoded<()> {
    if last.into_iter().chain(items).is_sorted_by(|a, b| a < b) {
        return Ok(());
    }
    Err(CodecError::malformed("a state", format!("its {what} are out of order")).into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::{decode_state, encode_state};
    use crate::spec::{Resources, VmName, VmSpec};
    use crate::time::WallMs;

    fn encoded() -> Vec<u8> {
        let mut state = State::new(ClusterId(1), Settings::default(), Revision(9));
        state.level = Level::NEWEST;
        let resources = Resources { vcpus: 1, memory_mib: 1 };
        let vm = |number: u64| {
            let spec = VmSpec { payload: "x".repeat(100), ..VmSpec::new("any", resources) };
            let name = VmName::new(format!("vm{number}")).unwrap();
            Vm::new(crate::ids::VmId(number), name, spec.into(), WallMs(0))
        };
        encode_state(&State::restore(state, [], [NodeId(7)], (0..5).map(vm))).to_vec()
    }

    /// Decodes bytes that arrive in pieces.
    fn in_pieces(bytes: &[u8], len: usize) -> Result<State, CodecError> {
        let mut decoder = StateDecoder::default();
        for end in (0..bytes.len()).step_by(len) {
            decoder.advance(&bytes[..end])?;
        }
        decoder.finish(bytes)
    }

    #[test]
    fn state_that_arrives_in_pieces_is_the_same() {
        let bytes = encoded();
        for len in [1, 7, 150, bytes.len(), bytes.len() + 1] {
            let state = in_pieces(&bytes, len).unwrap();
            assert_eq!(encode_state(&state), bytes);
            assert_eq!(state.hash(), decode_state(&bytes).unwrap().hash());
        }
    }

    /// Otherwise, the last piece of a large state would hold up the node.
    #[test]
    fn complete_fields_are_decoded_before_the_end() {
        let (bytes, mut decoder) = (encoded(), StateDecoder::default());
        decoder.advance(&bytes[..bytes.len() / 2]).unwrap();
        assert!(decoder.state.is_some_and(|state| (1..5).contains(&state.vms.len())));
    }

    /// A node must be able to read its own disk.
    #[test]
    fn pieces_are_refused_if_the_whole_is() {
        let good = encoded();
        let field = |tag: u8| vec![tag << 3, 1];
        for wrong in [vec![0xff], field(3), field(7), [field(9), field(9)].concat(), vec![8 << 3 | 2, 9]] {
            let bytes = [&good[..], &wrong].concat();
            let whole = decode_state(&bytes).is_ok();
            for len in [1, 2, 50, bytes.len()] {
                assert_eq!(in_pieces(&bytes, len).is_ok(), whole, "{wrong:?} in pieces of {len}");
            }
        }
    }
}
