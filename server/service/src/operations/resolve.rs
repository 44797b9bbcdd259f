//! From names to a stream and the channel that serves it.
//!
//! Names count only here. Everything behind works with ids, so that nothing that comes late can touch a stream or basin
//! that was created again under an old name.

use std::sync::Arc;

use millrace_api::bug::{Bug, planted};
use millrace_api::config::{BasinConfig, Cipher, Named, StorageClass, StreamConfig};
use millrace_api::error::ErrorCode;
use millrace_api::id::{BasinId, StreamId};
use millrace_api::name::{BasinName, StreamName};
use millrace_api::position::{SeqNum, StreamPosition};
use millrace_api::read::Seek;
use millrace_raft::command::CreateMode;
use millrace_raft::query::StreamRecord;
use millrace_server_base::error::ServiceError;
use millrace_server_channel::admission::Holder;
use millrace_server_channel::handle::ChannelHandle;
use millrace_server_channel::message::{ReadReply, ReadView};

use super::import::import_not_found;
use super::streams::stream_not_found;
use super::{Frontend, read_error};
use crate::cipher::RequestKey;

/// What the request is about to do. It decides which setting of the basin allows it to create the stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Intent {
    Append,
    Read,
    /// Append or read as the importer of the stream with this ID. It never creates a stream.
    Import(StreamId),
}

impl Intent {
    fn may_create(self, basin: &BasinConfig) -> bool {
        match self {
            Intent::Append => basin.create_stream_on_append,
            Intent::Read => basin.create_stream_on_read,
            Intent::Import(_) => false,
        }
    }

    /// Whether the request may use this stream. An import never begins again, so `true` also holds for newer metadata.
    fn may_use(self, stream: &StreamRecord) -> bool {
        match self {
            Intent::Append | Intent::Read => !stream.is_importing(),
            Intent::Import(id) => stream.is_import(id),
        }
    }

    pub(super) fn is_import(self) -> bool {
        matches!(self, Intent::Import(_))
    }

    /// This intent, or the importer's for the stream.
    pub(super) fn or_import(self, by_importer: bool, stream: StreamId) -> Self {
        if by_importer { Intent::Import(stream) } else { self }
    }
}

/// A stream and the channel that serves it, according to this node's metadata.
#[derive(Clone)]
pub(super) struct Resolved {
    pub stream: StreamId,
    pub basin: BasinId,
    pub cipher: Option<Cipher>,
    /// Serves the stream, or will activate it if it is dormant.
    pub channel: ChannelHandle,
    /// Set if the stream is dormant: then the metadata alone know its state.
    pub dormant: Option<Dormant>,
    /// It was resolved for its importer.
    pub by_importer: bool,
}

