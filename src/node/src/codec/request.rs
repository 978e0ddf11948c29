//! Client requests and writes.

use crate::access::Caller;
use crate::codec::wire::*;
use crate::ids::RequestId;
use crate::request::{Consistency, Destination, Read, Request, VmPage, Write};

one_of!(Caller { 1 User { 1 node, 2 uid, 3 role }, 2 Key(key) });
numbered!(Consistency { Linearizable = 1, Stale = 2 });

message!(RequestId { 1 client, 2 sequence, 3 born });
// Empty for the whole list. Versions that know no pages skip the fields and answer with the whole
// list.
message!(VmPage { 1 after, 2 bytes_max, 3 without_payloads });

one_of!(Request {
    1 Write { 1 id, 2 write },
    2 Read { 1 consistency; read },
    3 TransferLeader { 1 to },
    4 Backup { 1 from },
});
one_of!(Read {
    2 GetVm { name },
    3 ListVms(page),
    4 ClusterStatus {},
    5 VmEvents { name },
    6 People {},
    7 Changes { 1 max },
    8 Caller {},
    9 Volumes { 1 vm },
    10 Route(to),
    11 ChangedSecrets { 1 name, 2 secrets },
});
one_of!(Destination { 1 Name(name), 2 Address(address) });

/// The highest tag of a variant of [`Write`].
const LAST_WRITE_TAG: u32 = 17;

impl MessageFields for Write {
    fn write_fields(&self, out: &mut Output) {
        match self {
            Self::CreateVm { name, spec } => variant!(write out 1 { 1 name, 2 spec }),
            Self::StartVm { name, generation } => variant!(write out 2 { 1 name, 2 generation }),
            Self::StopVm { name, generation } => variant!(write out 3 { 1 name, 2 generation }),
            Self::DeleteVm { name, generation, keep_volumes } => {
                variant!(write out 4 { 1 name, 2 generation, 3 keep_volumes });
            }
            Self::CordonHost { node, cordoned, reason } => {
                // A version that knows no reasons must refuse the command, instead of applying half
                // of it.
                let tag = if reason.is_empty() { 5 } else { 8 };
                out.message(tag, |out| write_fields!(out; 1 node, 2 cordoned, 3 reason));
            }
            Self::RemoveHost { node } => out.value(6, node),
            Self::MarkHostLost { node } => variant!(write out 12 { 1 node }),
            // Unlike in the other variants, the name and the generation are a message of their own.
            Self::UpdateVm { name, generation, spec } => out.message(7, |out| {
                out.message(1, |out| write_fields!(out; 1 name, 2 generation));
                write_fields!(out; 2 spec);
            }),
            Self::Grant { name, role, login } => variant!(write out 9 { 1 name, 2 role, 3 login }),
            Self::ApplyVm { name, generation, spec } => {
                variant!(write out 16 { 1 name, 2 generation, 3 spec });
            }
            Self::PauseVm { name, generation, paused } => {
                variant!(write out 17 { 1 name, 2 generation, 3 paused });
            }
            Self::Revoke { name } => variant!(write out 10 { 1 name }),
            Self::LogIn { key } => variant!(write out 11 { 1 key }),
            Self::SetRecoveryKey { key } => variant!(write out 13 { 1 key }),
            Self::ChooseVolumes { name, node, generation } => {
                variant!(write out 14 { 1 name, 2 node, 3 generation });
            }
            Self::MoveVm { name, generation, to, restart, live } => {
                variant!(write out 15 { 1 name, 2 generation, 3 to, 4 restart, 5 live });
            }
        }
    }

    fn read_fields(input: &mut Input<'_>) -> Decoded<Self> {
        while let Some(tag) = input.next_until(LAST_WRITE_TAG) {
            let write = match tag {
                1 => variant!(read input 1 CreateVm { 1 name, 2 spec }),
                2 => variant!(read input 2 StartVm { 1 name, 2 generation }),
                3 => variant!(read input 3 StopVm { 1 name, 2 generation }),
                4 => variant!(read input 4 DeleteVm { 1 name, 2 generation, 3 keep_volumes }),
                5 | 8 => variant!(read input 5 CordonHost { 1 node, 2 cordoned, 3 reason }),
                6 => variant!(read input 6 RemoveHost { node }),
                7 => {
                    let ((name, generation), spec) = Value::get(input.at(7, "UpdateVm"))?;
                    Self::UpdateVm { name, generation, spec }
                }
                9 => variant!(read input 9 Grant { 1 name, 2 role, 3 login }),
                10 => variant!(read input 10 Revoke { 1 name }),
                11 => variant!(read input 11 LogIn { 1 key }),
                12 => variant!(read input 12 MarkHostLost { 1 node }),
                13 => variant!(read input 13 SetRecoveryKey { 1 key }),
                14 => variant!(read input 14 ChooseVolumes { 1 name, 2 node, 3 generation }),
                15 => variant!(read input 15 MoveVm { 1 name, 2 generation, 3 to, 4 restart, 5 live }),
                16 => variant!(read input 16 ApplyVm { 1 name, 2 generation, 3 spec }),
                17 => variant!(read input 17 PauseVm { 1 name, 2 generation, 3 paused }),
                _ => {
                    input.skip()?;
                    continue;
                }
            };
            input.done = LAST_WRITE_TAG;
            return Ok(write);
        }
        Err(CodecError::Missing { what: "Write" }.into())
    }
}
