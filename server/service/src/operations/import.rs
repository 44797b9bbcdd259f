//! Imports: the importer's steps, and the rule that shuts everybody else out.
//!
//! The importer's appends and reads take the usual way, with the import in their [`RequestContext`].
//!
//! - A stream can be importing only from its creation on. So a node that sees it open need not ask the leader. One that
//!   sees it importing confirms its metadata before it turns other clients away. The same holds for a missing stream in
//!   an importing basin.
//! - The importer names the stream's ID and its batches are marked. A channel accepts marked batches only for an
//!   importing stream, so a late append reaches neither the opened stream nor a later import of the same name.
//! - An import ends or skips ahead only while its stream is dormant, because only then does the metadata have the true
//!   tail.

use millrace_api::access::Operation;
use millrace_api::bug::{Bug, planted};
use millrace_api::config::{Cipher, Named, StreamConfig};
use millrace_api::error::ErrorCode;
use millrace_api::id::StreamId;
use millrace_api::json::{
    BasinImport, BeginImportRequest, EndImportRequest, ImportId, ImportInfo, ImportSupport, StreamImport,
};
use millrace_api::name::{BasinName, ClassName, StreamName};
use millrace_api::position::{SeqNum, StreamPosition};
use millrace_metadata::command::{
    AbandonImport, BeginImport, CreateMode, CreateStream, EndImport, NoteImportVerified, Outcome, Proposal,
    SetBasinImport, SkipImport, StreamProvisioned,
};
use millrace_metadata::query::{BasinRecord, StreamRecord};
use millrace_metadata::refused::Refused;
use millrace_metadata::version::Feature;
use millrace_raft::error::MetaError;
use millrace_server_base::error::ServiceError;
use millrace_server_base::usage::counter::Counter;
use millrace_server_channel::message::Refusal;
use tokio::time::{Instant, timeout_at};

use super::basins::page_limit;
use super::convert::outcome;
use super::export::imported_state;
use super::owner::{OWNER_TIMEOUT, Search};
use super::streams::stream_not_found;
use super::types::{ListRequest, Page, Provisioned};
use super::{Frontend, change_error, read_error};
use crate::audit::{Detail, Subject};
use crate::context::RequestContext;

/// One import, as a request names it.
#[derive(Debug, Clone, Copy)]
pub struct ImportOf<'a> {
    pub basin: &'a BasinName,
    pub stream: &'a StreamName,
    pub id: StreamId,
}

impl ImportOf<'_> {
    /// What the audit log says about a step.
    pub(super) fn subject(self, import: &'static str, seq_num: Option<SeqNum>) -> Subject {
        Subject::stream(self.basin, self.stream).with(Detail::Import { import, seq_num })
    }
}

impl Frontend {
    pub async fn import_support(&self) -> Result<ImportSupport, ServiceError> {
        self.admit()?;
        Ok(ImportSupport {
            imports_enabled: true,
            watches_enabled: true,
            queues_enabled: self.metadata.has_feature(Feature::Queues).await?,
            alarms_enabled: self.metadata.has_feature(Feature::Alarms).await?,
            durable_streams_enabled: true,
        })
    }

    /// Refuses a request that is not the importer's if an import holds the name. `found` is the stream with that name,
    /// in confirmed metadata.
    pub(super) fn require_no_import(
        &self,
        basin: &BasinName,
        found: Option<&StreamRecord>,
    ) -> Result<(), ServiceError> {
        if self.metadata.basin(basin)?.reserves_for_import(found) {
            Err(ServiceError::Importing)
        } else {
            Ok(())
        }
    }

    pub(crate) async fn basin_cipher(&self, name: &BasinName) -> Result<Option<Cipher>, ServiceError> {
        self.admit()?;
        self.metadata.linearize().await?;
        Ok(self.metadata.basin(name)?.config.stream_cipher)
    }

