//! Closing a stream in a way that is safe to repeat.

use millrace_api::error::ErrorCode;
use millrace_api::name::FencingToken;
use millrace_api::position::SeqNum;

use crate::error::Error;
use crate::record::{Batch, Record};
use crate::retry::Safety;
use crate::stream::Stream;

impl Stream {
    /// Ends the stream for good: it accepts only trims from then on, and read sessions end at its tail. To append
    /// final records in the same step, use [`Batch::close_stream`].
    ///
    /// Succeeds if the stream is closed already, so a failed or dropped call can be made again. Needs the `append` and
    /// `fence` permissions.
    ///
    /// # Errors
    /// `invalid` below cluster version 4.
    pub async fn close(&self) -> Result<(), Error> {
        self.close_with(None).await
    }

    /// Like [`close`](Self::close), but only if `current` is the stream's fencing token.
    ///
    /// # Errors
    /// [`Error::FencingTokenMismatch`] if it is not, even if the stream is closed.
    pub async fn close_if(&self, current: &FencingToken) -> Result<(), Error> {
        self.close_with(Some(current)).await
    }

    /// A server answers `invalid` if it does not know the command, if the stream requires a timestamp, or if the stream
    /// is closed. The second and third request rule out the first two causes.
    async fn close_with(&self, token: Option<&FencingToken>) -> Result<(), Error> {
        let batch = |record| match token {
            Some(token) => Batch::one(record).map(|batch| batch.fencing_token(token)),
            None => Batch::one(record),
        };
        let is_invalid = |error: &Error| error.code() == Some(ErrorCode::Invalid.as_str());
        let first = match self.append_as(Safety::Idempotent, batch(Record::close())?).await {
            Err(error) if is_invalid(&error) => error,
            result => return result.map(drop),
        };
        let failed = |error: Error| {
            if first.may_have_happened() {
                error.after_maybe()
            } else {
                error
            }
        };

        // This condition never holds, and only a server that knows the command gets as far as checking it.
        let probe = batch(Record::close())?.match_seq_num(SeqNum::MAX);
        match self.append_as(Safety::Read, probe).await {
            Err(Error::SeqNumMismatch { .. }) => {}
            result => return result.map(drop).map_err(failed),
        }

        // The server raises 0 to the last record's timestamp.
        let timestamped = batch(Record::close().timestamp(0))?;
        match self.append_as(Safety::Idempotent, timestamped).await {
            Err(error) if !is_invalid(&error) => Err(failed(error)),
            _ => Ok(()),
        }
    }
}
