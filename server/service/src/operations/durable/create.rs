//! Creation. A stream that is created with records is whole or absent: it counts as missing until they are stored.
//!
//! A `PUT` that fails before its body is stored can leave an empty stream for about 20 seconds. S2's API shows it and
//! it counts toward `streams`, but reads get 404 and another `PUT` replaces it.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use millrace_api::batch::AppendBatch;
use millrace_api::bug::{Bug, planted};
use millrace_api::config::{Cipher, RetentionPolicy, StreamConfig};
use millrace_api::durable::{Conditions, ContentType, Expiry, Tags, parse_body};
use millrace_api::error::ErrorCode;
use millrace_api::id::StreamId;
use millrace_metadata::command::{CreateDurableStream, CreateMode, CreateStream, Outcome};
use millrace_metadata::query::{DurableSettings, StreamRecord};
use millrace_raft::error::MetaError;
use millrace_server_base::error::ServiceError;
use millrace_server_base::limits::{Charge, Limited, LimitedSession};
use tokio::time::{Instant, sleep};

use super::append::Target;
use super::{DELETED_WITH_FORKS, DurableError, Fork, StreamState};
use crate::audit::{Detail, Subject};
use crate::operations::expiry::Use;
use crate::operations::owner::OWNER_TIMEOUT;
use crate::operations::{Frontend, Lookup};

/// Time for another request to finish its creation, before a different one replaces it.
const REPLACE_AFTER: Duration = Duration::from_secs(1);
const PAUSE_MIN: Duration = Duration::from_millis(2);
const PAUSE_MAX: Duration = Duration::from_millis(200);

#[derive(Clone)]
pub struct Put {
    pub body: Bytes,
    /// A fork inherits these two unless they are set.
    pub content_type: Option<ContentType>,
    pub expiry: Option<Expiry>,
    pub closes: bool,
    pub fork: Option<Fork>,
}

impl Put {
    /// The first setting in which an existing stream differs from the request.
    fn difference(&self, settings: &DurableSettings) -> Option<&'static str> {
        let is_fork = self.fork.is_some();
        let content_type = self
            .content_type
            .clone()
            .or_else(|| (!is_fork).then(ContentType::default));
        let offset = self.fork.as_ref().and_then(|fork| fork.offset);
        if self.fork.as_ref().map(Fork::request) != settings.fork
            || offset.is_some_and(|it| !settings.tags.accepts(it))
        {
            Some("fork source or offset")
        } else if content_type.is_some_and(|it| !it.matches(&settings.content_type)) {
            Some("Content-Type")
        } else if self.expiry != settings.expiry && (self.expiry.is_some() || !is_fork) {
            Some("Stream-TTL or Stream-Expires-At")
        } else {
            None
        }
    }
}

/// One request to create a stream.
pub(crate) struct Creation<'a> {
    pub frontend: &'a Arc<Frontend>,
    pub lookup: Lookup<'a>,
    pub put: Put,
    pub limited: Option<Limited>,
    pub source_limits: Option<LimitedSession>,
}

/// What holds the name.
enum Holder {
    /// Nothing, or a deleted stream whose owner knows that.
    Nothing,
    Stream(StreamState),
    /// An unfinished fork, or something that changed while it was looked at.
    Changing,
}

/// The records of a `PUT`. They are charged before the stream is created, so that a refusal leaves no row.
struct FirstAppend {
    batch: AppendBatch,
    charge: Option<Charge>,
}