    pub async fn basin_import(&self, name: &BasinName) -> Result<BasinImport, ServiceError> {
        self.admit()?;
        self.metadata.linearize().await?;
        Ok(basin_import(&self.metadata.basin(name)?))
    }

    /// Returns the basin's state afterwards, which is not the wanted one if the revision is stale.
    pub async fn set_basin_import(
        &self,
        ctx: &RequestContext,
        name: &BasinName,
        wanted: BasinImport,
    ) -> Result<BasinImport, ServiceError> {
        self.admit()?;
        self.metadata.linearize().await?;
        let command = SetBasinImport {
            name: name.clone(),
            id: self.metadata.basin(name)?.id,
            importing: wanted.importing,
            revision: wanted.revision,
        };
        let subject = Subject::basin(name).with(Detail::Import {
            import: if wanted.importing { "begin" } else { "end" },
            seq_num: None,
        });
        let reply = self
            .metadata
            .propose(ctx, command, |reply| subject.provisioned(reply.outcome))
            .await
            .map_err(|error| change_error(&error))?;
        self.usage.account_did(Counter::ReconfigureBasin);
        Ok(basin_import(&reply.basin))
    }

    /// All streams of the basin in byte order of their names, each with the import that created it.
    pub async fn list_imports(
        &self,
        basin: &BasinName,
        request: ListRequest,
    ) -> Result<Page<StreamImport>, ServiceError> {
        self.admit()?;
        self.metadata.linearize().await?;
        let id = self.metadata.basin(basin)?.id;
        let limit = page_limit(request.limit);
        let page = self
            .meta
            .state()
            .list_stream_records(id, &request.prefix, &request.start_after, limit)
            .map_err(|error| read_error(&error.into()))?;
        self.usage.basin_did(basin, Counter::ListStreams);
        Ok(Page {
            items: page.items.iter().map(stream_import).collect(),
            has_more: page.has_more,
        })
    }

    pub async fn stream_import(
        &self,
        basin: &BasinName,
        name: &StreamName,
    ) -> Result<StreamImport, ServiceError> {
        self.admit()?;
        self.metadata.linearize().await?;
        let found = self.look_up(basin, name)?.ok_or_else(|| stream_not_found(name))?;
        self.usage.basin_did(basin, Counter::GetStreamConfig);
        Ok(stream_import(&found))
    }

    /// Creates an importing stream, or returns the one that an import with this origin has created.
    pub async fn begin_import(
        &self,
        ctx: &RequestContext,
        basin: &BasinName,
        name: &StreamName,
        request: BeginImportRequest,
    ) -> Result<Provisioned<StreamImport>, ServiceError> {
        self.admit()?;
        let (config, class_name) = valid(request.config.into())?;
        self.require_room_for(basin, name)?;
        let most = self.stream_limit(basin).await?;
        let now_ms = self.clock.later_ms();
        let command = BeginImport {
            create: CreateStream {
                basin: basin.clone(),
                name: name.clone(),
                id: StreamId::new(now_ms, self.env.random_u128()),
                config,
                class_name,
                mode: CreateMode::CreateOnly { request_key: None },
                now_ms,
            },
            origin: request.origin,
            start: request.start,
            cipher: request.cipher,
            json: request.json,
            most,
        };
        let subject = Subject::stream(basin, name).with(Detail::Import {
            import: "begin",
            seq_num: Some(request.start.seq_num),
        });
        let reply = self
            .import_step(ctx, command, Operation::CreateStream, subject)
            .await;
        let reply = self.created(basin, name, reply).await?;
        Ok(Provisioned {
            outcome: outcome(reply.outcome),
            item: stream_import(&reply.stream),
        })
    }

