//! From names to a stream and the channel that serves it.
//!
//! Names count only here. Everything behind works with ids, so that nothing that comes late can touch a stream or basin
//! that was created again under an old name.

use std::sync::Arc;

use millrace_api::bug::{Bug, planted};
use millrace_api::config::{BasinConfig, Cipher, StorageClass};
use millrace_api::error::ErrorCode;
use millrace_api::id::StreamId;
use millrace_api::name::{BasinName, StreamName};
use millrace_api::position::{SeqNum, StreamPosition};
use millrace_api::read::Seek;
use millrace_metadata::command::CreateMode;
use millrace_metadata::query::StreamRecord;
use millrace_server_base::error::ServiceError;
use millrace_server_channel::admission::Holder;
use millrace_server_channel::handle::ChannelHandle;
use millrace_server_channel::message::{ReadReply, ReadView};

use super::import::import_not_found;
use super::streams::stream_not_found;
use super::{Frontend, read_error};
use crate::context::RequestContext;

pub(super) const READ_ONLY: &str =
    "the stream is a watch or a queue, which clients cannot append to, trim, fence, close or fork";

/// What the request is about to do. It decides which setting of the basin allows it to create the stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Intent {
    Append,
    Read,
    /// Never creates it.
    Existing,
}

/// A request's search for a stream by its name.
#[derive(Clone, Copy)]
pub(crate) struct Lookup<'a> {
    pub ctx: &'a RequestContext,
    pub basin: &'a BasinName,
    pub stream: &'a StreamName,
    /// If set, any other stream of this name counts as missing.
    pub id: Option<&'a StreamId>,
    pub intent: Intent,
    /// Whether an encrypted stream requires the request's key. Commands and tails are not encrypted.
    pub needs_key: bool,
    /// Whether the request counts as a use that extends the stream's TTL.
    pub renews: bool,
    /// Whether a read also gets the records that a recent trim has left to earlier readers.
    pub reads_trimmed: bool,
}

impl<'a> Lookup<'a> {
    pub fn new(
        ctx: &'a RequestContext,
        basin: &'a BasinName,
        stream: &'a StreamName,
        intent: Intent,
    ) -> Self {
        Self {
            ctx,
            basin,
            stream,
            id: None,
            intent,
            needs_key: true,
            renews: true,
            reads_trimmed: false,
        }
    }

    pub fn existing(ctx: &'a RequestContext, basin: &'a BasinName, stream: &'a StreamName) -> Self {
        Self::new(ctx, basin, stream, Intent::Existing)
    }

    /// Finds only this very stream.
    pub fn of(ctx: &'a RequestContext, basin: &'a BasinName, record: &'a StreamRecord) -> Self {
        Self {
            id: Some(&record.id),
            ..Self::existing(ctx, basin, &record.name)
        }
    }

    fn means(self, stream: &StreamRecord) -> bool {
        self.id.is_none_or(|id| *id == stream.id)
    }

    /// For a request that neither reads nor appends records.
    pub fn without_records(self) -> Self {
        Self {
            needs_key: false,
            renews: false,
            ..self
        }
    }

    pub fn needing_key(self, needs_key: bool) -> Self {
        Self { needs_key, ..self }
    }

    fn check_key(self, cipher: Option<Cipher>) -> Result<(), ServiceError> {
        match self.intent {
            _ if !self.needs_key => Ok(()),
            Intent::Append => self.ctx.key.check_for_append(cipher),
            Intent::Read | Intent::Existing => self.ctx.key.check(cipher),
        }
    }

    fn may_create(self, basin: &BasinConfig) -> bool {
        match self.intent {
            Intent::Append => basin.create_stream_on_append,
            Intent::Read => basin.create_stream_on_read,
            Intent::Existing => false,
        }
    }

    fn appends_to_watch(self, stream: &StreamRecord) -> bool {
        self.intent == Intent::Append && stream.live_watch().is_some()
    }

    /// Whether the request may use this stream. An import never begins again, so `true` also holds for newer metadata.
    fn may_use(self, stream: &StreamRecord) -> bool {
        self.ctx
            .import
            .map_or(!stream.is_importing(), |id| stream.is_import(id))
    }
}

/// A stream and the channel that serves it, according to this node's metadata.
#[derive(Clone)]
pub(super) struct Resolved {
    pub stream: StreamId,
    /// Serves the stream, or will activate it if it is dormant.
    pub channel: ChannelHandle,
    /// Set if the stream is dormant: then the metadata alone know its state.
    pub dormant: Option<Dormant>,
    pub record: Arc<StreamRecord>,
}

