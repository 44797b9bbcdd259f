//! Refusals, as one member reports them to another.

use super::{DecodeError, Proto, from_proto};
use crate::pb::Refusal;
use crate::pb::refusal::Reason;
use crate::refused::Refused;

/// All refusals share one message. Each has the `Reason` of its name, and uses only the fields that it lists.
macro_rules! refusals {
    ($($variant:ident $(($value:ident))? $({ $($field:ident $(as $renamed:ident)?),* })?,)*) => {
        impl Proto<Refusal> for Refused {
            fn to_proto(&self) -> Refusal {
                match self {$(
                    Self::$variant $(($value))? $({ $($field),* })? => {
                        $($(let $field = $field.to_proto();)*)?
                        Refusal {
                            reason: Reason::$variant.into(),
                            $($value: $value.to_proto(),)?
                            $($($($renamed:)? $field,)*)?
                            ..Refusal::default()
                        }
                    }
                )*}
            }

            fn from_proto(m: Refusal) -> Result<Self, DecodeError> {
                match Reason::try_from(m.reason) {
                    $(Ok(Reason::$variant) => {
                        let Refusal { $($value,)? $($($($renamed:)? $field,)*)? .. } = m;
                        Ok(Self::$variant $((from_proto($value)?))? $({ $($field: from_proto($field)?),* })?)
                    })*
                    Ok(Reason::Unspecified) | Err(_) => Err(DecodeError::unknown("refusal", m.reason)),
                }
            }
        }
    };
}

refusals! {
    AccessTokenExists(text),
    AlreadySealed { channel, epoch, end, by, adopted },
    BasinDeletionPending(text),
    BasinExists(text),
    BasinNotEmpty(text),
    BasinNotFound(text),
    CellInitialized { cell_id as id },
    ChannelClass(channel),
    ChannelInactive(channel),
    ChannelOwned { channel, node, incarnation as id, epoch },
    ChannelUnknown(channel),
    EarlierEpochUnsealed { channel, oldest as epoch },
    EpochMoved { channel, epoch },
    FlushOutOfOrder { channel, last, checkpoint },
    IdTaken,
    Importing,
    IncarnationEnded { node, incarnation as id },
    Invalid(text),
    IssuerGone,
    LimitReached(text),
    MergeOutOfOrder { channel, last },
    MoveOutdated,
    NodeRegistered { node, incarnation as id },
    NodeUnknown(node),
    NotDeleting,
    NotEmpty,
    NotFlushed,
    ObjectLive(object),
    OfferVoid(streamlet),
    PackOutOfOrder { channel, last },
    Retained,
    SealOutOfOrder { channel, oldest as epoch },
    SegmentsLeft,
    StreamDeletionPending(text),
    StreamExists(text),
    StreamGone,
    StreamNotFound(text),
    StreamletNotOpen(streamlet),
    StreamletOpen { channel, streamlet, epoch },
    StreamsUncounted,
    TailMismatch { next as end },
    TermOver,
    ZoneRegistered { zone, registered as id },
}
