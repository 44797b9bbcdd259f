//! The operations of the Durable Streams protocol.

use millrace_api::access::Operation;
use millrace_api::durable::Producer;
use millrace_api::name::{BasinName, StreamName};
use millrace_server_base::error::ServiceError;

use super::Access;
use crate::operations::Lookup;
use crate::operations::durable::{Appended, Creation, DurableError, Post, Put, Reader, Start, StreamState};

impl Access {
    /// Returns the stream, and whether this request created it.
    pub async fn durable_create(
        &self,
        basin: &BasinName,
        stream: &StreamName,
        mut put: Put,
    ) -> Result<(StreamState, bool), DurableError> {
        let whole = self.enter(Operation::CreateStream, basin, stream)?;
        if !put.body.is_empty() || put.closes {
            self.may_append(basin, stream, put.closes)?;
        }
        let mut source_limits = None;
        if let Some(fork) = &mut put.fork {
            (fork.source, source_limits) = self.enter_session(Operation::Read, basin, &fork.source)?;
        }
        let creation = Creation {
            frontend: &self.frontend,
            lookup: Lookup::existing(&self.ctx, basin, &whole),
            put,
            limited: self.limited(basin, &whole),
            source_limits,
        };
        creation.run().await.map_err(|error| self.redact(error))
    }

    /// For a `PUT` whose body a limit has refused: the stream, if it already exists. Creates nothing.
    pub async fn durable_find_created(
        &self,
        basin: &BasinName,
        stream: &StreamName,
        mut put: Put,
    ) -> Result<Option<StreamState>, DurableError> {
        let whole = self.enter(Operation::CreateStream, basin, stream)?;
        self.may_append(basin, stream, put.closes)?;
        if let Some(fork) = &mut put.fork {
            fork.source = self.enter(Operation::Read, basin, &fork.source)?;
        }
        let creation = Creation {
            frontend: &self.frontend,
            lookup: Lookup::existing(&self.ctx, basin, &whole),
            put,
            limited: None,
            source_limits: None,
        };
        creation.find_existing().await.map_err(|error| self.redact(error))
    }

    pub async fn durable_append(
        &self,
        basin: &BasinName,
        stream: &StreamName,
        post: Post,
    ) -> Result<Appended, DurableError> {
        let whole = self.may_append(basin, stream, post.closes)?;
        let (lookup, limited) = (
            Lookup::existing(&self.ctx, basin, &whole),
            self.limited(basin, &whole),
        );
        let appended = self.frontend.durable_append(lookup, post, limited.as_ref()).await;
        self.explained(lookup, appended)
    }

    /// The answer to a producer's request if it is already stored. Appends nothing.
    pub async fn durable_find_stored(
        &self,
        basin: &BasinName,
        stream: &StreamName,
        producer: Producer,
    ) -> Result<Option<Appended>, DurableError> {
        let whole = self.enter(Operation::Append, basin, stream)?;
        let lookup = Lookup::existing(&self.ctx, basin, &whole);
        self.explained(lookup, self.frontend.find_stored(lookup, producer).await)
    }

    /// Unless it is `live`, the reader ends where the stream ends now.
    pub async fn durable_read(
        &self,
        basin: &BasinName,
        stream: &StreamName,
        start: Start,
        live: bool,
    ) -> Result<Reader, DurableError> {
        let (whole, limited) = self.enter_session(Operation::Read, basin, stream)?;
        let lookup = Lookup::existing(&self.ctx, basin, &whole);
        let reader = self.frontend.durable_read(lookup, start, live, limited).await;
        self.explained(lookup, reader)
    }

    pub async fn durable_state(
        &self,
        basin: &BasinName,
        stream: &StreamName,
    ) -> Result<StreamState, DurableError> {
        let whole = self.enter(Operation::CheckTail, basin, stream)?;
        let lookup = Lookup::existing(&self.ctx, basin, &whole);
        self.explained(lookup, self.frontend.durable_state(lookup).await)
    }

    pub async fn durable_delete(&self, basin: &BasinName, stream: &StreamName) -> Result<(), DurableError> {
        let whole = self.enter(Operation::DeleteStream, basin, stream)?;
        let lookup = Lookup::existing(&self.ctx, basin, &whole);
        self.explained(lookup, self.frontend.durable_delete(lookup).await)
    }

    /// A cursor that differs from the one that the client sent, so that no cache answers its next request with this response.
    pub fn cursor_after(&self, sent: Option<u64>) -> u64 {
        /// 2024-10-09T00:00:00Z
        const EPOCH_MS: u64 = 1_728_432_000_000;
        const INTERVAL_MS: u64 = 20_000;
        let env = &self.frontend.env;
        let current = env.now_ms().saturating_sub(EPOCH_MS) / INTERVAL_MS;
        match sent.filter(|sent| *sent >= current) {
            Some(sent) => sent.saturating_add(1 + (env.random_u128() % 180) as u64),
            None => current,
        }
    }

    pub fn has_token(&self) -> bool {
        self.ctx.caller.token_id().is_some()
    }

    /// Returns the stream's whole name.
    fn may_append(
        &self,
        basin: &BasinName,
        stream: &StreamName,
        closes: bool,
    ) -> Result<StreamName, ServiceError> {
        if closes {
            self.enter(Operation::Fence, basin, stream)?;
        }
        self.enter(Operation::Append, basin, stream)
    }

    fn explained<T>(&self, lookup: Lookup<'_>, result: Result<T, DurableError>) -> Result<T, DurableError> {
        result.map_err(|error| self.redact(self.frontend.explain_missing(lookup, error)))
    }

    fn redact(&self, error: DurableError) -> DurableError {
        match error {
            DurableError::Service(error) => self.redact_error(error).into(),
            other => other,
        }
    }
}