impl Resolved {
    /// Whose room an append takes.
    pub fn holder(&self) -> Holder {
        Holder {
            stream: self.stream,
            basin: Some(self.basin),
            client: None,
            owner: self.channel.owner(),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Dormant {
    pub tail: StreamPosition,
    pub trim: SeqNum,
}

impl Dormant {
    pub fn view(self) -> ReadView {
        ReadView {
            tail: self.tail,
            trim: self.trim,
            trim_point: self.trim,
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
    /// Creates a missing stream with the configuration in the request, if the basin allows that for such requests. An
    /// existing stream stays as it is. `key` is set if the request needs one on an encrypted stream.
    ///
    /// It needs no owner: the request that follows waits for one.
    pub async fn create_if_missing(
        &self,
        basin: &BasinName,
        name: &StreamName,
        intent: Intent,
        config: Named<StreamConfig>,
        key: Option<&RequestKey>,
    ) -> Result<(), ServiceError> {
        self.resolve_or_create(basin, name, intent, config, key)
            .await
            .map(drop)
    }

    /// Finds the stream, or creates it if the basin allows that. Concurrent first requests get the same stream. A `key`
    /// that is of no use there is refused, and then no stream is created.
    pub(super) async fn resolve(
        &self,
        basin_name: &BasinName,
        name: &StreamName,
        intent: Intent,
        key: Option<&RequestKey>,
    ) -> Result<Resolved, ServiceError> {
        let record = self
            .resolve_or_create(basin_name, name, intent, Named::default(), key)
            .await?;
        self.placed(&record, intent)
    }

    async fn resolve_or_create(
        &self,
        basin_name: &BasinName,
        name: &StreamName,
        intent: Intent,
        config: Named<StreamConfig>,
        key: Option<&RequestKey>,
    ) -> Result<Arc<StreamRecord>, ServiceError> {
        self.admit()?;
        if let Ok(Some(record)) = self.look_up(basin_name, name)
            && record.deletion.is_none()
            && intent.may_use(&record)
        {
            key.map_or(Ok(()), |key| key.check(record.cipher))?;
            return Ok(record);
        }
        // Boxed, so that the future of every other request stays small.
        Box::pin(self.resolve_confirmed(basin_name, name, intent, config, key)).await
    }

    /// For a stream that this node's metadata do not show as usable.
    async fn resolve_confirmed(
        &self,
        basin_name: &BasinName,
        name: &StreamName,
        intent: Intent,
        config: Named<StreamConfig>,
        key: Option<&RequestKey>,
    ) -> Result<Arc<StreamRecord>, ServiceError> {
        let check = |cipher| key.map_or(Ok(()), |key| key.check(cipher));
        // The stream may exist already, without this node knowing it.
        if !planted(Bug::MissUnconfirmed) {
            self.linearize().await.map_err(|error| unsent(error, intent))?;
        }
        let found = self.look_up(basin_name, name)?;
        if !intent.is_import() {
            self.require_no_import(basin_name, found.as_deref())?;
        } else if !found.as_ref().is_some_and(|record| intent.may_use(record)) {
            return Err(import_not_found(name));
        }
        let record = match found {
            Some(record) => record,
            None => {
                let basin = self.basin(basin_name)?.config;
                if !intent.may_create(&basin) {
                    return Err(stream_not_found(name));
                }
                check(basin.stream_cipher)?;
                let class = config.config.resolve(&basin.default_stream_config).storage_class;
                let activate_as = (intent == Intent::Append).then_some(class);
                let created =
                    self.provision_stream(basin_name, name.clone(), config, CreateMode::Auto, activate_as);
                Arc::new(created.await.map_err(|error| unsent(error, intent))?.stream)
            }
        };
        check(record.cipher)?;
        if record.deletion.is_some() {
            return Err(self.deleting(&record).await);
        }
        Ok(record)
    }

    /// The stream with this name in this node's metadata. Fails if its basin is missing.
    pub(super) fn look_up(
        &self,
        basin_name: &BasinName,
        name: &StreamName,
    ) -> Result<Option<Arc<StreamRecord>>, ServiceError> {
        let state = self.meta.state();
        if let Some(known) = state.cached_stream(basin_name, name) {
            return Ok(Some(known));
        }
        let found = state.find_stream(&self.basin(basin_name)?, name);
        found.map_err(|error| read_error(&error.into()))
    }

    /// The class that the stream's appends are written with: that of its channel. Streams are Express by default, also
    /// where there are no Express channels.
    pub(super) fn class_of(&self, resolved: &Resolved) -> StorageClass {
        let class = self.wals.class(resolved.channel.id());
        class.unwrap_or(StorageClass::Standard)
    }

    /// Adds the channel that serves the stream.
    fn placed(&self, record: &StreamRecord, intent: Intent) -> Result<Resolved, ServiceError> {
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
        });
        Ok(Resolved {
            stream: record.id,
            basin: record.basin,
            cipher: record.cipher,
            channel,
            dormant,
            by_importer: intent.is_import(),
        })
    }
}

/// The lookup or creation of a stream for an append has failed. Whatever became of the stream, no record was sent.
fn unsent(error: ServiceError, intent: Intent) -> ServiceError {
    if intent != Intent::Append || !error.may_have_happened() {
        return error;
    }
    let why = format!("failed to find or create the stream; nothing was appended, retry later: {error}");
    ServiceError::new(ErrorCode::HotServer, why)
}