    /// Trims everything before `to`, which becomes the tail if it is beyond it.
    pub async fn skip_import(
        &self,
        ctx: &RequestContext,
        import: ImportOf<'_>,
        to: StreamPosition,
    ) -> Result<StreamImport, ServiceError> {
        let command = |now_ms| SkipImport {
            stream: import.id,
            to,
            now_ms,
        };
        let noted = (Operation::Trim, import.subject("skip", Some(to.seq_num)));
        self.step_when_dormant(ctx, import, command, noted, |stream| stream.trim >= to.seq_num)
            .await
    }

    pub async fn note_import_verified(
        &self,
        ctx: &RequestContext,
        import: ImportOf<'_>,
        verified: SeqNum,
    ) -> Result<StreamImport, ServiceError> {
        self.imported(import).await?;
        let command = NoteImportVerified {
            stream: import.id,
            verified,
        };
        ctx.revocation.submitting();
        let reply = self.meta.propose(command).await;
        let reply = reply.map_err(|error| change_error(&error))?;
        Ok(stream_import(&reply.stream))
    }

    /// Opens the stream to everybody, if its tail is the one in the request.
    pub async fn end_import(
        &self,
        ctx: &RequestContext,
        import: ImportOf<'_>,
        request: EndImportRequest,
    ) -> Result<StreamImport, ServiceError> {
        let (config, class_name) = valid(request.config.into())?;
        let durable = request.durable.map(imported_state);
        let command = |now_ms| EndImport {
            stream: import.id,
            tail: request.tail,
            fencing_token: request.fencing_token.clone(),
            durable: durable.clone(),
            config,
            class_name: class_name.clone(),
            now_ms,
        };
        let subject = import.subject("end", Some(request.tail.seq_num));
        let noted = (Operation::ReconfigureStream, subject);
        self.step_when_dormant(ctx, import, command, noted, |stream| !stream.is_importing())
            .await
    }

    /// Deletes the stream, unless its import has ended.
    pub async fn abandon_import(
        &self,
        ctx: &RequestContext,
        import: ImportOf<'_>,
    ) -> Result<(), ServiceError> {
        self.imported(import).await?;
        let command = AbandonImport {
            stream: import.id,
            now_ms: self.env.now_ms(),
        };
        let subject = import.subject("abandon", None);
        let reply = self
            .import_step(ctx, command, Operation::DeleteStream, subject)
            .await;
        let reply = reply.map_err(|error| change_error(&error))?;
        self.refresh(&reply.stream).await?;
        self.usage.basin_did(import.basin, Counter::DeleteStream);
        Ok(())
    }

    /// The stream that the import created. The caller's rights were checked for the name, so the ID must belong to it.
    async fn imported(&self, import: ImportOf<'_>) -> Result<StreamRecord, ServiceError> {
        self.admit()?;
        self.metadata.linearize().await?;
        match self.look_up(import.basin, import.stream)? {
            Some(found) if found.is_import(import.id) => Ok(StreamRecord::clone(&found)),
            _ => Err(import_not_found(import.stream)),
        }
    }

