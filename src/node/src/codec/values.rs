//! The encoding of the node's names, keys and numbers.

use std::net::Ipv4Addr;

use bytes::Bytes;

use crate::access::PersonName;
use crate::codec::wire::*;
use crate::ids::{ClientId, ClusterId, Epoch, Generation, Incarnation, NodeId, OpId, Revision, Ticket, VmId};
use crate::key::Key;
use crate::level::Level;
use crate::secrets::{Sealed, Secret};
use crate::spec::VmName;
use crate::time::{Duration, Time, WallMs};

macro_rules! newtypes {
    ($($type:ident),+) => { $(number!($type: |Self(value)| value, |number, _| Ok(Self(number)));)+ };
}
newtypes!(ClientId, ClusterId, Epoch, Generation, Incarnation, NodeId, OpId, Revision, Ticket, VmId);
newtypes!(Duration, Time, WallMs);

number!(Ipv4Addr: |address| address.to_bits().into(), |number, _| Ok(Self::from_bits(number as u32)));
number!(Level: |Self(level)| level.into(), |number, _| Ok(Self(number as u32)));

impl Value for Secret {
    fn put(&self, out: &mut Output) {
        if out.blanks_secrets { out.with_len(&vec![0; self.0.len()]) } else { self.0.put(out) }
    }

    fn get(input: &mut Input<'_>) -> Decoded<Self> {
        Bytes::get(input).map(Self)
    }

    fn absent(_: &'static str) -> Decoded<Self> {
        Ok(Self::default())
    }

    fn is_default(&self) -> bool {
        self.0.is_empty()
    }
}

impl Value for Sealed {
    fn put(&self, out: &mut Output) {
        out.with_len(&self.0);
    }

    fn get(input: &mut Input<'_>) -> Decoded<Self> {
        input.delimited().map(|bytes| Self(bytes.into()))
    }

    fn absent(_: &'static str) -> Decoded<Self> {
        Ok(Self::default())
    }

    fn is_default(&self) -> bool {
        self.0.is_empty()
    }
}

impl Value for Key {
    fn put(&self, out: &mut Output) {
        out.with_len(&self.0);
    }

    fn get(input: &mut Input<'_>) -> Decoded<Self> {
        let key = input.delimited()?.try_into().map(Self);
        key.map_err(|_| CodecError::malformed(input.what, "a key has 32 bytes").into())
    }
}

impl Value for PersonName {
    fn put(&self, out: &mut Output) {
        out.with_len(self.as_str().as_bytes());
    }

    fn get(input: &mut Input<'_>) -> Decoded<Self> {
        let name = Self::new(String::get(input)?);
        name.map_err(|error| CodecError::malformed(input.what, error.to_string()).into())
    }
}

impl Value for VmName {
    fn put(&self, out: &mut Output) {
        out.with_len(self.as_str().as_bytes());
    }

    fn get(input: &mut Input<'_>) -> Decoded<Self> {
        let name = Self::new(input.text()?);
        name.map_err(|error| CodecError::malformed(input.what, error.to_string()).into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn optional_level_that_is_truncated_to_0_is_absent() {
        let read = |number| Option::<Level>::from_u64(number, "level").ok().flatten();
        assert_eq!([0, 2, 1 << 32].map(read), [None, Some(Level(2)), None]);
    }
}
