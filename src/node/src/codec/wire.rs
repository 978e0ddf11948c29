//! Protobuf's encoding of the node's own types.
//!
//! [`message!`] gives the fields of a struct their numbers, and [`one_of!`] the variants of an
//! enum. Both write the encoder and the decoder. A field has the encoding of its type, or that of
//! the module named after `as`.
//!
//! As everywhere in protobuf, the default value of a number or text is left out, and unknown fields
//! are skipped. Unlike elsewhere, fields must come in the order of their numbers. All versions
//! write them so.

use std::cell::Cell;
use std::sync::Arc;

use bytes::Bytes;

pub(crate) use crate::codec::CodecError;
pub(crate) use crate::codec::collections::{byte_vector, present};
use crate::level::Level;

/// The result of decoding a part. The error is boxed, because results are passed on for every
/// field.
pub(crate) type Decoded<T> = Result<T, Box<CodecError>>;

/// Encodes a message, after a prefix.
pub(crate) fn encode_after(prefix: &[u8], message: &impl MessageFields) -> Vec<u8> {
    let len = prefix.len() + len(|out| message.write_fields(out));
    let mut out = Output { written: Some(Vec::with_capacity(len)), ..Output::default() };
    out.bytes(prefix);
    message.write_fields(&mut out);
    out.written.unwrap_or_default()
}

/// Appends what `content` writes to `bytes`.
pub(crate) fn append(bytes: &mut Vec<u8>, content: impl FnOnce(&mut Output)) {
    let mut out = Output { written: Some(std::mem::take(bytes)), ..Output::default() };
    content(&mut out);
    *bytes = out.written.unwrap_or_default();
}

/// Like [`append`], with zeros instead of the values of secrets.
pub(crate) fn append_blanked(bytes: &mut Vec<u8>, content: impl FnOnce(&mut Output)) {
    append(bytes, |out| {
        out.blanks_secrets = true;
        content(out);
    });
}

/// Encodes a message.
pub(crate) fn encode(message: &impl MessageFields) -> Vec<u8> {
    encode_after(&[], message)
}

/// How much longer the items of a message's lists may be in memory than the longest message is.
/// Empty items need two bytes in a message, and a hundred in memory.
const MEMORY_PER_BYTE: usize = 4;

/// The memory for the lists in a frame or a checkpoint, in bytes.
const RECORDED_MEMORY_MAX: usize = 256 << 20;

/// Decodes at most `max` bytes.
pub(crate) fn decode<T: MessageFields>(
    what: &'static str,
    bytes: &[u8],
    max: usize,
) -> Result<T, CodecError> {
    if bytes.len() > max {
        return Err(CodecError::TooLong { what, len: bytes.len(), max });
    }
    let source = Source { buffer: None, memory_left: Cell::new(max.saturating_mul(MEMORY_PER_BYTE)) };
    read_message(what, bytes, &source, T::read_fields).map_err(|error| *error)
}

/// Properties that all parts of a message share while it is decoded.
pub(crate) struct Source<'a> {
    /// The memory that contains the message, if decoded bytes may share it.
    pub(crate) buffer: Option<&'a Bytes>,
    /// The memory that items of lists may still need, in bytes.
    pub(crate) memory_left: Cell<usize>,
}

impl<'a> Source<'a> {
    /// A message that this node has written itself, or the leader.
    pub(crate) fn trusted(buffer: Option<&'a Bytes>) -> Self {
        Self { buffer, memory_left: Cell::new(usize::MAX) }
    }

    /// A part of a flight record. Its file may come from anybody.
    pub(crate) fn recorded(buffer: Option<&'a Bytes>) -> Self {
        Self { buffer, memory_left: Cell::new(RECORDED_MEMORY_MAX) }
    }
}

/// The encoded bytes. The length of a message precedes it, so the bytes are counted before they are
/// written.
#[derive(Default)]
pub(crate) struct Output {
    len: usize,
    /// Absent while the bytes are only counted.
    written: Option<Vec<u8>>,
    pub(super) blanks_secrets: bool,
}

