//! The encoding of tuples, lists, sets and maps.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::codec::wire::*;

impl MessageFields for () {
    fn write_fields(&self, _: &mut Output) {}

    fn read_fields(_: &mut Input<'_>) -> Decoded<Self> {
        Ok(())
    }
}

/// A pair is a message with the fields 1 and 2.
impl<A: Field, B: Field> MessageFields for (A, B) {
    fn write_fields(&self, out: &mut Output) {
        self.0.write(1, out);
        self.1.write(2, out);
    }

    fn read_fields(input: &mut Input<'_>) -> Decoded<Self> {
        let what = input.what;
        Ok((A::read(input.at(1, what))?, B::read(input.at(2, what))?))
    }
}

impl<A: Field, B: Field, C: Field> MessageFields for (A, B, C) {
    fn write_fields(&self, out: &mut Output) {
        let (first, second, third) = self;
        write_fields!(out; 1 first, 2 second, 3 third);
    }

    fn read_fields(input: &mut Input<'_>) -> Decoded<Self> {
        read_fields!(input, "a triple"; 1 first, 2 second, 3 third);
        Ok((first, second, third))
    }
}

macro_rules! lists {
    ($($list:ident $(: $bound:ident)?),+) => {$(
        impl<T: Value $(+ $bound)?> Field for $list<T> {
            fn write(&self, tag: u32, out: &mut Output) {
                list::write(self, tag, out);
            }

            fn read(input: &mut Input<'_>) -> Decoded<Self> {
                list::read(input)
            }
        }
    )+};
}
lists!(Vec, VecDeque, BTreeSet: Ord);

/// A map is a list of pairs.
impl<K: Field + Ord, V: Field> Field for BTreeMap<K, V> {
    fn write(&self, tag: u32, out: &mut Output) {
        for (key, value) in self {
            out.message(tag, |out| write_fields!(out; 1 key, 2 value));
        }
    }

    fn read(input: &mut Input<'_>) -> Decoded<Self> {
        list::read::<(K, V), _>(input)
    }
}

/// An optional collection. It is a message of its own, so that an empty one differs from a missing one.
pub(crate) mod present {
    use super::*;

    pub(crate) fn write(items: &Option<impl Field>, tag: u32, out: &mut Output) {
        if let Some(items) = items {
            out.message(tag, |out| write_fields!(out; 1 items));
        }
    }

    pub(crate) fn read<T: Field>(input: &mut Input<'_>) -> Decoded<Option<T>> {
        let what = input.what;
        input.is_present()?.then(|| input.message(|input| T::read(input.at(1, what)))).transpose()
    }
}

/// Bytes in a vector.
pub(crate) mod byte_vector {
    use super::*;

    pub(crate) fn write(bytes: &[u8], tag: u32, out: &mut Output) {
        out.message(tag, |out| out.bytes(bytes));
    }

    pub(crate) fn read(input: &mut Input<'_>) -> Decoded<Vec<u8>> {
        bytes::Bytes::read(input).map(Vec::from)
    }
}
