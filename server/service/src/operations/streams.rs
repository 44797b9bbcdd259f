//! Streams: list, create, configure, delete.

use millrace_api::access::Operation;
use millrace_api::bug::{Bug, planted};
use millrace_api::config::{
    Named, Patch, ResolvedStreamConfig, StorageClass, StreamConfig, StreamReconfiguration,
};
use millrace_api::error::{ErrorCode, ErrorReason};
use millrace_api::id::{ChannelId, StreamId};
use millrace_api::json;
use millrace_api::name::{BasinName, StreamName};
use millrace_metadata::command::{
    self, CreateActiveStream, CreateMode, CreateStreamWithin, DeleteStream, Outcome, ReconfigureStream,
};
use millrace_metadata::query::StreamRecord;
use millrace_metadata::refused::Refused;
use millrace_metadata::version::Feature;
use millrace_raft::error::MetaError;
use millrace_server_base::deletions::Cause;
use millrace_server_base::error::ServiceError;
use millrace_server_base::limits::LimitKey;
use millrace_server_base::usage::counter::Counter;
use millrace_server_channel::message::Refusal;
use tokio::time::timeout;

use super::basins::{page_limit, request_key};
use super::convert::{provisioned_stream, stream_info};
use super::owner::{OWNER_TIMEOUT, Search};
use super::types::{CreateStream, ListRequest, Page, Provisioned, StreamInfo};
use super::{Frontend, change_error, read_error};
use crate::audit::{Detail, Subject};
use crate::context::RequestContext;

impl Frontend {
    /// Streams in byte order of their names, deleting ones included.
    pub async fn list_streams(
        &self,
        basin: &BasinName,
        request: ListRequest,
    ) -> Result<Page<StreamInfo>, ServiceError> {
        self.admit()?;
        self.metadata.linearize().await?;
        let basin = self.metadata.basin(basin)?;
        let page = self
            .meta
            .state()
            .list_stream_records(
                basin.id,
                &request.prefix,
                &request.start_after,
                page_limit(request.limit),
            )
            .map_err(|error| read_error(&error.into()))?;
        self.usage.basin_did(&basin.name, Counter::ListStreams);
        Ok(Page {
            items: page.items.iter().map(stream_info).collect(),
            has_more: page.has_more,
        })
    }

    /// Fails if the basin has a stream that is not being deleted.
    pub(crate) async fn require_no_streams(&self, basin: &BasinName) -> Result<(), ServiceError> {
        let mut request = ListRequest::default();
        loop {
            let page = self.list_streams(basin, request.clone()).await?;
            if page.items.iter().any(|it| it.deleted_at_ms.is_none()) {
                let why = format!("basin {basin} has streams");
                return Err(ServiceError::new(ErrorCode::ResourceAlreadyExists, why));
            }
            match page.items.last() {
                Some(last) if page.has_more => request.start_after = last.name.to_string(),
                _ => return Ok(()),
            }
        }
    }

    /// Fails with `basin_not_found` unless the basin exists.
    pub async fn require_basin(&self, basin: &BasinName) -> Result<(), ServiceError> {
        self.admit()?;
        self.metadata.linearize().await?;
        self.metadata.basin(basin).map(drop)
    }

    /// Creates the stream. Fails if the name is taken, unless the same request created it.
    pub async fn create_stream(
        &self,
        ctx: &RequestContext,
        basin: &BasinName,
        name: StreamName,
        request: CreateStream,
    ) -> Result<Provisioned<StreamInfo>, ServiceError> {
        let requested = json::StreamConfig::from(request.config.clone());
        let request_key = request
            .request_token
            .as_ref()
            .map(|token| request_key(token, &requested));
        let mode = CreateMode::CreateOnly { request_key };
        let record = self
            .provision_stream(ctx, basin, name, request.config, mode, None)
            .await?;
        Ok(provisioned_stream(&record))
    }