/// The length of what `content` writes, in bytes.
pub(crate) fn len(content: impl Fn(&mut Output)) -> usize {
    let mut out = Output::default();
    content(&mut out);
    out.len
}

impl Output {
    /// The number of bytes that were written.
    pub(crate) fn written_len(&self) -> usize {
        self.written.as_ref().map_or(0, Vec::len)
    }

    #[inline]
    pub(super) fn bytes(&mut self, bytes: &[u8]) {
        match &mut self.written {
            Some(written) => written.extend_from_slice(bytes),
            None => self.len += bytes.len(),
        }
    }

    #[inline]
    pub(crate) fn varint(&mut self, mut number: u64) {
        let Some(written) = &mut self.written else {
            self.len += (70 - (number | 1).leading_zeros() as usize) / 7;
            return;
        };
        while number >= 0x80 {
            written.push(number as u8 | 0x80);
            number >>= 7;
        }
        written.push(number as u8);
    }

    /// Writes the key of a field: its number and the wire type of its value.
    fn key(&mut self, tag: u32, wire_type: u32) {
        self.varint(u64::from(tag << 3 | wire_type));
    }

    pub(super) fn delimited(&mut self, content: impl Fn(&mut Self)) {
        // Most lengths take one byte. Counting first would visit a nested message once for each level.
        self.bytes(&[0]);
        let start = self.position();
        content(self);
        let len = self.position() - start;
        match &mut self.written {
            Some(written) if len < 0x80 => written[start - 1] = len as u8,
            None if len < 0x80 => {}
            _ => self.insert_long_len(start, len),
        }
    }

    fn position(&self) -> usize {
        self.written.as_ref().map_or(self.len, Vec::len)
    }

    /// Puts the length in front of the content that begins at `start`, where only one byte is free.
    fn insert_long_len(&mut self, start: usize, len: usize) {
        self.varint(len as u64 >> 7);
        if let Some(written) = &mut self.written {
            let added = written.len() - start - len;
            written[start - 1] = len as u8 | 0x80;
            written[start..].rotate_right(added);
        }
    }

    /// Writes bytes after their length.
    #[inline]
    pub(super) fn with_len(&mut self, bytes: &[u8]) {
        self.varint(bytes.len() as u64);
        self.bytes(bytes);
    }

    /// Writes field `tag`, even if its value is the default.
    pub(crate) fn value<T: Value>(&mut self, tag: u32, value: &T) {
        self.key(tag, if T::IS_NUMBER { VARINT } else { DELIMITED });
        value.put(self);
    }

    /// Writes a message as field `tag`.
    pub(crate) fn message(&mut self, tag: u32, fields: impl Fn(&mut Self)) {
        self.key(tag, DELIMITED);
        self.delimited(fields);
    }
}

// The wire types of protobuf.
pub(super) const VARINT: u32 = 0;
pub(super) const FIXED64: u32 = 1;
pub(super) const DELIMITED: u32 = 2;
pub(super) const FIXED32: u32 = 5;

/// The rest of a message that is being decoded.
pub(crate) struct Input<'a> {
    /// The field that is read now, as errors call it, and its number.
    pub(crate) what: &'static str,
    wanted: u32,
    /// The bytes after the next field's key.
    rest: &'a [u8],
    source: &'a Source<'a>,
    /// The next field's number, or `u32::MAX` at the end of the message; and the wire type of its
    /// value.
    tag: u32,
    wire_type: u32,
    /// Fields up to this number were read, and must not follow.
    pub(crate) done: u32,
    /// The rest is a packed list: values without keys.
    packed: bool,
}

/// Decodes a message with `read`, which takes the fields that are known here.
#[inline(always)]
pub(crate) fn read_message<'a, T>(
    what: &'static str,
    rest: &'a [u8],
    source: &'a Source<'a>,
    read: impl FnOnce(&mut Input<'a>) -> Decoded<T>,
) -> Decoded<T> {
    let mut input =
        Input { what, wanted: 0, rest, source, tag: 0, wire_type: VARINT, done: 0, packed: false };
    input.next_key()?;
    let message = read(&mut input)?;
    // Skips the fields that are not known here.
    input.at(u32::MAX - 1, what).is_present()?;
    Ok(message)
}

