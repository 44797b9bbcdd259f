//! Writes the audit's events, as any client would.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use millrace_api::batch::AppendBatch;
use millrace_api::config::{Named, RetentionPolicy, StreamConfig};
use millrace_api::error::ErrorCode;
use millrace_api::name::{BasinName, RequestToken, StreamName};
use millrace_api::proto::{AppendInput, AppendRecord};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use super::Event;
use crate::error::ServiceError;
use crate::frontend::service::Frontend;
use crate::frontend::service::types::{CreateBasin, CreateStream};
use crate::patience::{MayPass, retry};

const STREAM: &str = "events";
/// With it the basin was created: one that somebody else has created is not written to.
const REQUEST_TOKEN: &str = "the-audit-of-millrace";
/// How long events are kept unless somebody configures the stream: as long as what is known of usage.
const KEPT: Duration = Duration::from_secs(400 * 24 * 60 * 60);
/// Events in one batch: with the longest names, all of them escaped, they still fit.
const EVENTS_MAX: usize = 200;
/// Before events are written again that could not be.
const PAUSE: Duration = Duration::from_secs(1);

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
    events: mpsc::Receiver<Event>,
}

impl Writer {
    pub(super) fn new(basin: BasinName, events: mpsc::Receiver<Event>) -> Self {
        Self { basin, events }
    }

    /// Creates the basin and the stream, if they are not there.
    pub async fn prepare(&self, frontend: &Frontend) -> Result<(), AuditError> {
        retry(|| self.create(frontend)).await
    }

    async fn create(&self, frontend: &Frontend) -> Result<(), AuditError> {
        let token = Some(RequestToken::new(REQUEST_TOKEN).expect("it is a token"));
        let basin = CreateBasin {
            request_token: token.clone(),
            ..CreateBasin::default()
        };
        let failed = |cause| AuditError::Failed {
            basin: self.basin.clone(),
            cause,
        };
        match frontend.create_basin(self.basin.clone(), basin).await {
            Err(error) if is_taken(&error) => return Err(AuditError::Taken(self.basin.clone())),
            created => created.map_err(failed)?,
        };
        let config = StreamConfig {
            retention: Some(RetentionPolicy::Age(KEPT.as_secs())),
            ..StreamConfig::default()
        };
        let stream = CreateStream {
            config: Named::from(config),
            request_token: token,
        };
        match frontend.create_stream(&self.basin, self.stream(), stream).await {
            // Another release may have created it in another way.
            Err(error) if !is_taken(&error) => Err(failed(error)),
            _ => Ok(()),
        }
    }

    fn stream(&self) -> StreamName {
        StreamName::new(STREAM).expect("it is a name")
    }

    /// Writes until cancelled, all that has come meanwhile at once.
    pub async fn run(mut self, frontend: Arc<Frontend>, stop: CancellationToken) {
        let mut events = Vec::new();
        let written = async {
            while self.events.recv_many(&mut events, EVENTS_MAX).await > 0 {
                let batch = batch(&events);
                let mut silent = false;
                while let Err(error) = frontend.append(&self.basin, &self.stream(), batch.clone()).await {
                    if !silent {
                        tracing::warn!(%error, "failed to write the audit log; events are queued for retry");
                        silent = true;
                    }
                    tokio::time::sleep(PAUSE).await;
                }
                events.clear();
            }
        };
        stop.run_until_cancelled(written).await;
    }

    #[cfg(test)]
    pub(super) fn waiting(&mut self) -> Vec<Event> {
        std::iter::from_fn(|| self.events.try_recv().ok()).collect()
    }
}

fn is_taken(error: &ServiceError) -> bool {
    error.kind() == ErrorCode::ResourceAlreadyExists.as_str()
}

fn batch(events: &[Event]) -> AppendBatch {
    let record = |event| AppendRecord {
        body: Bytes::from(serde_json::to_vec(event).expect("an event has nothing but text")),
        ..AppendRecord::default()
    };
    let input = AppendInput {
        records: events.iter().map(record).collect(),
        ..AppendInput::default()
    };
    AppendBatch::from_proto(input).expect("events are short")
}

#[cfg(test)]
mod tests {
    use millrace_api::id::NodeId;
    use millrace_api::limits::{ACCESS_TOKEN_ID_LEN_MAX, BASIN_NAME_LEN_MAX, STREAM_NAME_LEN_MAX};
    use millrace_api::name::AccessTokenId;

    use super::*;
    use crate::env::Env;
    use crate::frontend::audit::{Audit, Subject};

    #[test]
    fn the_longest_events_fit_into_a_batch() {
        let basin = BasinName::new("b".repeat(BASIN_NAME_LEN_MAX)).unwrap();
        let (audit, mut writer) = Audit::new(basin.clone(), NodeId(u64::MAX), Env::system());
        let by = AccessTokenId::new("\u{1}".repeat(ACCESS_TOKEN_ID_LEN_MAX)).unwrap();
        let stream = StreamName::new("\u{1}".repeat(STREAM_NAME_LEN_MAX)).unwrap();
        let refused = ServiceError::new(ErrorCode::PermissionDenied, "no");
        let subject = || Subject {
            access_token: Some(by.clone()),
            ..Subject::stream(&basin, &stream)
        };
        audit.refused(Some(&by), None, subject, &refused);
        let event = writer.waiting().remove(0);
        batch(&vec![event; EVENTS_MAX]);
    }
}
