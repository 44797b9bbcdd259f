//! Watches and their outboxes.

use millrace_api::id::StreamId;
use millrace_api::json::WatchSpec;

use super::{DecodeError, Proto, from_proto};
use crate::pb;
use crate::record::prefix_tree::{Edge, PrefixNode};
use crate::record::tenant::Creator;
use crate::record::watch::{Event, Outbox, OutboxPosition, OutboxRow, PrefixLength, Watch, WatchTotals};

messages! {
    Creator = pb::Creator { scope_len, family, depth };
    Edge = pb::prefix_node::Edge { label, height };
    Event = pb::outbox_row::Event { name, tag, tail, closed_at, offset_tag, deleted };
    Outbox = pb::Outbox { after, bytes, has_new_epoch, has_overflowed, valid_from, shares };
    OutboxPosition = pb::OutboxPosition { index, part };
    OutboxRow = pb::OutboxRow { events, streams };
    PrefixNode = pb::PrefixNode { members, edges };
    PrefixLength = pb::watch_prefix_lengths::Length { is_scoped, len, watches };
    Watch = pb::Watch {
        is_scoped, epoch, outbox_bytes, outbox_only, creator, is_without_deletions, max_attempts, suffix
    }
        flatten spec: WatchSpec { prefix, strip_prefix };
    WatchTotals = pb::WatchTotals { watches, outbox_bytes, overflows, queues };
}

tuples! {
    u64 = pb::OutboxShare { bytes };
    u64 = pb::WatchRevision { index };
    Vec<PrefixLength> = pb::WatchPrefixLengths { lengths };
    Vec<StreamId> = pb::WatchPrefix { watches };
}

required! {
    OutboxPosition = pb::OutboxPosition, "outbox position";
    Watch = pb::Watch, "watch";
}