    /// Creates the stream, or replaces its configuration. The configuration is in force when this returns.
    ///
    /// An omitted field never shortens the retention of a used stream, and never enables or shortens delete-on-empty.
    pub async fn ensure_stream(
        &self,
        ctx: &RequestContext,
        basin: &BasinName,
        name: StreamName,
        config: Named<StreamConfig>,
    ) -> Result<Provisioned<StreamInfo>, ServiceError> {
        let reply = self
            .provision_stream(ctx, basin, name, config, CreateMode::Ensure, None)
            .await?;
        self.refresh(&reply.stream).await?;
        Ok(provisioned_stream(&reply))
    }

    /// With `activate_as`, the class that a new stream will have, the same entry activates it if the cluster can.
    pub(super) async fn provision_stream(
        &self,
        ctx: &RequestContext,
        basin: &BasinName,
        name: StreamName,
        Named { config, class_name }: Named<StreamConfig>,
        mode: CreateMode,
        activate_as: Option<StorageClass>,
    ) -> Result<command::StreamProvisioned, ServiceError> {
        self.admit()?;
        config
            .validate()
            .map_err(|error| ServiceError::invalid(error.to_string()))?;
        self.require_room_for(basin, &name)?;
        let most = if self.audit.is_in(basin) {
            None
        } else {
            self.stream_limit(basin).await?
        };
        let now_ms = self.clock.later_ms();
        let id = if planted(Bug::StreamIdReused) {
            let hash = |id: u128, byte: u8| id.wrapping_mul(257).wrapping_add(byte.into());
            StreamId(name.bytes().fold(1, hash))
        } else {
            StreamId::new(now_ms, self.env.random_u128())
        };
        let command = command::CreateStream {
            basin: basin.clone(),
            name,
            id,
            config,
            class_name,
            mode,
            now_ms,
        };
        let name = command.name.clone();
        let subject = Subject::stream(basin, &name);
        let noted = |reply: &command::StreamProvisioned| subject.provisioned(reply.outcome);
        let home = activate_as.and_then(|class| Some((self.first_channel(class, command.id)?, class)));
        let created = match (home, most) {
            (Some((channel, class)), most) => {
                let command = CreateActiveStream {
                    create: command,
                    most,
                    channel,
                    class,
                };
                self.metadata.propose(ctx, command, noted).await
            }
            (None, Some(most)) => {
                let command = CreateStreamWithin {
                    create: command,
                    most,
                };
                self.metadata.propose(ctx, command, noted).await
            }
            (None, None) => self.metadata.propose(ctx, command, noted).await,
        };
        self.created(basin, &name, created).await
    }

    /// The channel on which a stream is activated as it is created. Without one, its first append activates it, and reports
    /// what is in the way.
    pub(super) fn first_channel(&self, class: StorageClass, stream: StreamId) -> Option<ChannelId> {
        self.channels.choose(class, stream).ok()?
    }

    /// Refuses a new stream on a full disk.
    pub(crate) fn require_room_for(&self, basin: &BasinName, name: &StreamName) -> Result<(), ServiceError> {
        match self.require_room_for_stream() {
            Err(full) if matches!(self.look_up(basin, name), Ok(None)) => Err(full),
            _ => Ok(()),
        }
    }

    pub(super) fn require_room_for_stream(&self) -> Result<(), ServiceError> {
        // The init file and the audit pass, so that a full disk never keeps a node from starting.
        if !self.space.has_room_for_metadata() && (self.lifecycle.is_ready() || self.draining()) {
            let why = "disk full: cannot create streams until streams are deleted or disk space is freed";
            return Err(ServiceError::new(ErrorCode::QuotaExhausted, why));
        }
        Ok(())
    }

    /// Counts the answer to a command that creates a stream, or turns it into the client's error.
    pub(crate) async fn created(
        &self,
        basin: &BasinName,
        name: &StreamName,
        created: Result<command::StreamProvisioned, MetaError>,
    ) -> Result<command::StreamProvisioned, ServiceError> {
        self.report_deletion(basin, name, &created).await?;
        let created = created.inspect_err(|error| self.limits.note_failure(LimitKey::Streams, error));
        let reply = created.map_err(|error| change_error(&error))?;
        self.usage
            .basin_did(basin, Counter::stream_provisioned(reply.outcome));
        Ok(reply)
    }

