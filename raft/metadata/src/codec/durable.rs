//! Values of the Durable Streams protocol.

use millrace_api::durable::{Expiry, InheritedTag, Tags};
use prost::Message;

use super::{DecodeError, Proto, from_proto, strictly};
use crate::pb::{self, durable_settings};
use crate::record::{DurableSettings, ForkRequest, Period, ProducerEntry, Producers, Uptime, Uptimes};

messages! {
    DurableSettings = pb::DurableSettings { content_type, expiry, tags, fork, has_first_append };
    ForkRequest = durable_settings::Fork { source, offset, sub_offset };
    InheritedTag = pb::InheritedTag { through, tag };
    Period = pb::uptime::Period { since_ms, until_ms };
    ProducerEntry = pb::producers::Entry { key, epoch, first_seq, last_seq, end };
    Producers = pb::Producers { entries, forgotten, stream_seq, key_check };
    Tags = durable_settings::Tags { inherited, own };
    Uptimes = pb::Uptime { full as periods, standard, express };
}

impl Proto<Vec<pb::uptime::Period>> for Uptime {
    fn to_proto(&self) -> Vec<pb::uptime::Period> {
        self.periods.to_proto()
    }

    fn from_proto(periods: Vec<pb::uptime::Period>) -> Result<Self, DecodeError> {
        from_proto(periods).map(|periods| Self { periods })
    }
}

oneof! {
    Expiry = durable_settings::Expiry {
        TtlSecs(secs) = TtlSecs,
        AtMs(ms) = AtMs,
    }
}

required! {
    DurableSettings = pb::DurableSettings, "stream settings";
    Tags = durable_settings::Tags, "tags";
    Uptimes = pb::Uptime, "uptime";
}

impl Producers {
    /// The form that chunks and messages between nodes have.
    pub fn encode(&self) -> Vec<u8> {
        Proto::<pb::Producers>::to_proto(self).encode_to_vec()
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        strictly::<pb::Producers, _>("producers", bytes, from_proto)
    }

    /// At least the length of [`encode`](Self::encode).
    pub fn encoded_len_max(&self) -> usize {
        27 + 64 * self.entries.len() + self.stream_seq.as_ref().map_or(0, Vec::len)
    }
}