impl Creation<'_> {
    /// Returns the stream, and whether this request created it.
    pub async fn run(mut self) -> Result<(StreamState, bool), DurableError> {
        let (began, mut pause) = (Instant::now(), PAUSE_MIN);
        let mut source = None;
        while began.elapsed() < OWNER_TIMEOUT {
            let created = match self.holder().await? {
                Holder::Stream(state) if !state.is_unfinished() => return self.compare(state),
                Holder::Stream(StreamState { record, .. }) => {
                    if self.put.difference(&record.durable_settings()).is_none()
                        && let Some(batch) = self.first_append()?
                    {
                        self.finish(record.id, batch).await?
                    } else if began.elapsed() >= REPLACE_AFTER {
                        // The owner deactivates it if it is still empty.
                        self.frontend.refresh(&record).await?;
                        self.create(Some(record.id), &mut source).await?
                    } else {
                        None
                    }
                }
                Holder::Nothing => self.create(None, &mut source).await?,
                Holder::Changing => None,
            };
            if let Some(state) = created {
                return Ok((state, true));
            }
            sleep(pause).await;
            pause = (2 * pause).min(PAUSE_MAX);
        }
        let why = "another request is still creating or deleting a stream with this name; retry";
        Err(ServiceError::new(ErrorCode::Unavailable, why).into())
    }

    /// The answer if the stream already exists, which does not depend on the body.
    pub async fn find_existing(self) -> Result<Option<StreamState>, DurableError> {
        match self.holder().await? {
            Holder::Stream(state) if !state.is_unfinished() => Ok(Some(self.compare(state)?.0)),
            _ => Ok(None),
        }
    }

    async fn holder(&self) -> Result<Holder, DurableError> {
        let frontend = self.frontend;
        frontend.admit()?;
        frontend.metadata.linearize().await?;
        self.lookup.ctx.caller.check()?;
        let Some(found) = frontend.look_up(self.lookup.basin, self.lookup.stream)? else {
            return Ok(Holder::Nothing);
        };
        if found.deletion.is_some() {
            if !planted(Bug::NameReusedEarly) {
                frontend.refresh(&found).await?;
            }
            return match found.forks {
                0 => Ok(Holder::Nothing),
                _ => Err(DurableError::Conflict(DELETED_WITH_FORKS.into())),
            };
        }
        let holder = if found.is_forking() {
            let checked = frontend.check_deadline(found, Use::Inspection).await;
            checked.map(|_| Holder::Changing).map_err(DurableError::from)
        } else {
            frontend.inspect(self.lookup).await.map(Holder::Stream)
        };
        holder.or_else(|error| {
            if error.is_missing() {
                Ok(Holder::Changing)
            } else {
                Err(error)
            }
        })
    }

    fn compare(&self, state: StreamState) -> Result<(StreamState, bool), DurableError> {
        let closedness = (state.is_closed != self.put.closes).then_some("Stream-Closed");
        match self.put.difference(&state.settings()).or(closedness) {
            Some(what) => Err(DurableError::Differs(what)),
            None => Ok((state, false)),
        }
    }

    /// `None` if another stream has the name.
    async fn create(
        &mut self,
        replaces: Option<StreamId>,
        source: &mut Option<super::Reader>,
    ) -> Result<Option<StreamState>, DurableError> {
        if let Some(fork) = self.put.fork.clone() {
            let source = match source {
                Some(source) => source,
                None => source.insert(self.open_source(&fork).await?),
            };
            return Box::pin(self.fork(&fork, source, replaces)).await;
        }
        let batch = self.first_append()?;
        let mut command = self.command(replaces).await?;
        if batch.is_some()
            && matches!(self.put.expiry, Some(Expiry::AtMs(at_ms)) if at_ms <= command.create.now_ms)
        {
            return Err(DurableError::BadRequest(
                "Stream-Expires-At has passed, so the stream cannot be written or closed".into(),
            ));
        }
        command.settings.has_first_append = batch.is_some();
        if batch.as_ref().is_some_and(|it| !it.batch.has_only_commands()) {
            self.check_key(None)?;
        }
        match (self.propose(command).await?, batch) {
            (None, _) => Ok(None),
            (Some(record), Some(batch)) => self.finish(record.id, batch).await,
            (Some(record), None) => Ok(Some(StreamState {
                record: Arc::new(record),
                end: 0,
                is_closed: false,
            })),
        }
    }

    fn first_append(&self) -> Result<Option<FirstAppend>, DurableError> {
        let conditions = Conditions {
            is_first: true,
            ..Conditions::default()
        };
        let content_type = self.put.content_type.clone().unwrap_or_default();
        let Some(batch) = parse_body(&self.put.body, &content_type, self.put.closes, conditions)? else {
            return Ok(None);
        };
        let charge = self.limited.as_ref().map(|it| it.append(&batch)).transpose()?;
        Ok(Some(FirstAppend { batch, charge }))
    }

    /// `None` if another request has finished or replaced the stream.
    async fn finish(
        &self,
        stream: StreamId,
        FirstAppend { batch, charge }: FirstAppend,
    ) -> Result<Option<StreamState>, DurableError> {
        let charge = charge.map(Charge::sent);
        let sent = self
            .frontend
            .send_durable(self.lookup, Target::Only(stream), batch, None, Duration::ZERO)
            .await;
        let is_refused = match &sent {
            Err(DurableError::Service(error)) => !error.may_have_happened(),
            sent => sent.is_err(),
        };
        if let Some(charge) = charge.filter(|_| is_refused) {
            charge.refund();
        }
        match sent {
            Ok(appended) => Ok(Some(appended.state)),
            Err(DurableError::Service(ServiceError::SeqNumMismatch { .. })) => Ok(None),
            Err(error) if error.is_missing() => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Refuses a request that could not append to the new stream, before that exists.
    pub(super) fn check_key(&self, inherited: Option<Cipher>) -> Result<(), ServiceError> {
        let of_basin = self
            .frontend
            .metadata
            .basin(self.lookup.basin)?
            .config
            .stream_cipher;
        self.lookup.ctx.key.check_for_append(inherited.or(of_basin))
    }

    /// The command for an empty stream.
    pub(super) async fn command(
        &self,
        replaces: Option<StreamId>,
    ) -> Result<CreateDurableStream, ServiceError> {
        let (frontend, Lookup { basin, stream, .. }) = (self.frontend, self.lookup);
        frontend.require_room_for_stream()?;
        let most = frontend.stream_limit(basin).await?;
        let defaults = frontend.metadata.basin(basin)?.config.default_stream_config;
        let config = StreamConfig {
            retention: defaults.retention.or(Some(RetentionPolicy::Infinite)),
            delete_on_empty_min_age_secs: Some(0),
            ..StreamConfig::default()
        };
        let now_ms = match self.put.expiry {
            Some(Expiry::TtlSecs(_)) => frontend.clock.ttl_start_ms(),
            _ => frontend.clock.later_ms(),
        };
        let id = StreamId::new(now_ms, frontend.env.random_u128());
        Ok(CreateDurableStream {
            channel: frontend.first_channel(config.resolve(&defaults).storage_class, id),
            create: CreateStream {
                basin: basin.clone(),
                name: stream.clone(),
                id,
                config,
                class_name: None,
                mode: CreateMode::CreateOnly { request_key: None },
                now_ms,
            },
            settings: DurableSettings {
                content_type: self.put.content_type.clone().unwrap_or_default(),
                expiry: self.put.expiry,
                tags: Tags::of(id),
                fork: None,
                has_first_append: false,
            },
            most,
            replaces,
            start: 0,
            cipher: None,
        })
    }

    /// `None` if another stream has the name.
    pub(super) async fn propose(
        &self,
        command: CreateDurableStream,
    ) -> Result<Option<StreamRecord>, ServiceError> {
        let Lookup {
            ctx, basin, stream, ..
        } = self.lookup;
        let mut subject = Subject::stream(basin, stream);
        if let Some(fork) = &command.settings.fork {
            subject = subject.with(Detail::Fork {
                forked_from: fork.source.clone(),
            });
        }
        let arrival = self.frontend.ttls.arrival();
        let reply = self
            .frontend
            .metadata
            .propose(ctx, command, |reply| subject.provisioned(reply.outcome))
            .await;
        match &reply {
            Ok(reply) if reply.outcome == Outcome::Noop => {
                arrival.resolve();
                return Ok(None);
            }
            Ok(reply) => {
                self.frontend.hold(self.lookup, &reply.stream, Some(&arrival));
                arrival.resolve();
            }
            // There is no stream to hold.
            Err(MetaError::Refused(_)) => arrival.resolve(),
            Err(_) => drop(arrival),
        }
        Ok(Some(self.frontend.created(basin, stream, reply).await?.stream))
    }
}