impl<'a> Input<'a> {
    /// Goes on to field `tag`, which errors call `what`.
    pub(crate) fn at(&mut self, tag: u32, what: &'static str) -> &mut Self {
        (self.wanted, self.what) = (tag, what);
        self
    }

    /// Whether the field is there. Fields before it are skipped.
    pub(crate) fn is_present(&mut self) -> Decoded<bool> {
        while self.tag < self.wanted {
            self.skip()?;
        }
        let is_present = self.tag == self.wanted;
        if is_present {
            self.done = self.tag;
        }
        Ok(is_present)
    }

    /// The number of the next field, if it is at most `last`.
    pub(crate) fn next_until(&self, last: u32) -> Option<u32> {
        (self.tag <= last).then_some(self.tag)
    }

    /// Skips the next field.
    pub(crate) fn skip(&mut self) -> Decoded<()> {
        if self.tag <= self.done {
            return Err(self.disorder(self.tag));
        }
        match self.wire_type {
            VARINT => self.varint().map(drop),
            DELIMITED => self.delimited().map(drop),
            FIXED32 | FIXED64 => self.fixed(self.wire_type).map(drop),
            _ => Err(CodecError::damaged(self.what)),
        }
    }

    pub(crate) fn varint(&mut self) -> Decoded<u64> {
        let number = if self.wire_type == VARINT { varint(&mut self.rest) } else { None };
        self.value(number)
    }

    pub(super) fn delimited(&mut self) -> Decoded<&'a [u8]> {
        let len = if self.wire_type == DELIMITED { varint(&mut self.rest) } else { None };
        let bytes = len.and_then(|len| self.rest.split_off(..usize::try_from(len).ok()?));
        self.value(bytes)
    }

    pub(super) fn text(&mut self) -> Decoded<&'a str> {
        let text = str::from_utf8(self.delimited()?);
        text.map_err(|error| CodecError::malformed(self.what, error.to_string()).into())
    }

    fn fixed(&mut self, wire_type: u32) -> Decoded<u64> {
        let len = if wire_type == FIXED32 { 4 } else { 8 };
        let mut number = [0; 8];
        let bytes = if self.wire_type == wire_type { self.rest.split_off(..len) } else { None };
        number[..len].copy_from_slice(self.value(bytes)?);
        Ok(u64::from_le_bytes(number))
    }

    /// Decodes a field that is a message, as [`read_message`] does.
    #[inline(always)]
    pub(crate) fn message<T>(&mut self, read: impl FnOnce(&mut Input<'a>) -> Decoded<T>) -> Decoded<T> {
        let bytes = self.delimited()?;
        read_message(self.what, bytes, self.source, read)
    }

    /// Goes on to the next field after a value, which is absent if the bytes were wrong.
    #[inline(always)]
    fn value<T>(&mut self, value: Option<T>) -> Decoded<T> {
        let value = value.ok_or_else(|| CodecError::damaged(self.what))?;
        self.next_key()?;
        Ok(value)
    }

    #[inline]
    fn next_key(&mut self) -> Decoded<()> {
        if self.rest.is_empty() {
            self.tag = u32::MAX;
        } else if !self.packed {
            let key = varint(&mut self.rest).and_then(|key| u32::try_from(key).ok());
            let key = key.filter(|key| *key >= 8).ok_or_else(|| CodecError::damaged(self.what))?;
            if key >> 3 < self.tag {
                return Err(self.disorder(key >> 3));
            }
            (self.tag, self.wire_type) = (key >> 3, key & 7);
        }
        Ok(())
    }

    /// Refuses a list whose items need too much memory.
    #[inline]
    fn count_item<T>(&self) -> Decoded<()> {
        let left = self.source.memory_left.get().checked_sub(size_of::<T>());
        self.source
            .memory_left
            .set(left.ok_or_else(|| CodecError::malformed(self.what, "there are too many small items"))?);
        Ok(())
    }

    #[cold]
    fn disorder(&self, tag: u32) -> Box<CodecError> {
        CodecError::malformed(self.what, format!("field {tag} is repeated or out of order")).into()
    }
}

