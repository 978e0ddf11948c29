//! Random damage of an encoded message. The result is still protobuf, but any field can have any
//! value.
//!
//! It works on the encoding, so it also covers fields that are added later.

use std::ops::Range;

use blixard_node::codec::COMMAND_LEN_MAX;
use blixard_node::rng::Rng;
use blixard_node::stored::NUMBER_MAX;

/// The highest field number that is added to a message.
const TAG_MAX: u64 = 16;

// The wire types of protobuf.
const VARINT: u64 = 0;
const FIXED64: u64 = 1;
const DELIMITED: u64 = 2;
const FIXED32: u64 = 5;

/// A field in an encoded message.
#[derive(Clone, Debug)]
struct Field {
    /// The field with its key.
    whole: Range<usize>,
    /// The field's number and wire type.
    key: u64,
    /// The number, if the value is one.
    number: u64,
    /// The bytes of the value.
    value: Range<usize>,
}

/// Damages one field of a message, or adds one.
pub(crate) fn damaged(message: &[u8], rng: &mut Rng) -> Vec<u8> {
    let fields = fields(message).unwrap_or_default();
    let adds = rng.ratio(1, 8);
    let Some(field) = rng.pick(&fields).filter(|_| !adds) else {
        return with_another_field(message, &fields, rng);
    };
    let (before, after) = (&message[..field.whole.start], &message[field.whole.end..]);
    let old = &message[field.whole.clone()];
    let new = match rng.below(10) {
        0 => Vec::new(),
        1 => [old, old].concat(),
        _ => damaged_field(message, field, rng),
    };
    [before, &new, after].concat()
}

fn damaged_field(message: &[u8], field: &Field, rng: &mut Rng) -> Vec<u8> {
    let mut new = Vec::new();
    put_varint(field.key, &mut new);
    let value = &message[field.value.clone()];
    match field.key & 7 {
        VARINT => put_varint(damaged_number(field.number, rng), &mut new),
        DELIMITED => {
            let is_message = fields(value).is_some_and(|fields| !fields.is_empty());
            let value =
                if is_message && rng.ratio(7, 8) { damaged(value, rng) } else { damaged_bytes(value, rng) };
            put_varint(value.len() as u64, &mut new);
            new.extend(value);
        }
        _ => new.extend(&rng.u64().to_le_bytes()[..value.len()]),
    }
    new
}

/// Adds a field that the message does not have. The fields stay in the order of their numbers.
fn with_another_field(message: &[u8], fields: &[Field], rng: &mut Rng) -> Vec<u8> {
    let tag = rng.between(1, TAG_MAX);
    let place =
        fields.iter().find(|field| field.key >> 3 > tag).map_or(message.len(), |next| next.whole.start);
    let mut new = Vec::new();
    if rng.ratio(3, 4) {
        put_varint(tag << 3 | VARINT, &mut new);
        put_varint(damaged_number(0, rng), &mut new);
    } else {
        let value = damaged_bytes(&[], rng);
        put_varint(tag << 3 | DELIMITED, &mut new);
        put_varint(value.len() as u64, &mut new);
        new.extend(value);
    }
    [&message[..place], &new, &message[place..]].concat()
}

fn damaged_number(number: u64, rng: &mut Rng) -> u64 {
    match rng.below(8) {
        0 => 0,
        1 => number.wrapping_add(1),
        2 => number.wrapping_sub(1),
        3 => u64::MAX - rng.below(2),
        4 => NUMBER_MAX + rng.below(2),
        5 => number ^ 1 << rng.below(64),
        _ => rng.u64() >> rng.below(64),
    }
}

fn damaged_bytes(bytes: &[u8], rng: &mut Rng) -> Vec<u8> {
    match rng.below(10_000) {
        0 => vec![b'x'; COMMAND_LEN_MAX + 1],
        1..=2_000 => Vec::new(),
        2_001..=4_000 => bytes[..rng.below(bytes.len() as u64 + 1) as usize].to_vec(),
        4_001..=6_000 => vec![b'x'; rng.between(1, 2_000) as usize],
        6_001..=7_000 => "é ".repeat(rng.between(1, 200) as usize).into_bytes(),
        _ => {
            let mut bytes = if bytes.is_empty() { vec![0] } else { bytes.to_vec() };
            let place = rng.below(bytes.len() as u64) as usize;
            bytes[place] ^= 1 << rng.below(8);
            bytes
        }
    }
}

/// The fields of a message, or none if the bytes are no message.
fn fields(message: &[u8]) -> Option<Vec<Field>> {
    let (mut fields, mut at) = (Vec::new(), 0);
    while at < message.len() {
        let start = at;
        let key = varint(message, &mut at)?;
        let mut value = at;
        let mut number = 0;
        match key & 7 {
            VARINT => number = varint(message, &mut at)?,
            FIXED64 => at += 8,
            FIXED32 => at += 4,
            DELIMITED => {
                let len = usize::try_from(varint(message, &mut at)?).ok()?;
                value = at;
                at = at.checked_add(len)?;
            }
            _ => return None,
        }
        if at > message.len() || key >> 3 == 0 {
            return None;
        }
        fields.push(Field { whole: start..at, key, number, value: value..at });
    }
    Some(fields)
}

fn varint(bytes: &[u8], at: &mut usize) -> Option<u64> {
    let mut number = 0;
    for shift in (0..64).step_by(7) {
        let byte = *bytes.get(*at)?;
        *at += 1;
        number |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(number);
        }
    }
    None
}

fn put_varint(mut number: u64, out: &mut Vec<u8>) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}
