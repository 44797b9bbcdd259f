//! Watches and their outboxes.

use millrace_api::id::StreamId;
use millrace_api::json::WatchSpec;

use super::{DecodeError, Proto, from_proto};
use crate::pb;
use crate::record::watch::{Event, Outbox, OutboxPosition, PrefixLength, Watch, WatchTotals};

messages! {
    Event = pb::outbox_row::Event { name, tag, tail, closed_at, offset_tag, deleted };
    Outbox = pb::Outbox { after, bytes, has_new_epoch, has_overflowed, valid_from };
    OutboxPosition = pb::OutboxPosition { index, part };
    PrefixLength = pb::watch_prefix_lengths::Length { is_scoped, len, watches };
    Watch = pb::Watch { is_scoped, epoch, outbox_bytes, outbox_only } flatten spec: WatchSpec { prefix, strip_prefix };
    WatchTotals = pb::WatchTotals { watches, outbox_bytes, overflows };
}

tuples! {
    Vec<Event> = pb::OutboxRow { events };
    Vec<PrefixLength> = pb::WatchPrefixLengths { lengths };
    Vec<StreamId> = pb::WatchPrefix { watches };
}

required! {
    OutboxPosition = pb::OutboxPosition, "outbox position";
    Watch = pb::Watch, "watch";
}
