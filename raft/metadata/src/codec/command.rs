//! Commands.
//!
//! A command whose struct has the name and the field names of its message needs nothing here: `build.rs` writes its
//! `messages!` line from `command.proto`. The others are listed there and declared below.

use super::{DecodeError, Proto, from_proto, known_variant};
use crate::command::*;
use crate::pb::command::Kind;
use crate::pb::{self, create_mode};

/// Bytes of the encoded command.
pub fn encoded_len(command: &Command) -> usize {
    prost::Message::encoded_len(&command.to_proto())
}

macro_rules! command_kinds {
    ($($name:ident)*) => {
        impl Proto<pb::Command> for Command {
            fn to_proto(&self) -> pb::Command {
                let kind = match self {
                    $(Self::$name(command) => Kind::$name(command.to_proto()),)*
                    // A message of its own would become part of every release. No real cell id is this short.
                    #[cfg(any(test, feature = "probe"))]
                    Self::Probe(probe) => Kind::InitCell(pb::InitCell { cell_id: vec![probe.later.into()] }),
                };
                pb::Command { kind: Some(kind) }
            }

            fn from_proto(m: pb::Command) -> Result<Self, DecodeError> {
                match known_variant(m.kind, "command")? {
                    #[cfg(any(test, feature = "probe"))]
                    Kind::InitCell(m) if m.cell_id.len() == 1 => Ok(Probe { later: m.cell_id == [1] }.into()),
                    $(Kind::$name(m) => from_proto(m).map(Self::$name),)*
                }
            }
        }
    };
}

// Calls `command_kinds!` and `messages!`.
include!(concat!(env!("OUT_DIR"), "/commands.rs"));

messages! {
    CheckState = pb::CheckState {} flatten computed: StateChecksum { index, checksum };
    RecordUsage = pb::RecordUsage { node, incarnation as life, number, minute, second, counted, stored };
    RegisterZone = pb::RegisterZone { zone, gen_id as r#gen, replaces };
    RelocateZone = pb::RelocateZone { zone, gen_id as r#gen, location, replaces, others };
}

newtypes! {
    RaiseSecurity.0 = pb::Security;
    RegisterFrontend.0 = pb::RegisterFrontend;
    RegisterWorker.0 = pb::RegisterWorker;
    SetSecurity.0 = pb::Security;
}

// Parts of commands.

messages! {
    ImportedState = pb::ImportedState { settings, closed_at, stream_seq };
    Quota = pb::Quota { token, most };
    ReleasedChannel = pb::release_channels::Channel { channel, epoch, sealed_end };
    Takeover = pb::forget_producers::Takeover { channel, epoch };
}

tuples! {
    CreateMode = pb::CreateMode { kind };
    RegisterNode = pb::RegisterFrontend { node };
    RegisterNode = pb::RegisterWorker { node };
}

oneof! {
    CreateMode = create_mode::Kind {
        CreateOnly { request_key } = CreateOnly(create_mode::CreateOnly),
        Ensure {} = Ensure(create_mode::Ensure),
        Auto {} = Auto(create_mode::Auto),
    }
}

required! {
    CreateBasin = pb::CreateBasin, "creation";
    CreateMode = create_mode::Kind, "create mode";
    CreateMode = pb::CreateMode, "create mode";
    CreateStream = pb::CreateStream, "creation";
    RegisterNode = pb::RegisterNode, "node";
}