    /// Fails with [`deleting`](Self::deleting) if a command was refused because of that.
    async fn report_deletion(
        &self,
        basin: &BasinName,
        name: &StreamName,
        reply: &Result<command::StreamProvisioned, MetaError>,
    ) -> Result<(), ServiceError> {
        if let Err(MetaError::Refused(Refused::StreamDeletionPending(_))) = reply {
            self.metadata.linearize().await?;
            if let Some(stream) = self.look_up(basin, name)?.filter(|it| it.deletion.is_some()) {
                return Err(self.deleting(&stream).await);
            }
        }
        Ok(())
    }

    pub async fn stream_config(
        &self,
        basin: &BasinName,
        name: &StreamName,
    ) -> Result<Named<ResolvedStreamConfig>, ServiceError> {
        self.admit()?;
        self.metadata.linearize().await?;
        let basin = self.metadata.basin(basin)?;
        let found = self
            .meta
            .state()
            .stream(basin.id, name)
            .map_err(|error| read_error(&error.into()))?;
        self.require_no_import(&basin.name, found.as_ref())?;
        let stream = found.ok_or_else(|| stream_not_found(name))?;
        if stream.deletion.is_some() {
            return Err(self.deleting(&stream).await);
        }
        self.usage.basin_did(&basin.name, Counter::GetStreamConfig);
        Ok(config_of(stream))
    }

    /// Changes single fields, and returns the new configuration, which is then in force.
    pub async fn reconfigure_stream(
        &self,
        ctx: &RequestContext,
        basin: &BasinName,
        name: &StreamName,
        Named {
            config: change,
            class_name,
        }: Named<StreamReconfiguration>,
        max_attempts: Option<u32>,
    ) -> Result<Named<ResolvedStreamConfig>, ServiceError> {
        self.admit()?;
        if max_attempts.is_some() {
            self.metadata
                .require_feature("changing max_attempts", Feature::Alarms)
                .await?;
        }
        change
            .apply(&StreamConfig::default())
            .validate()
            .map_err(|error| ServiceError::invalid(error.to_string()))?;
        let now_ms = match change.delete_on_empty_min_age_secs {
            Patch::Keep => None,
            Patch::Clear | Patch::Set(_) => Some(self.clock.later_ms()),
        };
        let command = ReconfigureStream {
            basin: basin.clone(),
            name: name.clone(),
            change,
            class_name,
            now_ms,
            max_attempts,
        };
        let mut subject = Subject::stream(basin, name);
        if let Some(max_attempts) = max_attempts {
            subject = subject.with(Detail::MaxAttempts { max_attempts });
        }
        let reply = self
            .metadata
            .propose(ctx, command, |_| Some((Operation::ReconfigureStream, subject)))
            .await;
        self.report_deletion(basin, name, &reply).await?;
        let reply = reply.map_err(|error| change_error(&error))?;
        self.refresh(&reply.stream).await?;
        self.usage.basin_did(basin, Counter::ReconfigureStream);
        Ok(config_of(reply.stream))
    }

    /// Marks the stream as deleting. Nothing of it is read or appended after this has returned. Background tasks free
    /// its name later.
    pub async fn delete_stream(
        &self,
        ctx: &RequestContext,
        basin: &BasinName,
        name: &StreamName,
    ) -> Result<(), ServiceError> {
        self.admit()?;
        self.metadata.linearize().await?;
        let found = self.look_up(basin, name)?;
        // Deleting a stream again is no error.
        if found.as_ref().is_none_or(|it| it.deletion.is_none()) {
            self.require_no_import(basin, found.as_deref())?;
        }
        let meant = found.ok_or_else(|| stream_not_found(name))?;
        let command = DeleteStream {
            basin: basin.clone(),
            name: name.clone(),
            // The command may arrive late, when the name belongs to another stream.
            id: Some(meant.id).filter(|_| !planted(Bug::DeletedByName)),
            now_ms: self.env.now_ms(),
        };
        let subject = Subject::stream(basin, name);
        let reply = self
            .metadata
            .propose(ctx, command, |_| Some((Operation::DeleteStream, subject)))
            .await
            .map_err(|error| change_error(&error))?;
        if reply.outcome != Outcome::Noop {
            self.deletions.count(Cause::Request);
        }
        self.refresh(&reply.stream).await?;
        self.usage.basin_did(basin, Counter::DeleteStream);
        Ok(())
    }

