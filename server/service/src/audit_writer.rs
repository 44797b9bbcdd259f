//! Writes the audit's events, as any client would.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use millrace_api::batch::AppendBatch;
use millrace_api::config::{
    Named, Patch, RetentionPolicy, StreamConfig, StreamReconfiguration, TimestampingMode,
};
use millrace_api::error::ErrorCode;
use millrace_api::id::NodeId;
use millrace_api::limits::{BATCH_METERED_BYTES_MAX, BATCH_RECORDS_MAX};
use millrace_api::name::{BasinName, RequestToken, StreamName};
use millrace_api::proto::{AppendInput, AppendRecord};
use millrace_server_base::env::Env;
use millrace_server_base::error::ServiceError;
use millrace_server_base::patience::{MayPass, retry};
use millrace_server_base::shared_settings::Keep;

use crate::audit::{Audit, Event, Queue, Queued};
use crate::context::RequestContext;
use crate::operations::Frontend;
use crate::operations::types::{CreateBasin, CreateStream};

const STREAM: &str = "events";
/// With it the basin was created: one that somebody else has created is not written to.
const REQUEST_TOKEN: &str = "the-audit-of-millrace";
/// How long events are kept unless `audit-retention` is set: as long as what is known of usage.
const KEPT: Duration = Duration::from_secs(400 * 24 * 60 * 60);
/// Metered bytes of a record beside its body.
const RECORD_OVERHEAD: usize = 8;
/// The first pause between two attempts to write, which then doubles. A stopping node has little time.
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// Why there can be no audit.
#[derive(Debug, thiserror::Error)]
pub enum AuditError {
    #[error("basin {0} already exists and is not an audit basin: choose another name")]
    Taken(BasinName),
    #[error("failed to create basin {basin}: {cause}")]
    Failed { basin: BasinName, cause: ServiceError },
}

impl MayPass for AuditError {
    fn may_pass(&self) -> bool {
        matches!(self, Self::Failed { cause, .. } if cause.may_pass())
    }
}

pub struct Writer {
    basin: BasinName,
    events: Queue,
}

impl Writer {
    /// An audit log in this basin, and its writer.
    pub fn new(basin: BasinName, node: NodeId, env: Env) -> (Audit, Self) {
        let (audit, events) = Audit::new(basin.clone(), node, env);
        (audit, Self { basin, events })
    }

    /// Creates the basin and the stream, if they are not there. Without a `retention` the stream keeps the one it has.
    pub async fn prepare(&self, frontend: &Frontend, retention: Option<Keep>) -> Result<(), AuditError> {
        retry(|| self.create(frontend, retention)).await
    }

    async fn create(&self, frontend: &Frontend, retention: Option<Keep>) -> Result<(), AuditError> {
        let ctx = RequestContext::internal();
        let token = Some(RequestToken::new(REQUEST_TOKEN).expect("it is a token"));
        let plain = CreateBasin {
            in_this_cluster: true,
            ..CreateBasin::default()
        };
        let basin = CreateBasin {
            request_token: token.clone(),
            ..plain.clone()
        };
        let failed = |cause| AuditError::Failed {
            basin: self.basin.clone(),
            cause,
        };
        match frontend.create_basin(ctx, self.basin.clone(), basin).await {
            Err(error) if is_taken(&error) => return Err(AuditError::Taken(self.basin.clone())),
            created => created.map_err(failed)?,
        };
        // Earlier releases let clients give it a cipher, defaults and streams that reads create.
        let plain = frontend.ensure_basin(ctx, self.basin.clone(), plain);
        plain.await.map_err(failed)?;
        let config = StreamConfig {
            retention: Some(retention_after(RetentionPolicy::Age(KEPT.as_secs()), retention)),
            ..StreamConfig::default()
        };
        let stream = CreateStream {
            config: Named::from(config),
            request_token: token,
        };
        match frontend
            .create_stream(ctx, &self.basin, stream_name(), stream)
            .await
        {
            // Another release may have created it in another way.
            Err(error) if !is_taken(&error) => Err(failed(error)),
            _ => configure(frontend, &self.basin, retention).await.map_err(failed),
        }
    }

