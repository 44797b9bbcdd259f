//! Answers to commands, as one member reports them to another.

use millrace_api::id::{ChannelId, Incarnation, NodeId, StreamId, StreamletId};
use millrace_api::name::BasinName;

use super::{DecodeError, Proto, Row, from_proto, known_variant, required};
use crate::command::*;
use crate::pb::response::streams_marked::Marked;
use crate::pb::{self, response};

oneof! {
    Response = response::Kind {
        Done {} = Done(response::Done),
        NodeRegistered(reply) = NodeRegistered,
        NodeExpired(reply) = NodeExpired,
        Assigned(reply) = Assigned,
        ChannelsReleased(reply) = ChannelsReleased,
        EpochSealed(reply) = EpochSealed,
        Basin(reply) = Basin,
        StreamsMarked(reply) = StreamsMarked,
        Stream(reply) = Stream,
        Activation(reply) = Activation,
        StateChecksum(reply) = StateChecksum,
        Flushed(reply) = Flushed,
        SegmentsDropped(reply) = SegmentsDropped,
        Merged(reply) = Merged,
        ChainPacked(reply) = ChainPacked,
        ChainUnpacked(reply) = ChainUnpacked,
        StreamMoved(reply) = StreamMoved,
        StreamOffered(reply) = StreamOffered,
        MoveCompleted(reply) = MoveCompleted,
        OfferWithdrawn(reply) = OfferWithdrawn,
        TokensRevoked(reply) = TokensRevoked,
        QueuesChanged(reply) = QueuesChanged,
    }
}

messages! {
    Activation = response::Activation {
        outcome, channel, streamlet, epoch, owner, start, fencing, trim, forgotten, config, cipher,
    };
    ChainPacked = response::ChainPacked { log_index, segments };
    ChannelsReleased = response::Channels { released as channels };
    EpochSealed = response::EpochSealed { end, by, adopted };
    Flushed = response::Flushed { log_index };
    Merged = response::Merged { log_index, replaced };
    NodeExpired = response::Channels { freed as channels };
    NodeRegistered = response::NodeRegistered { replaced, freed };
    OfferWithdrawn = response::OfferWithdrawn { open, log_index };
    SegmentsDropped = response::SegmentsDropped { dropped, done, packed };
    StateChecksum = response::StateChecksum { index, checksum };
    StreamsMarked = response::StreamsMarked { marked, done };
    TokensRevoked = response::TokensRevoked { ids, done };
}

newtypes! {
    ChainUnpacked.segments = u32;
    MoveCompleted.log_index = u64;
    StreamMoved.streamlet = u64;
}

tuples! {
    (NodeId, Incarnation) = pb::Owner { node, incarnation };
}

enums! {
    Outcome = pb::Outcome { Created, Updated, Noop }, "outcome";
}

impl Proto<pb::Response> for Response {
    fn to_proto(&self) -> pb::Response {
        pb::Response {
            kind: Some(self.to_proto()),
        }
    }

    fn from_proto(m: pb::Response) -> Result<Self, DecodeError> {
        from_proto(known_variant(m.kind, "response")?)
    }
}

/// Carries the basin's row and its key.
impl Proto<response::Provisioned> for BasinProvisioned {
    fn to_proto(&self) -> response::Provisioned {
        response::Provisioned {
            outcome: self.outcome.to_proto(),
            name: self.basin.name.to_proto(),
            basin: Some(Row::<BasinName, _>::to_row(&self.basin)),
        }
    }

    fn from_proto(m: response::Provisioned) -> Result<Self, DecodeError> {
        let name: BasinName = from_proto(m.name)?;
        Ok(Self {
            outcome: from_proto(m.outcome)?,
            basin: Row::from_row(&name, required(m.basin, "basin")?)?,
        })
    }
}

/// Carries the stream's row and its key.
impl Proto<response::StreamProvisioned> for StreamProvisioned {
    fn to_proto(&self) -> response::StreamProvisioned {
        response::StreamProvisioned {
            outcome: self.outcome.to_proto(),
            id: self.stream.id.to_proto(),
            stream: Some(Row::<StreamId, _>::to_row(&self.stream)),
        }
    }

    fn from_proto(m: response::StreamProvisioned) -> Result<Self, DecodeError> {
        let id: StreamId = from_proto(m.id)?;
        Ok(Self {
            outcome: from_proto(m.outcome)?,
            stream: Row::from_row(&id, required(m.stream, "stream")?)?,
        })
    }
}

impl Proto<Marked> for (StreamId, Option<(ChannelId, StreamletId)>) {
    fn to_proto(&self) -> Marked {
        let (channel, streamlet) = self.1.unzip();
        Marked {
            stream: self.0.to_proto(),
            channel: channel.to_proto(),
            streamlet: streamlet.to_proto(),
        }
    }

    fn from_proto(m: Marked) -> Result<Self, DecodeError> {
        let open = m.channel.map(ChannelId).zip(m.streamlet.map(StreamletId));
        Ok((from_proto(m.stream)?, open))
    }
}