/// Most numbers have a single byte.
#[inline(always)]
pub(super) fn varint(bytes: &mut &[u8]) -> Option<u64> {
    match bytes.split_off_first()? {
        byte @ ..0x80 => Some(u64::from(*byte)),
        byte => long_varint(*byte, bytes),
    }
}

fn long_varint(first: u8, bytes: &mut &[u8]) -> Option<u64> {
    let mut number = u64::from(first & 0x7f);
    for shift in (7..64).step_by(7) {
        let byte = *bytes.split_off_first()?;
        number |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return (shift < 63 || byte < 2).then_some(number);
        }
    }
    None
}

/// A struct or enum that is written as fields.
pub(crate) trait MessageFields: Sized {
    fn write_fields(&self, out: &mut Output);

    fn read_fields(input: &mut Input<'_>) -> Decoded<Self>;
}

macro_rules! pointers {
    ($($pointer:ident),+) => {$(
        impl<T: MessageFields> MessageFields for $pointer<T> {
            fn write_fields(&self, out: &mut Output) {
                T::write_fields(self, out);
            }

            fn read_fields(input: &mut Input<'_>) -> Decoded<Self> {
                T::read_fields(input).map(Self::new)
            }
        }
    )+};
}
pointers!(Arc, Box);

/// A number, text, bytes or a message.
pub(crate) trait Value: Sized {
    const IS_NUMBER: bool = false;

    /// Writes the value, without the key of its field.
    fn put(&self, out: &mut Output);

    /// Reads the value of a field that is there.
    fn get(input: &mut Input<'_>) -> Decoded<Self>;

    /// The value of an absent field. Numbers and texts have a default, messages must be there.
    fn absent(what: &'static str) -> Decoded<Self> {
        Err(CodecError::Missing { what }.into())
    }

    /// Whether the field is left out.
    fn is_default(&self) -> bool {
        false
    }
}

impl<T: MessageFields> Value for T {
    fn put(&self, out: &mut Output) {
        out.delimited(|out| self.write_fields(out));
    }

    #[inline(always)]
    fn get(input: &mut Input<'_>) -> Decoded<Self> {
        input.message(T::read_fields)
    }
}

impl Value for Bytes {
    fn put(&self, out: &mut Output) {
        out.with_len(self);
    }

    fn get(input: &mut Input<'_>) -> Decoded<Self> {
        let bytes = input.delimited()?;
        Ok(input.source.buffer.map_or_else(|| Self::copy_from_slice(bytes), |buffer| buffer.slice_ref(bytes)))
    }

    fn absent(_: &'static str) -> Decoded<Self> {
        Ok(Self::new())
    }

    fn is_default(&self) -> bool {
        self.is_empty()
    }
}

impl Value for String {
    fn put(&self, out: &mut Output) {
        out.with_len(self.as_bytes());
    }

    fn get(input: &mut Input<'_>) -> Decoded<Self> {
        input.text().map(Self::from)
    }

    fn absent(_: &'static str) -> Decoded<Self> {
        Ok(Self::new())
    }

    fn is_default(&self) -> bool {
        self.is_empty()
    }
}

/// A value that is written as a number.
pub(crate) trait Number: Copy {
    fn to_u64(self) -> u64;

    /// Reads the field `what`. The number of an absent field is 0.
    fn from_u64(number: u64, what: &'static str) -> Decoded<Self>;
}

// Too large numbers are truncated, as protobuf prescribes.
number!(u64: |value| value, |number, _| Ok(number));
number!(usize: |value| value as u64, |number, _| Ok(number as Self));
number!(i64: |value| value as u64, |number, _| Ok(number as Self));
number!(u32: |value| value.into(), |number, _| Ok(number as Self));
number!(bool: |value| value.into(), |number, _| Ok(number != 0));
number!(u16: |value| value.into(), |number, what| {
    Self::try_from(number as u32).map_err(|_| CodecError::malformed(what, "it is above 65535").into())
});

/// A field of a message.
pub(crate) trait Field: Sized {
    fn write(&self, tag: u32, out: &mut Output);

