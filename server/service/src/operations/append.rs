//! Appends of a single batch. Sessions are in [`super::session`].

use std::time::Duration;

use futures::FutureExt;
use millrace_api::batch::AppendBatch;
use millrace_api::error::ErrorCode;
use millrace_api::name::{BasinName, StreamName};
use millrace_server_base::error::ServiceError;
use millrace_server_base::traces::{Caller, Span};
use millrace_server_channel::admission::{Admission, Holder};
use millrace_server_channel::handle::Pending;
use millrace_server_channel::message::AppendAck;
use millrace_server_channel::message::{Refusal, Source};
use tokio::time::{Instant, timeout};

use super::Frontend;
use super::resolve::{Intent, Resolved};
use crate::audit::Audit;
use crate::auth;
use crate::cipher::RequestKey;
use crate::traffic::Exchange;

impl Frontend {
    /// Appends one batch; it is durable when this returns `Ok`.
    pub async fn append(
        &self,
        basin: &BasinName,
        stream: &StreamName,
        batch: AppendBatch,
    ) -> Result<AppendAck, ServiceError> {
        self.append_for(None, &RequestKey::NONE, basin, stream, batch)
            .await
    }

    /// The same for a caller that may have a trace, and a key for encrypted streams.
    pub async fn append_for(
        &self,
        caller: Option<Caller>,
        key: &RequestKey,
        basin: &BasinName,
        stream: &StreamName,
        batch: AppendBatch,
    ) -> Result<AppendAck, ServiceError> {
        let (anybody, uncounted) = (auth::Caller::anybody(), Exchange::default());
        self.append_as(
            (&anybody, Intent::Append, &uncounted),
            caller,
            key,
            basin,
            stream,
            batch,
        )
        .await
    }

    /// The same within the share of `who`, and only while their token is valid.
    pub(crate) async fn append_as(
        &self,
        asker: (&auth::Caller, Intent, &Exchange),
        caller: Option<Caller>,
        key: &RequestKey,
        basin: &BasinName,
        stream: &StreamName,
        batch: AppendBatch,
    ) -> Result<AppendAck, ServiceError> {
        let span = self.trace("append", caller, (basin, stream));
        let answer = self
            .append_in(asker, span.as_deref(), key, basin, stream, batch)
            .await;
        if let Some(span) = span {
            span.answered(answer.as_ref().err());
        }
        answer
    }

    async fn append_in(
        &self,
        (who, intent, exchange): (&auth::Caller, Intent, &Exchange),
        span: Option<&Span>,
        key: &RequestKey,
        basin: &BasinName,
        stream: &StreamName,
        batch: AppendBatch,
    ) -> Result<AppendAck, ServiceError> {
        let received = Instant::now();
        let key = key.needed_by(&batch);
        let input = batch.input().clone();
        let mut batch = Some(batch);
        let admission = &self.admission;
        let mut asking = self.asking(basin, stream, intent, key);
        loop {
            let resolved = asking.owner().await?;
            exchange.appending(self.class_of(&resolved), received);
            let batch = match batch.take() {
                Some(batch) => batch,
                None => AppendBatch::decode(input.clone()).expect("it was decoded before"),
            };
            let batch = self.encrypted(batch, &resolved, key)?;
            let room = span.map(|span| span.part("room"));
            let entry = self
                .audit
                .begin_append(Audit::asker, &batch, (basin, stream))
                .await;
            let holder = Holder {
                client: Some(who.client().family()),
                ..resolved.holder()
            };
            let permit = admission.permit(holder, &batch).await?;
            let place = resolved.channel.place().await;
            who.check()?;
            drop(room);
            let trace = span.map(Span::below);
            let reply = place.append(resolved.stream, batch, Source::Unary, permit, trace);
            match settled(entry.watch(reply), admission.timeout).await? {
                Ok(ack) => return Ok(ack),
                Err(refused) => asking.refused(refused).await?,
            }
        }
    }

    /// The batch as the stream stores it. Every attempt encrypts anew: the name may belong to another stream by then.
    fn encrypted(
        &self,
        batch: AppendBatch,
        resolved: &Resolved,
        key: Option<&RequestKey>,
    ) -> Result<AppendBatch, ServiceError> {
        let key = match key {
            Some(key) => key.for_stream(resolved.stream, resolved.cipher)?,
            None => None,
        };
        let batch = match key {
            Some(key) => key.encrypt(&batch, || self.env.random_u128()),
            None => batch,
        };
        Ok(batch.with_importer(resolved.by_importer))
    }

    /// The admission permits for appends, those that other nodes forward included.
    pub fn admission(&self) -> Admission {
        self.admission.clone()
    }
}

/// The channel's answer to an append that was handed over, or an error if there is none within `wait`.
pub(super) async fn settled(
    mut reply: Pending<AppendAck>,
    wait: Duration,
) -> Result<Result<AppendAck, Refusal>, ServiceError> {
    // Answers of a session come in bunches, and only the first needs a timer.
    let answer = match (&mut reply).now_or_never() {
        Some(answer) => Ok(answer),
        None => timeout(wait, reply).await,
    };
    match answer {
        Ok(answer) => Ok(answer.unwrap_or(Err(Refusal::Unknown))),
        Err(_) => Err(ServiceError::new(
            ErrorCode::Other,
            format!(
                "timed out after {wait:?} waiting for storage to confirm the append; it may still become durable"
            ),
        )),
    }
}
