//! Replays a channel and ends its earlier epochs, for the owner of the current one.
//!
//! First come the epochs with a recorded end, in order. Then the others, oldest first. One that was active is decided
//! like this, here with chunks (`c`) and seals (`s`) in three zones and a quorum of two:
//!
//! ```text
//!  slot       12   13   14   15   16  …  barrier
//!  zone 0      c    c    c    -    s        s
//!  zone 1      c    -    -    c    s        s        end: slot 14
//!  zone 2      c    c    -    c    -        -        adopted: slots 14 and 15, as 0 and 1 of the current epoch
//!             └ kept ┘  └adopted┘
//! ```
//!
//! 1. *Barrier*: seals well beyond the highest slot in sight, so that an owner that still writes is not chased for
//!    ever.
//! 2. *Walk*: slot by slot. A chunk in any zone belongs to the epoch, because it may have been acknowledged. A slot
//!    that no zone has is sealed, and with `Z - q + 1` seals the epoch ends there.
//! 3. *Adoption*: from the first chunk on that is not known to be in `q` zones, all are written again, in order.
//! 4. *Verdict*: the [`Judge`] records the end. Only what it recorded counts.
//!
//! An epoch that was never active has at most unproven copies, and is closed unread. If a verdict says that it adopted
//! `m` slots, it has exactly these.

mod adopt;
mod history;
mod judge;
mod loss;
mod replay;
mod run;
mod walk;

#[cfg(test)]
mod tests;

pub use history::{ChannelHistory, SealedEpoch, UnsealedEpoch};
pub use judge::{Judge, JudgeError};
pub use run::{Recovered, RecoveryError, recover};
