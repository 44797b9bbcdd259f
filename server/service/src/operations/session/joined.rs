//! Inputs that arrive together travel to the channel as one batch, because most of a small append's cost is per batch.
//! Each still gets its own acknowledgement.
//!
//! They are applied or refused together, which a client cannot tell from a session that fails at the first of them. Inputs
//! with numbers are not joined, because a frame names only one.

use millrace_api::bug::{Bug, planted};
use millrace_api::limits::BATCH_RECORDS_MAX;
use millrace_api::position::StreamPosition;
use millrace_server_channel::message::AppendAck;
use parking_lot::Mutex;

use super::SessionInput;

/// How many of a group's first inputs can be joined. A group is far smaller than a batch may be.
pub(super) fn joinable(group: &[SessionInput]) -> usize {
    let mut records = 0;
    let joins = |input: &&SessionInput| {
        records += input.batch.len();
        input.number.is_none() && input.batch.is_joinable() && records <= BATCH_RECORDS_MAX
    };
    group.iter().take_while(joins).count()
}

/// Makes one input of the first `count`.
pub(super) fn join(inputs: &mut Vec<SessionInput>, count: usize) {
    let (first, later) = inputs[..count].split_at_mut(1);
    first[0].batch.join(later.iter().map(|input| &input.batch));
    inputs.drain(1..count);
}

/// The part of a joined batch's acknowledgement that no input has taken yet.
#[derive(Default)]
pub(super) struct JoinedAck(Mutex<Option<AppendAck>>);

impl JoinedAck {
    pub fn take(&self) -> Option<AppendAck> {
        self.0.lock().take()
    }

    /// Returns the part of `ack` for its first `records`, and keeps the rest.
    pub fn split(&self, ack: AppendAck, records: u16) -> AppendAck {
        let end = StreamPosition::new(ack.start.seq_num + u64::from(records), ack.end.timestamp);
        if end != ack.end {
            let start = if planted(Bug::JoinedAckFromStart) {
                ack.start
            } else {
                end
            };
            *self.0.lock() = Some(AppendAck { start, ..ack });
        }
        AppendAck { end, ..ack }
    }
}