impl Resolved {
    /// Whose room an append takes.
    pub fn holder(&self) -> Holder {
        Holder {
            stream: self.stream,
            basin: Some(self.record.basin),
            client: None,
            owner: self.channel.owner(),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Dormant {
    pub tail: StreamPosition,
    pub trim: SeqNum,
    pub closed_at: Option<SeqNum>,
    pub tag: u64,
}

impl Dormant {
    pub fn view(self) -> ReadView {
        ReadView {
            tail: self.tail,
            trim: self.trim,
            trim_point: self.trim,
            closed_at: self.closed_at,
            unflushed: Default::default(),
            tag: self.tag,
        }
    }

    /// The answer that an owner would give to a read: everything is in segments, and this node's metadata name them.
    pub fn answer(self, seek: Seek) -> ReadReply {
        let view = self.view();
        if view.is_at_tail(seek) {
            ReadReply::AtTail { view }
        } else {
            ReadReply::Segments {
                end: view.tail.seq_num,
                known_at: 0,
                view,
            }
        }
    }
}

impl Frontend {
    /// Finds the stream and its channel.
    pub(super) async fn resolve(&self, lookup: Lookup<'_>) -> Result<Resolved, ServiceError> {
        let record = self.find_or_create(lookup).await?;
        self.placed(record)
    }

    /// Finds the stream, or creates it if the basin allows that. Concurrent first requests get the same
    /// stream. An importer creates none, and neither does a request whose key is of no use.
    async fn find_or_create(&self, lookup: Lookup<'_>) -> Result<Arc<StreamRecord>, ServiceError> {
        // The audit log also takes the events of the requests that a stopping node finishes.
        if !(lookup.ctx.is_internal() && self.audit.is_in(lookup.basin)) {
            self.admit()?;
        }
        if let Ok(Some(record)) = self.look_up(lookup.basin, lookup.stream)
            && record.deletion.is_none()
            && lookup.means(&record)
            && lookup.may_use(&record)
            && !lookup.appends_to_watch(&record)
        {
            self.hold(lookup, &record, None);
            if self.deadline_step(&record, lookup.into())?.is_none() {
                lookup.check_key(record.cipher)?;
                return Ok(record);
            }
        }
        // Boxed, so that the future of every other request stays small.
        Box::pin(self.resolve_confirmed(lookup)).await
    }

    /// For a stream that this node's metadata do not show as usable.
    async fn resolve_confirmed(&self, lookup: Lookup<'_>) -> Result<Arc<StreamRecord>, ServiceError> {
        let (ctx, basin_name, name) = (lookup.ctx, lookup.basin, lookup.stream);
        let arrival = lookup.renews.then(|| self.ttls.arrival());
        // The stream may exist already, without this node knowing it.
        if !planted(Bug::MissUnconfirmed) {
            self.metadata
                .linearize()
                .await
                .map_err(|error| unsent(error, lookup))?;
        }
        let found = self
            .look_up(basin_name, name)
            .map(|found| found.filter(|it| lookup.means(it)));
        if let Ok(Some(record)) = &found {
            self.hold(lookup, record, arrival.as_ref());
        }
        if let Some(arrival) = arrival {
            arrival.resolve();
        }
        let found = found?;
        if ctx.import.is_none() {
            self.require_no_import(basin_name, found.as_deref())?;
        } else if !found.as_ref().is_some_and(|record| lookup.may_use(record)) {
            return Err(import_not_found(name));
        }
        let record = match found {
            Some(record) => record,
            None => {
                let basin = self.metadata.basin(basin_name)?.config;
                if !lookup.may_create(&basin) {
                    return Err(stream_not_found(name));
                }
                lookup.check_key(basin.stream_cipher)?;
                let config = ctx.stream_config.as_deref().cloned().unwrap_or_default();
                let class = config.config.resolve(&basin.default_stream_config).storage_class;
                let activate_as = (lookup.intent == Intent::Append).then_some(class);
                let created = self.provision_stream(
                    ctx,
                    basin_name,
                    name.clone(),
                    config,
                    CreateMode::Auto,
                    activate_as,
                );
                Arc::new(created.await.map_err(|error| unsent(error, lookup))?.stream)
            }
        };
        if lookup.appends_to_watch(&record) {
            return Err(ServiceError::invalid(READ_ONLY));
        }
        lookup.check_key(record.cipher)?;
        self.check_deadline(record, lookup.into())
            .await
            .map_err(|error| unsent(error, lookup))
    }

    /// The stream with this name in this node's metadata. Fails if its basin is missing.
    pub(crate) fn look_up(
        &self,
        basin_name: &BasinName,
        name: &StreamName,
    ) -> Result<Option<Arc<StreamRecord>>, ServiceError> {
        let state = self.meta.state();
        if let Some(known) = state.cached_stream(basin_name, name) {
            return Ok(Some(known));
        }
        let found = state.find_stream(&self.metadata.basin(basin_name)?, name);
        found.map_err(|error| read_error(&error.into()))
    }

    /// The class that the stream's appends are written with: that of its channel. Streams are Express by default, also
    /// where there are no Express channels.
    pub(super) fn class_of(&self, resolved: &Resolved) -> StorageClass {
        let class = self.wals.class(resolved.channel.id());
        class.unwrap_or(StorageClass::Standard)
    }

    /// Adds the channel that serves the stream.
    pub(super) fn placed(&self, record: Arc<StreamRecord>) -> Result<Resolved, ServiceError> {
        let channel = match &record.open {
            Some(open) => self.channels.get(open.channel),
            None => self.channels.pick(record.config.storage_class, record.id),
        };
        let channel = channel.map_err(|error| read_error(&error.into()))?;
        let channel = channel.ok_or_else(|| {
            ServiceError::new(
                ErrorCode::HotServer,
                "no channel is available for the stream; retry later",
            )
        })?;
        let dormant = record.open.is_none().then_some(Dormant {
            tail: record.tail,
            trim: record.trim,
            closed_at: record.fencing.closed_at,
            tag: record.own_tag(),
        });
        Ok(Resolved {
            stream: record.id,
            channel,
            dormant,
            record,
        })
    }
}

/// The lookup or creation of a stream for an append has failed. Whatever became of the stream, no record was sent.
fn unsent(error: ServiceError, lookup: Lookup<'_>) -> ServiceError {
    if lookup.intent != Intent::Append || lookup.ctx.import.is_some() || !error.may_have_happened() {
        return error;
    }
    let why = format!("failed to find or create the stream; nothing was appended, retry later: {error}");
    ServiceError::new(ErrorCode::HotServer, why)
}