    fn read(input: &mut Input<'_>) -> Decoded<Self>;
}

impl<T: Value> Field for T {
    fn write(&self, tag: u32, out: &mut Output) {
        if !self.is_default() {
            out.value(tag, self);
        }
    }

    fn read(input: &mut Input<'_>) -> Decoded<Self> {
        if input.is_present()? { T::get(input) } else { T::absent(input.what) }
    }
}

impl<T: Value> Field for Option<T> {
    fn write(&self, tag: u32, out: &mut Output) {
        if let Some(value) = self {
            out.value(tag, value);
        }
    }

    fn read(input: &mut Input<'_>) -> Decoded<Self> {
        input.is_present()?.then(|| T::get(input)).transpose()
    }
}

/// Any collection of values. Messages are repeated fields, and numbers are packed into one.
pub(crate) mod list {
    use super::*;

    pub(crate) fn write<'a, T: Value + 'a>(
        items: impl IntoIterator<Item = &'a T, IntoIter: Clone>,
        tag: u32,
        out: &mut Output,
    ) {
        let items = items.into_iter();
        if !T::IS_NUMBER {
            items.for_each(|item| out.value(tag, item));
        } else if items.clone().next().is_some() {
            out.message(tag, |out| items.clone().for_each(|item| item.put(out)));
        }
    }

    pub(crate) fn read<T: Value, C: FromIterator<T>>(input: &mut Input<'_>) -> Decoded<C> {
        let mut items = Vec::new();
        while input.is_present()? {
            input.count_item::<T>()?;
            if T::IS_NUMBER && input.wire_type == DELIMITED {
                let rest = input.delimited()?;
                let (tag, wire_type) = (if rest.is_empty() { u32::MAX } else { input.wanted }, VARINT);
                let mut packed = Input { rest, tag, wire_type, packed: true, ..*input };
                while packed.is_present()? {
                    packed.count_item::<T>()?;
                    items.push(T::get(&mut packed)?);
                }
            } else {
                items.push(T::get(input)?);
            }
        }
        Ok(items.into_iter().collect())
    }
}

/// A number of 4 or 8 bytes. Random numbers are longer as varints.
pub(crate) mod fixed {
    use super::*;

    pub(crate) fn write<T: Number>(value: &T, tag: u32, out: &mut Output) {
        let bytes = value.to_u64().to_le_bytes();
        let (wire_type, len) = if size_of::<T>() == 4 { (FIXED32, 4) } else { (FIXED64, 8) };
        if bytes != [0; 8] {
            out.key(tag, wire_type);
            out.bytes(&bytes[..len]);
        }
    }

    pub(crate) fn read<T: Number>(input: &mut Input<'_>) -> Decoded<T> {
        let wire_type = if size_of::<T>() == 4 { FIXED32 } else { FIXED64 };
        let number = if input.is_present()? { input.fixed(wire_type)? } else { 0 };
        T::from_u64(number, input.what)
    }
}

/// An optional number that is never 0. As a field, 0 means the same as no field.
pub(crate) mod nonzero {
    use super::*;

    pub(crate) fn write(value: &Option<impl Number>, tag: u32, out: &mut Output) {
        value.to_u64().write(tag, out);
    }

    pub(crate) fn read<T: Number>(input: &mut Input<'_>) -> Decoded<Option<T>> {
        Option::from_u64(u64::read(input)?, input.what)
    }
}

impl<T: Number> Number for Option<T> {
    fn to_u64(self) -> u64 {
        self.map_or(0, T::to_u64)
    }

    fn from_u64(number: u64, what: &'static str) -> Decoded<Self> {
        // A type of 32 bits drops the higher ones, and may become 0.
        let value = (number != 0).then(|| T::from_u64(number, what)).transpose()?;
        Ok(value.filter(|value| value.to_u64() != 0))
    }
}

/// A feature level. The first one is left out, as by versions that know no levels.
pub(crate) mod level {
    use super::*;

    pub(crate) fn write(level: &Level, tag: u32, out: &mut Output) {
        level.number().write(tag, out);
    }

    pub(crate) fn read(input: &mut Input<'_>) -> Decoded<Level> {
        u32::read(input).map(Level::from_number)
    }
}
