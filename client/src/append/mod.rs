//! Appending to a stream.
//!
//! ```text
//!  Producer (records) ─► AppendSession (batches) ─► task ─► one gRPC call at a time, over breaks
//!                                                    │
//!                           tickets ◄─ acks ◄─── outbox: what was sent, acknowledged, maybe applied
//! ```

mod outbox;
mod producer;
mod session;
mod task;
mod ticket;

use millrace_api::position::StreamPosition;
use millrace_api::proto;

pub use self::producer::{Producer, ProducerOptions, RecordAck, RecordTicket};
pub use self::session::{AppendSession, AppendSessionOptions, Permit};
pub use self::ticket::Ticket;
use crate::error::Error;
use crate::info::present;

/// The acknowledgement of a durable batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct AppendAck {
    /// The position of the batch's first record.
    pub start: StreamPosition,
    /// The sequence number after the batch's last record, with that record's timestamp.
    pub end: StreamPosition,
    /// The stream's tail, which is past `end` if later batches are already durable.
    pub tail: StreamPosition,
}

impl AppendAck {
    /// Refuses an ack that does not fit the batch.
    pub(crate) fn checked(ack: proto::AppendAck, records: usize) -> Result<Self, Error> {
        let ack = Self {
            start: present(ack.start, "start")?.into(),
            end: present(ack.end, "end")?.into(),
            tail: present(ack.tail, "tail")?.into(),
        };
        let fits = ack.start.seq_num.checked_add(records as u64) == Some(ack.end.seq_num)
            && ack.tail.seq_num >= ack.end.seq_num;
        if fits {
            Ok(ack)
        } else {
            Err(Error::corrupt(format!(
                "inconsistent acknowledgement: {records} records acknowledged as {}..{} with tail {}",
                ack.start.seq_num, ack.end.seq_num, ack.tail.seq_num
            )))
        }
    }
}
