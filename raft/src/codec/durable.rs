//! Values of the Durable Streams protocol.

use millrace_api::durable::{Expiry, InheritedTag, Tags};

use super::{DecodeError, Proto, from_proto};
use crate::pb::{self, durable_settings};
use crate::record::{DurableSettings, ForkRequest, ProducerEntry, Producers};

messages! {
    DurableSettings = pb::DurableSettings { content_type, expiry, tags, fork, has_first_append };
    ForkRequest = durable_settings::Fork { source, offset, sub_offset };
    InheritedTag = pb::InheritedTag { through, tag };
    ProducerEntry = pb::producers::Entry { key, epoch, first_seq, last_seq, end };
    Producers = pb::Producers { entries, forgotten, stream_seq };
    Tags = durable_settings::Tags { inherited, own };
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
}
