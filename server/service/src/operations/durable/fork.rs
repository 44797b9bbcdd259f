//! Forks. The shared records are copied, because frames and ciphertext are bound to their stream's ID. Until the copy is
//! complete the fork is an import, which no other request can use.
//!
//! If a crash interrupts the copy, the fork's name is free again within about a minute.

use std::sync::Arc;
use std::time::Duration;

use millrace_api::access::Operation;
use millrace_api::batch::{AppendBatch, Form};
use millrace_api::bug::{Bug, planted};
use millrace_api::durable::{Conditions, Offset, parse_body};
use millrace_api::error::ErrorCode;
use millrace_api::id::StreamId;
use millrace_api::name::{BasinName, StreamName};
use millrace_api::position::SeqNum;
use millrace_api::proto::{AppendRecord, SequencedRecord};
use millrace_metadata::command::{AbandonImport, FORK_DEPTH_MAX, FinishFork};
use millrace_metadata::query::{ChainLink, ForkRequest};
use millrace_metadata::version::Feature;
use millrace_server_base::error::ServiceError;
use millrace_server_base::limits::{Limited, StorageClaim};
use prost::encoding::message;

use super::append::Target;
use super::read::{TRIMMED, is_data};
use super::{Creation, DurableError, Reader, Start, StreamState};
use crate::context::RequestContext;
use crate::operations::resolve::READ_ONLY;
use crate::operations::{Frontend, ImportOf, Lookup, Rendering, read_error};

/// Pages are collected up to this size before they are appended.
const APPEND_BYTES: usize = 512 << 10;

#[derive(Clone)]
pub struct Fork {
    pub source: StreamName,
    /// The default basin, if the source's path could also mean a stream there.
    pub other_basin: Option<BasinName>,
    /// `None` for the end of the source.
    pub offset: Option<Offset>,
    /// JSON messages or bytes to take after the offset.
    pub sub_offset: u64,
    /// The most metered bytes to copy.
    pub bytes_max: u64,
}

impl Fork {
    pub(super) fn request(&self) -> ForkRequest {
        ForkRequest {
            source: self.source.clone(),
            offset: self.offset.map(|offset| offset.seq_num),
            sub_offset: self.sub_offset,
        }
    }

    fn point(&self, source: &Reader) -> SeqNum {
        self.offset.map_or(source.state.end, |offset| offset.seq_num)
    }

    fn check_size(&self, bytes: u64, claim: &mut StorageClaim) -> Result<(), DurableError> {
        claim.grow(bytes)?;
        if bytes <= self.bytes_max {
            return Ok(());
        }
        Err(DurableError::TooLarge(format!(
            "a fork can copy at most {} bytes (the fork-bytes setting)",
            self.bytes_max
        )))
    }
}

