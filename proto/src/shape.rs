//! The shapes of requests. They tell how much memory a request needs, before it is decoded.
//!
//! The length of a request is not enough for that. An empty item of a list has 2 bytes on the wire.

use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};

/// The estimated memory of a string, an item of a list or an entry of a map, without its content.
const FIELD_LEN: usize = 64;

/// The shape of the requests of a method.
#[derive(Clone, Copy, Debug)]
pub struct Shape {
    /// Whether a call can have many messages.
    pub is_stream: bool,
    nested: Nested,
}

/// The fields of a message that are messages themselves, by their numbers.
#[derive(Clone, Copy, Debug)]
struct Nested(&'static [(u32, Nested)]);

impl Shape {
    /// The shape for a path such as `/blixard.v1.VmService/Create`. A method of another package counts as a
    /// stream of flat messages.
    #[must_use]
    pub fn at(path: &str) -> Self {
        include!(concat!(env!("OUT_DIR"), "/shapes.rs"))
    }

    /// An estimate of the memory of the decoded `message`. `None` if it is not a Protobuf message.
    #[must_use]
    pub fn memory_of(self, message: &[u8]) -> Option<usize> {
        Some(message.len() + FIELD_LEN * self.nested.fields_with_length(message)?)
    }
}

impl Nested {
    /// Counts the fields that need memory of their own, at any depth.
    fn fields_with_length(self, mut message: &[u8]) -> Option<usize> {
        let mut count = 0;
        while !message.is_empty() {
            let (number, wire_type) = decode_key(&mut message).ok()?;
            if wire_type != WireType::LengthDelimited {
                skip_field(wire_type, number, &mut message, DecodeContext::default()).ok()?;
                continue;
            }
            let len = usize::try_from(decode_varint(&mut message).ok()?).ok()?;
            let content = message.split_off(..len)?;
            let nested = self.0.iter().find(|(field, _)| *field == number);
            count += 1 + nested.map_or(Some(0), |(_, nested)| nested.fields_with_length(content))?;
        }
        Some(count)
    }
}

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use super::*;
    use crate::v1::{CreateVmRequest, ExecRequest, Port, VmSpec};

    const CREATE: &str = "/blixard.v1.VmService/Create";

    #[test]
    fn items_count_at_any_depth() {
        let labels = [("a".to_owned(), "b".to_owned())].into();
        let spec = VmSpec { ports: vec![Port::default(); 1_000], labels, ..VmSpec::default() };
        let message = CreateVmRequest { spec: Some(spec), ..CreateVmRequest::default() }.encode_to_vec();
        // The spec, its ports, and a label with its key and value.
        assert_eq!(Shape::at(CREATE).memory_of(&message), Some(message.len() + 1_004 * FIELD_LEN));
    }

    #[test]
    fn data_that_looks_like_a_list_counts_once() {
        let message =
            ExecRequest { input: [0x0a, 0].repeat(1_000), ..ExecRequest::default() }.encode_to_vec();
        let memory = Shape::at("/blixard.v1.GuestService/Exec").memory_of(&message);
        assert_eq!(memory, Some(message.len() + FIELD_LEN));
    }

    #[test]
    fn unknown_group_does_not_hide_later_items() {
        let message = [0x7b, 0x7c, 0x1a, 2, 0x42, 0];
        assert_eq!(CreateVmRequest::decode(&message[..]).unwrap().spec.unwrap().ports.len(), 1);
        assert_eq!(Shape::at(CREATE).memory_of(&message), Some(message.len() + 2 * FIELD_LEN));
    }

    #[test]
    fn field_beyond_the_end_of_its_message_is_invalid() {
        assert_eq!(Shape::at(CREATE).memory_of(&[0x1a, 2, 0x42, 2, 0x08, 1]), None);
    }

    #[test]
    fn only_some_methods_receive_streams() {
        let streams = [CREATE, "/blixard.v1.GuestService/Logs", "/blixard.v1.GuestService/Ssh", "/other.A/B"];
        assert_eq!(streams.map(|path| Shape::at(path).is_stream), [false, false, true, true]);
    }
}
