//! Closing a stream in a way that is safe to repeat.

use millrace_api::error::ErrorCode;
use millrace_api::name::FencingToken;

use crate::error::Error;
use crate::record::{Batch, Record};
use crate::retry::Safety;
use crate::stream::Stream;

impl Stream {
    /// Closes the stream permanently. It then accepts only trims, and read sessions end at its tail. To append final
    /// records in the same step, use [`Batch::close_stream`].
    ///
    /// Closing a closed stream succeeds, so the call is safe to repeat. It needs the `append` and `fence` permissions.
    ///
    /// # Errors
    /// `invalid` below [cluster version](crate#older-servers) 4.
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

    async fn close_with(&self, token: Option<&FencingToken>) -> Result<(), Error> {
        match self.append_close(Record::close(), token).await {
            // The stream may require timestamps. The server raises 0 to that of the last record.
            Err(first) if first.code() == Some(ErrorCode::Invalid.as_str()) => {
                match self.append_close(Record::close().timestamp(0), token).await {
                    Err(error) if first.may_have_happened() => Err(error.after_maybe()),
                    result => result,
                }
            }
            result => result,
        }
    }

    async fn append_close(&self, record: Record, token: Option<&FencingToken>) -> Result<(), Error> {
        let mut batch = Batch::one(record)?;
        if let Some(token) = token {
            batch = batch.fencing_token(token);
        }
        match self.append_as(Safety::Idempotent, batch).await {
            Err(error) if !error.is_stream_closed() => Err(error),
            _ => Ok(()),
        }
    }
}
