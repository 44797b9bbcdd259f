//! The rows, items and outcomes of queues.

use millrace_api::id::StreamId;
use millrace_api::json::{Lease, QueueCounts};

use super::{DecodeError, Proto, from_proto};
use crate::command::{QueueChange, QueueItem, QueueOutcome};
use crate::pb::{self, queue_item, queue_outcome, queue_row};
use crate::record::queue::{CommandRun, QueueRow, QueueState, QueueTotals, RowState};

messages! {
    CommandRun = pb::CommandRun { start, end };
    Lease = pb::QueueLease { stream, nonce };
    QueueCounts = pb::QueueCounts { ready, leased, delayed, parked };
    QueueItem = pb::QueueItem { queue, change };
    QueueRow = pb::QueueRow {
        next, attempts, error, state, job_len, retry_end, removed_end, skipped, commands, alarm_ms, since_ms, worker,
    };
    QueueState = pb::QueueState {
        counts, first_ticket, next_ticket, earliest_ms, latest_ms, purged_through, skipped,
        alarms, alarm_floor_ms, alarm_floor_stream, took_alarm,
    };
    QueueTotals = pb::QueueTotals {
        counts, expired_leases, skipped, last_skipped_queue, last_skipped_stream, alarms,
    };
}

tuples! {
    QueueOutcome = pb::QueueOutcome { kind };
    StreamId = pb::QueueTicket { stream };
    Vec<QueueOutcome> = pb::response::QueuesChanged { outcomes };
    () = pb::QueueTimer {};
}

oneof! {
    RowState = queue_row::State {
        Ready { ticket } = Ready(queue_row::Ready),
        Leased { nonce, until_ms } = Leased(queue_row::Leased),
        Delayed { until_ms } = Delayed(queue_row::Delayed),
        Parked {} = Parked(queue_row::Parked),
        Ahead {} = Ahead(queue_row::Ahead),
    }
}

oneof! {
    QueueChange = queue_item::Change {
        Wake { stream, tail } = Wake(queue_item::Wake),
        Claim { nonce, lease_ms, job_len, worker } = Claim(queue_item::Claim),
        Ack { lease, next, tail, alarm_ms } = Ack(queue_item::Ack),
        Extend { lease, lease_ms } = Extend(queue_item::Extend),
        Fail { lease, error, tail, delay_ms } = Fail(queue_item::Fail),
        Release { lease, delay_ms, keeps_turn } = Release(queue_item::Release),
        Seek { stream, next, expected, alarm_ms, force } = Seek(queue_item::Seek),
        Purge {} = Purge(queue_item::Purge),
        Skip { lease, end, commands } = Skip(queue_item::Skip),
    }
}

oneof! {
    QueueOutcome = queue_outcome::Kind {
        Done {} = Done(queue_outcome::Plain),
        Granted { stream, next, attempts } = Granted(queue_outcome::Granted),
        NoWork {} = NoWork(queue_outcome::Plain),
        LeaseLost {} = LeaseLost(queue_outcome::Plain),
        Leased {} = Leased(queue_outcome::Plain),
        StreamGone {} = StreamGone(queue_outcome::Plain),
        QueueGone {} = QueueGone(queue_outcome::Plain),
        PositionChanged {} = PositionChanged(queue_outcome::Plain),
    }
}

required! {
    Lease = pb::QueueLease, "lease";
    QueueChange = queue_item::Change, "change";
    QueueCounts = pb::QueueCounts, "counts";
    QueueOutcome = queue_outcome::Kind, "outcome";
    RowState = queue_row::State, "state";
}