impl Creation<'_> {
    /// Begins to read the source, and refuses what can be refused without a copy.
    pub(super) async fn open_source(&mut self, fork: &Fork) -> Result<Reader, DurableError> {
        self.check_unambiguous(fork)?;
        let lookup = Lookup {
            stream: &fork.source,
            ..self.lookup
        };
        self.source_limits.as_ref().map_or(Ok(()), |it| it.may_read())?;
        let opened = self
            .frontend
            .durable_read(lookup, Start::First, false, self.source_limits.take())
            .await;
        let mut source = opened.map_err(|error| match self.frontend.explain_missing(lookup, error) {
            DurableError::Gone(_) => source_deleted(),
            error => error,
        })?;
        if source.state.record.watch.is_some() {
            return Err(DurableError::BadRequest(READ_ONLY.into()));
        }
        let (settings, point) = (source.state.settings(), fork.point(&source));
        if self
            .put
            .content_type
            .as_ref()
            .is_some_and(|it| !it.matches(&settings.content_type))
        {
            return Err(DurableError::Conflict(format!(
                "a fork must have the type of its source, {}",
                settings.content_type
            )));
        }
        if point > source.state.end || fork.offset.is_some_and(|offset| !settings.tags.accepts(offset)) {
            return Err(DurableError::BadRequest(
                "Stream-Fork-Offset is beyond the end of the source, or belongs to another stream".into(),
            ));
        }
        if point < source.start {
            return Err(TRIMMED);
        }
        if settings.tags.inherited.len() >= FORK_DEPTH_MAX {
            return Err(DurableError::TooLarge(format!(
                "forks can be nested at most {FORK_DEPTH_MAX} deep"
            )));
        }
        self.check_key(source.state.record.cipher)?;
        if fork.sub_offset == 0 {
            source.stop_at(point);
        } else if point == source.state.end {
            return Err(sub_offset_beyond_end());
        }
        source.reserve_in(
            self.frontend
                .read_memory(self.lookup.ctx.client(), Rendering::Protobuf),
        );
        Ok(source)
    }

    /// A stream outside the caller's scope is not considered, since that would reveal it.
    fn check_unambiguous(&self, fork: &Fork) -> Result<(), DurableError> {
        let caller = &self.lookup.ctx.caller;
        let Some(other) = fork
            .other_basin
            .as_ref()
            .filter(|it| caller.may_somewhere(Operation::Read, Some(it)))
        else {
            return Ok(());
        };
        match self.frontend.look_up(other, &fork.source) {
            Ok(Some(_)) => Err(DurableError::BadRequest(format!(
                "Stream-Forked-From names a stream of the default basin, but a fork must be in the basin of its \
                 source; for a source in this basin, use /b/{}/v1/stream/NAME",
                self.lookup.basin
            ))),
            Err(error) if error.code() != Some(ErrorCode::BasinNotFound) => Err(error.into()),
            _ => Ok(()),
        }
    }

    /// Refuses a fork that its limits do not allow now, before it has a row. Returns the storage claimed for its copy.
    async fn admit(
        &self,
        fork: &Fork,
        source: &mut Reader,
        own: Option<&AppendBatch>,
    ) -> Result<StorageClaim, DurableError> {
        let limited = self.limited.as_ref();
        let mut claim = limited
            .map(Limited::claim_storage)
            .transpose()?
            .unwrap_or_default();
        // Not their sum: a flush in between could count records twice.
        let bytes = self
            .flushed_size(fork, source)?
            .max(self.unflushed_size(fork, source).await);
        fork.check_size(bytes.max(fork.point(source) - source.start), &mut claim)?;
        if let Some(limited) = limited {
            limited.may_append(APPEND_BYTES as u64)?;
            // Dropping the charge gives it back.
            own.map(|batch| limited.append(batch)).transpose()?;
        }
        Ok(claim)
    }

    /// Counts the unflushed records if all of them would be copied. A source that does not answer fails the copy.
    async fn unflushed_size(&self, fork: &Fork, source: &mut Reader) -> u64 {
        let lookup = Lookup {
            stream: &fork.source,
            ..self.lookup
        };
        let Ok((resolved, view)) = self.frontend.owner_and_view(lookup).await else {
            return 0;
        };
        let are_copied = resolved.stream == source.state.record.id
            && (source.start + view.unflushed.records..=fork.point(source)).contains(&view.tail.seq_num);
        if are_copied {
            view.unflushed.metered_bytes
        } else {
            0
        }
    }

    /// Counts the segments that would be copied whole.
    fn flushed_size(&self, fork: &Fork, source: &Reader) -> Result<u64, DurableError> {
        let links = self
            .frontend
            .meta
            .state()
            .chain(source.state.record.id, source.start, 4096);
        let links = links.map_err(|error| read_error(&error.into()))?;
        let whole = links
            .iter()
            .filter(|it| it.first_seq() >= source.start && it.end_seq() <= fork.point(source));
        let sizes = whole.map(|link| match link {
            ChainLink::Segment(segment) => segment.row.place.metered_bytes,
            ChainLink::Index(manifest) => manifest.row.metered_bytes,
        });
        Ok(sizes.sum())
    }

    /// `None` if another stream has the name.
    pub(super) async fn fork(
        &self,
        fork: &Fork,
        source: &mut Reader,
        replaces: Option<StreamId>,
    ) -> Result<Option<StreamState>, DurableError> {
        let (frontend, Lookup { basin, stream, .. }) = (self.frontend, self.lookup);
        let (source_id, inherited) = (source.state.record.id, source.state.settings().into_owned());
        let own = parse_body(
            &self.put.body,
            &inherited.content_type,
            self.put.closes,
            Conditions::default(),
        )?;
        let mut claim = self.admit(fork, source, own.as_ref()).await?;
        let mut command = self.command(replaces).await?;
        command.settings.content_type = inherited.content_type;
        command.settings.expiry = self.put.expiry.or(inherited.expiry);
        command.settings.fork = Some(fork.request());
        (command.start, command.cipher) = (source.start, source.state.record.cipher);
        let config = command
            .create
            .config
            .resolve(&frontend.metadata.basin(basin)?.config.default_stream_config);
        let Some(mut record) = self.propose(command).await? else {
            return Ok(None);
        };
        let id = record.id;
        let mut unfinished = Unfinished {
            frontend,
            stream: Some(id),
        };
        let _hold = frontend.ttls.hold(&record, None);
        let mut ctx = self.lookup.ctx.clone();
        ctx.import = Some(id);
        let finished = async {
            // Nothing of an unfinished fork is ever visible, so this is a refusal.
            let prefix = tokio::select! {
                biased;
                why = ctx.ending() => return Err(why.into()),
                prefix = self.copy(fork, source, &ctx, &mut claim) => prefix?,
            };
            let tail = prefix.tail + own.as_ref().map_or(0, |batch| batch.len() as u64);
            if let Some(batch) = own {
                self.import(&ctx, batch).await?;
            }
            let tags = inherited.tags.inherited_through(prefix.shared);
            let has_queues = frontend
                .meta
                .version()
                .map_err(|error| read_error(&error))?
                .has(Feature::Queues);
            let command = |now_ms| FinishFork {
                body_from: (has_queues && tail > prefix.tail).then_some(prefix.tail),
                stream: id,
                source: source_id,
                tail,
                inherited: tags.clone(),
                config: config.into(),
                now_ms,
            };
            let import = ImportOf { basin, stream, id };
            let noted = (Operation::CreateStream, import.subject("fork", Some(tail)));
            frontend
                .step_when_dormant(&ctx, import, command, noted, |it| !it.is_importing())
                .await?;
            Ok::<_, DurableError>((tail, tags))
        };
        let (tail, tags) = finished
            .await
            .map_err(|error| self.explain_failure(source_id, error))?;
        unfinished.stream = None;
        claim.stored();
        if let Some(settings) = &mut record.durable {
            settings.tags.inherited = tags;
        }
        Ok(Some(StreamState {
            record: Arc::new(record),
            end: tail - u64::from(self.put.closes),
            is_closed: self.put.closes,
        }))
    }

    async fn copy(
        &self,
        fork: &Fork,
        source: &mut Reader,
        ctx: &RequestContext,
        claim: &mut StorageClaim,
    ) -> Result<Prefix, DurableError> {
        let mut prefix = Prefix {
            point: fork.point(source),
            extra: fork.sub_offset,
            is_json: source.state.record.is_json(),
            tail: source.start,
            shared: source.start,
            metered_bytes: 0,
            encoded: Vec::new(),
        };
        while !prefix.is_complete() {
            let page = match source.next_page().await {
                Err(DurableError::Gone(_)) if planted(Bug::ForkSkipsTrimmed) => break,
                page => page?,
            };
            page.records.into_iter().for_each(|record| prefix.push(record));
            fork.check_size(prefix.metered_bytes, claim)?;
            if page.is_up_to_date && !prefix.is_complete() {
                return Err(sub_offset_beyond_end());
            }
            if prefix.encoded.len() >= APPEND_BYTES || prefix.is_complete() {
                let input = source.until_sent(std::mem::take(&mut prefix.encoded));
                let batch = AppendBatch::decode_durable(Form::Clear, input, Conditions::default());
                let batch =
                    batch.map_err(|error| ServiceError::new(ErrorCode::Storage, error.to_string()))?;
                self.import(ctx, batch).await?;
            }
        }
        Ok(prefix)
    }

    async fn import(&self, ctx: &RequestContext, batch: AppendBatch) -> Result<(), DurableError> {
        let lookup = Lookup { ctx, ..self.lookup };
        self.frontend
            .send_durable(lookup, Target::Any, batch, self.limited.as_ref(), Duration::ZERO)
            .await
            .map(drop)
    }

    /// A missing stream is either the source or the unfinished fork.
    fn explain_failure(&self, source: StreamId, error: DurableError) -> DurableError {
        match self.frontend.meta.state().stream_by_id(source) {
            _ if !error.is_missing() => error,
            Ok(found) if found.as_ref().is_none_or(|it| it.deletion.is_some()) => source_deleted(),
            _ => ServiceError::new(ErrorCode::Unavailable, "the fork was interrupted; retry").into(),
        }
    }
}