    /// What a client is told of a stream that is being deleted, when the owner shows nothing of it any more.
    pub(super) async fn deleting(&self, stream: &StreamRecord) -> ServiceError {
        if !planted(Bug::GoneUntold) {
            // In memory of its own, since it is rare.
            let told = timeout(OWNER_TIMEOUT, Box::pin(self.refresh(stream))).await;
            if !matches!(told, Ok(Ok(()))) {
                let why = "the stream's owner has not confirmed the deletion yet; retry";
                return ServiceError::new(ErrorCode::Unavailable, why);
            }
        }
        let (state, reason) = match stream.forks {
            0 => ("is being deleted", None),
            _ => (
                "is deleted, and its name stays taken until its forks are deleted",
                Some(ErrorReason::HeldByForks),
            ),
        };
        let message = format!("stream {:?} {state}", stream.name);
        ServiceError::new(ErrorCode::StreamDeletionPending, message).with_reason(reason)
    }

    /// Tells the owner of an active stream that its metadata have changed, and waits until it acts on that. An owner
    /// that cannot be asked is replaced only once its lease is not fresh, and the next owner knows the change. The former
    /// one may still send earlier records to sessions that were following the stream before.
    ///
    /// Until then the owner serves the stream as it was. So whoever finds in the metadata that records or a stream are
    /// gone calls this before a client is told: no later answer may have them again.
    pub(crate) async fn refresh(&self, stream: &StreamRecord) -> Result<(), ServiceError> {
        let applied = self.meta.applied_index();
        let mut search = Search::new(OWNER_TIMEOUT);
        loop {
            let open = match self.meta.state().stream_by_id(stream.id) {
                Ok(Some(StreamRecord { open: Some(open), .. })) => open,
                Ok(_) => return Ok(()),
                Err(error) => return Err(read_error(&error.into())),
            };
            let has_owner = self.meta.state().channel_owner(open.channel);
            let owner = has_owner.and_then(|owner| Ok((owner, self.channels.get(open.channel)?)));
            let refused = match owner.map_err(|error| read_error(&error.into()))? {
                (_, Some(channel)) => match channel.refresh(stream.id, applied).await {
                    Ok(()) => return Ok(()),
                    Err(refused) => refused,
                },
                // This node takes the channel over, and may have read the metadata before the change.
                (Some(_), None) => Refusal::Stopped,
                // A former owner that is cut off acknowledges appends until its epoch is sealed.
                (None, None) if self.may_have_writer(open.channel)? => Refusal::Stopped,
                // Nobody answers for the stream, and the next owner will know the change.
                (None, None) => return Ok(()),
            };
            if refused.is_elsewhere() {
                // The change is in the metadata, so the refusal's "not applied" would be wrong.
                search.again(self, refused).await.map_err(|_| {
                    let why = "the change is stored, but the stream's owner has not confirmed it yet; retry";
                    ServiceError::new(ErrorCode::Unavailable, why)
                })?;
            } else {
                // The stream is not open there, so no old metadata are in use.
                return Ok(());
            }
        }
    }

    fn may_have_writer(&self, channel: millrace_api::id::ChannelId) -> Result<bool, ServiceError> {
        let record = self.meta.state().channel(channel);
        let mut epochs = record
            .map_err(|error| read_error(&error.into()))?
            .into_iter()
            .flat_map(|it| it.epochs);
        Ok(epochs.any(|(_, it)| it.activated && it.seal.is_none()))
    }
}

fn config_of(stream: StreamRecord) -> Named<ResolvedStreamConfig> {
    Named {
        config: stream.config,
        class_name: stream.class_name,
    }
}

pub(crate) fn stream_not_found(name: &StreamName) -> ServiceError {
    ServiceError::new(
        ErrorCode::StreamNotFound,
        format!("stream {name:?} does not exist"),
    )
}
