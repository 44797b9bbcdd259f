//! The node's own appends to a stream that it knows by ID, so that a later stream of the same name never gets them.

use std::sync::Arc;

use millrace_api::batch::AppendBatch;
use millrace_api::id::StreamId;
use millrace_server_base::error::ServiceError;
use millrace_server_channel::message::{Refusal, Source};

use super::append::settled;
use super::owner::{OWNER_TIMEOUT, Search, is_unowned};
use super::{Frontend, refusal_error};

impl Frontend {
    /// On `Ok`, the batch is durable at least once, or the stream is deleted.
    pub(crate) async fn append_by_id(
        &self,
        stream: StreamId,
        batch: AppendBatch,
    ) -> Result<(), ServiceError> {
        let mut search = Search::new(OWNER_TIMEOUT);
        while let Some(record) = self.metadata.stream(stream)?.filter(|it| it.deletion.is_none()) {
            let answer = match self.placed(Arc::new(record)) {
                Err(error) if is_unowned(&error) => Err(Refusal::Stopped),
                resolved => {
                    let resolved = search.redirect(self, resolved?);
                    let permit = self.admission.permit(resolved.holder(), &batch).await?;
                    let place = resolved.channel.place().await;
                    let reply = place.append(stream, batch.clone(), Source::Unary, permit, None);
                    settled(reply, self.admission.timeout).await?
                }
            };
            match answer {
                Ok(_) | Err(Refusal::Deleting) => break,
                Err(refused)
                    if refused.is_elsewhere() || matches!(refused, Refusal::Unknown | Refusal::NotFound) =>
                {
                    search.again(self, refused).await?;
                }
                Err(refused) => return Err(refusal_error(refused)),
            }
        }
        Ok(())
    }
}