/// Selects the records that a fork takes from its source.
struct Prefix {
    point: SeqNum,
    /// What is left of the sub-offset.
    extra: u64,
    is_json: bool,
    tail: SeqNum,
    /// The end of the records that are taken whole.
    shared: SeqNum,
    metered_bytes: u64,
    /// An `AppendInput` with the records that are not appended yet.
    encoded: Vec<u8>,
}

impl Prefix {
    fn is_complete(&self) -> bool {
        self.tail >= self.point && self.extra == 0
    }

    fn push(&mut self, mut record: SequencedRecord) {
        if self.is_complete() {
            return;
        }
        let len = record.body.len();
        if self.tail >= self.point && is_data(&record) {
            if self.is_json {
                self.extra -= 1;
            } else {
                record.body.truncate(self.extra.min(len as u64) as usize);
                self.extra -= record.body.len() as u64;
            }
        }
        self.tail += 1;
        self.shared += u64::from(record.body.len() == len);
        self.metered_bytes += record.metered_bytes() as u64;
        let copy = AppendRecord {
            timestamp: Some(record.timestamp),
            headers: record.headers,
            body: record.body,
        };
        message::encode(1, &copy, &mut self.encoded);
    }
}

/// Frees the name if the request fails or is cancelled. Should that fail too, the fork's deadline does it.
struct Unfinished<'a> {
    frontend: &'a Arc<Frontend>,
    stream: Option<StreamId>,
}

impl Drop for Unfinished<'_> {
    fn drop(&mut self) {
        if let (Some(stream), Ok(runtime)) = (self.stream, tokio::runtime::Handle::try_current()) {
            let (meta, now_ms) = (self.frontend.meta.clone(), self.frontend.env.now_ms());
            runtime.spawn(async move { meta.propose(AbandonImport { stream, now_ms }).await });
        }
    }
}

fn source_deleted() -> DurableError {
    DurableError::Conflict("the source of the fork is deleted".into())
}

fn sub_offset_beyond_end() -> DurableError {
    DurableError::BadRequest("Stream-Fork-Sub-Offset is beyond the end of the source".into())
}