    /// Has the stream's owner flush and deactivate it, and proposes the command, until `is_done` holds for its answer.
    /// The command gets the time of its proposal, so that a slow flush does not shorten a TTL.
    pub(super) async fn step_when_dormant<P>(
        &self,
        ctx: &RequestContext,
        import: ImportOf<'_>,
        command_at: impl Fn(u64) -> P,
        (operation, subject): (Operation, Subject),
        is_done: impl Fn(&StreamRecord) -> bool,
    ) -> Result<StreamImport, ServiceError>
    where
        P: Proposal<Reply = StreamProvisioned> + Send + 'static,
    {
        let deadline = Instant::now() + OWNER_TIMEOUT;
        let mut search = Search::new(OWNER_TIMEOUT);
        let mut found = Some(self.imported(import).await?);
        // In any other state the command is decided at once.
        let must_rest = |stream: &StreamRecord| {
            let is_active = stream.open.is_some() && !planted(Bug::ImportEndedActive);
            is_active && stream.is_importing() && stream.deletion.is_none() && !is_done(stream)
        };
        // The stream as the command left it unchanged: a skip waits for the retention task to unpack a manifest.
        let mut stalled: Option<StreamRecord> = None;
        loop {
            stalled = stalled.filter(|stream| found.as_ref() == Some(stream));
            if let Some(stream) = found.as_ref().filter(|stream| must_rest(stream)) {
                // Whatever the owner says, the metadata show whether it has worked.
                let _ = timeout_at(deadline, self.refresh(stream)).await;
            } else if stalled.is_none() {
                match self
                    .import_step(
                        ctx,
                        command_at(self.clock.ttl_start_ms()),
                        operation,
                        subject.clone(),
                    )
                    .await
                {
                    Ok(reply) if is_done(&reply.stream) => return Ok(stream_import(&reply.stream)),
                    Ok(reply) => stalled = found.take().filter(|before| *before == reply.stream),
                    Err(MetaError::Refused(Refused::NotFlushed)) => {}
                    Err(error) => return Err(change_error(&error)),
                }
            }
            // Part of a skip may be applied, so the error must not promise otherwise.
            let paused = tokio::select! {
                biased;
                paused = search.again(self, Refusal::Stopped) => paused,
                Some(()) = self.until_dormant(import.id), if found.as_ref().is_some_and(must_rest) => Ok(()),
            };
            paused.map_err(|_| {
                let why = if stalled.is_some() {
                    "the stream's older records are still being dropped; retry"
                } else {
                    "the stream is still in use or being flushed; stop appending to it and following it, then retry"
                };
                ServiceError::new(ErrorCode::Unavailable, why)
            })?;
            let latest = self.meta.state().stream_by_id(import.id);
            found = latest.map_err(|error| read_error(&error.into()))?;
        }
    }

    /// `None` if the metadata cannot tell.
    async fn until_dormant(&self, stream: StreamId) -> Option<()> {
        loop {
            let applied = self.meta.applied_index();
            if self.meta.state().stream_by_id(stream).ok()??.open.is_none() {
                return Some(());
            }
            self.meta.wait_applied(applied + 1).await.ok()?;
        }
    }

    /// Proposes a command, and notes it in the audit log if it changed something.
    async fn import_step<P>(
        &self,
        ctx: &RequestContext,
        command: P,
        operation: Operation,
        subject: Subject,
    ) -> Result<StreamProvisioned, MetaError>
    where
        P: Proposal<Reply = StreamProvisioned> + Send + 'static,
    {
        let noted =
            move |reply: &StreamProvisioned| (reply.outcome != Outcome::Noop).then_some((operation, subject));
        self.metadata.propose(ctx, command, noted).await
    }
}

fn valid(
    Named { config, class_name }: Named<StreamConfig>,
) -> Result<(StreamConfig, Option<ClassName>), ServiceError> {
    config
        .validate()
        .map_err(|error| ServiceError::invalid(error.to_string()))?;
    Ok((config, class_name))
}

pub(super) fn import_not_found(name: &StreamName) -> ServiceError {
    ServiceError::new(
        ErrorCode::StreamNotFound,
        format!("stream {name:?} does not exist, or was not created by this import"),
    )
}

fn basin_import(basin: &BasinRecord) -> BasinImport {
    BasinImport {
        importing: basin.is_importing(),
        revision: basin.import_revision,
    }
}

fn stream_import(stream: &StreamRecord) -> StreamImport {
    // An unfinished fork is in the importing state, but is no importer's to continue or abandon.
    let import = stream.import.as_ref().filter(|_| !stream.is_forking());
    StreamImport {
        name: stream.name.clone(),
        import: import.map(|import| ImportInfo {
            id: ImportId(stream.id),
            origin: import.origin.clone(),
            verified: import.verified,
            ended_at: import.ended_at,
            json: import.json,
        }),
        cipher: stream.cipher,
        deleting: stream.deletion.is_some(),
        tail: stream.open.is_none().then_some(stream.tail),
    }
}