    /// Writes until it is dropped, all that has come meanwhile at once.
    pub async fn run(mut self, frontend: Arc<Frontend>) {
        let mut events: Vec<Queued> = Vec::new();
        while self.events.recv_many(&mut events, BATCH_RECORDS_MAX).await > 0 {
            let records = events
                .iter()
                .filter_map(|it| it.event.as_ref())
                .map(record)
                .collect();
            for batch in batches(records) {
                self.write(&frontend, batch).await;
            }
            // Frees their places.
            for written in events.drain(..).filter_map(|it| it.written) {
                let _ = written.send(());
            }
        }
    }

    async fn write(&self, frontend: &Frontend, batch: AppendBatch) {
        let (mut silent, mut pause) = (false, PAUSE_MIN);
        while let Err(error) = frontend
            .append(
                RequestContext::internal(),
                &self.basin,
                &stream_name(),
                batch.clone(),
            )
            .await
        {
            if !silent && !frontend.draining() {
                tracing::warn!(%error, "failed to write the audit log; events are queued for retry");
                silent = true;
            }
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(PAUSE_MAX);
        }
    }
}

/// Sets the retention, and undoes what earlier releases let clients set that would refuse events or delete the stream.
pub async fn configure(
    frontend: &Frontend,
    basin: &BasinName,
    retention: Option<Keep>,
) -> Result<(), ServiceError> {
    let stream = stream_name();
    let config = frontend.stream_config(basin, &stream).await?.config;
    if retention.is_none()
        && let RetentionPolicy::Age(secs) = config.retention
        && secs < KEPT.as_secs()
    {
        tracing::warn!(
            %basin,
            retention_secs = secs,
            "the audit log keeps events for less than the default of 400 days; to change that, set \
             audit-retention on every voter, or on the standalone node"
        );
    }
    let mut change = StreamReconfiguration::default();
    let retention = retention_after(config.retention, retention);
    if retention != config.retention {
        change.retention = Patch::Set(retention);
    }
    if config.timestamping_mode == TimestampingMode::ClientRequire {
        change.timestamping_mode = Patch::Clear;
    }
    if config.delete_on_empty_min_age_secs > 0 {
        change.delete_on_empty_min_age_secs = Patch::Clear;
    }
    if change != StreamReconfiguration::default() {
        frontend
            .reconfigure_stream(RequestContext::internal(), basin, &stream, change.into(), None)
            .await?;
    }
    Ok(())
}

fn retention_after(current: RetentionPolicy, wanted: Option<Keep>) -> RetentionPolicy {
    match (wanted, current) {
        (Some(Keep::Exactly(age)), _) => RetentionPolicy::Age(age.as_secs()),
        (Some(Keep::AtLeast(age)), RetentionPolicy::Age(secs)) => {
            RetentionPolicy::Age(secs.max(age.as_secs()))
        }
        _ => current,
    }
}

fn stream_name() -> StreamName {
    StreamName::new(STREAM).expect("it is a name")
}

fn is_taken(error: &ServiceError) -> bool {
    error.kind() == ErrorCode::ResourceAlreadyExists.as_str()
}

fn record(event: &Event) -> AppendRecord {
    AppendRecord {
        body: Bytes::from(serde_json::to_vec(event).expect("an event has nothing but text")),
        ..AppendRecord::default()
    }
}

/// Splits no more records than a batch may have, so that each part has no more bytes than it may have.
pub(crate) fn batches(records: Vec<AppendRecord>) -> Vec<AppendBatch> {
    let mut inputs: Vec<AppendInput> = Vec::new();
    let mut room = 0;
    for record in records {
        let bytes = RECORD_OVERHEAD + record.body.len();
        if bytes > room {
            inputs.push(AppendInput::default());
            room = BATCH_METERED_BYTES_MAX;
        }
        room = room.saturating_sub(bytes);
        inputs.last_mut().expect("one was added").records.push(record);
    }
    let batch = |input| AppendBatch::from_proto(input).expect("events are short");
    inputs.into_iter().map(batch).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_events_are_split_into_batches_that_fit() {
        let batches_of = |len: usize, count: usize| {
            let record = AppendRecord {
                body: vec![b'x'; len].into(),
                ..AppendRecord::default()
            };
            batches(vec![record; count]).len()
        };
        assert_eq!(batches_of(200, BATCH_RECORDS_MAX), 1);
        assert_eq!(batches_of(8192 - RECORD_OVERHEAD, 128), 1);
        assert_eq!(batches_of(8192 - RECORD_OVERHEAD, 129), 2);
        assert_eq!(batches_of(8192, BATCH_RECORDS_MAX), 8);
    }
}
