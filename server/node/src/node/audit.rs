//! What a start and a stop do for the audit log.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use millrace_api::name::{AccessTokenId, BasinName};
use millrace_raft::error::MetaError;
use millrace_raft::group::Meta;
use millrace_server_base::patience::retry;
use millrace_server_base::runner::Phase;
use millrace_server_base::shared_settings::Keep;
use millrace_server_maintenance::runner::{BackgroundTask, Round, RoundResult};
use millrace_server_service::audit::{Actor, Audit, Run, Subject};
use millrace_server_service::audit_writer::{AuditError, Writer};
use millrace_server_service::operations::Frontend;
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};

use super::{Components, NodeContext, NodeError};
use crate::security::Follower;

/// How long a start waits for the audit log, in an account and otherwise. It then serves, and queues the events.
const HOME_TIMEOUT: Duration = Duration::from_secs(5);
const OPEN_TIMEOUT: Duration = Duration::from_secs(30);
const PAUSE: Duration = Duration::from_secs(1);
/// Between attempts while another basin has the log's name.
const TAKEN_PAUSE: Duration = Duration::from_secs(10);
/// How long a stopping node waits for its events, before it drains and again after its last request.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);
const GAPS_INTERVAL: Duration = Duration::from_secs(1);

/// The basin of the node's first audit log, and why that is not open yet.
type Obstacle = Arc<Mutex<Option<(BasinName, String)>>>;

/// Reports the events that crashes may have lost, and fails while the log is not open.
struct Gaps {
    run: Run,
    audit: Audit,
    obstacle: Obstacle,
}

#[async_trait]
impl BackgroundTask for Gaps {
    const NAME: &'static str = "audit";

    async fn wait(&mut self) {
        sleep(GAPS_INTERVAL).await;
    }

    async fn run(&mut self, round: &Round) -> RoundResult {
        let obstacle = self.obstacle.lock().clone();
        // The cluster may have changed to another log.
        if let Some((_, why)) = obstacle.filter(|(basin, _)| self.audit.is_in(basin)) {
            round.fail(0, why);
            return Ok(());
        }
        Ok(self.run.report_ended(&self.audit).await?)
    }
}

/// Call it before the first change that a start can make, which is to the root token.
pub(super) async fn begin_run(context: &NodeContext) -> Result<Run, MetaError> {
    let run = Run::new(context.meta.clone(), &context.env);
    let recorded = context.meta.state().security()?.and_then(|it| it.audit);
    let is_audited = context.config.audit.is_some() || (context.in_cluster && recorded.is_some());
    // The others replace no root token, and each of their failed starts would leave a run of its own.
    if is_audited && !context.role.is_transient() {
        retry(|| run.open()).await?;
    }
    Ok(run)
}

/// Closes the run of a start that failed before it could cause an event. If that fails, the log reports a possible gap.
pub(super) async fn abandon(run: &Run) {
    let _ = timeout(STOP_TIMEOUT, run.close()).await;
}

/// Writes the queued events while the other nodes still serve, in case they are stopping too.
pub(super) async fn flush(audit: &Audit) {
    // `finish` reports what remains.
    let _ = timeout(STOP_TIMEOUT, audit.flush()).await;
}

/// Writes the last events, after the last request and before the channels stop.
pub(super) async fn finish(audit: &Audit, run: &Run) {
    if timeout(STOP_TIMEOUT, audit.finish()).await != Ok(true) {
        tracing::warn!("timed out writing the audit log; its latest events may be lost");
    } else if !matches!(timeout(STOP_TIMEOUT, run.close()).await, Ok(Ok(()))) {
        tracing::info!("failed to record that the audit log is complete; it will report a possible gap");
    }
}

/// An audit log whose events are queued until the node can append.
pub(super) struct PendingLog {
    basin: BasinName,
    writer: Writer,
    obstacle: Obstacle,
}

impl PendingLog {
    /// Retries until the log exists, for example while its basin or stream is being deleted. Fails only if the name
    /// belongs to another basin.
    async fn open(&self, frontend: &Frontend, retention: Option<Keep>) -> Result<(), AuditError> {
        let mut has_warned = false;
        loop {
            let prepared = self.writer.prepare(frontend, retention).await;
            let why = prepared.as_ref().err().map(ToString::to_string);
            *self.obstacle.lock() = why.map(|why| (self.basin.clone(), why));
            match prepared {
                Err(error @ AuditError::Failed { .. }) => {
                    if !std::mem::replace(&mut has_warned, true) {
                        tracing::warn!(%error, "cannot open the audit log yet; will retry");
                    }
                }
                done => return done,
            }
            sleep(PAUSE).await;
        }
    }

    /// The obstacle may pass only once this node serves: the account's home may need it, or forks may hold the name.
    async fn open_later(self, frontend: Arc<Frontend>, retention: Option<Keep>) {
        tracing::warn!(basin = %self.basin, "the audit log is not created yet; queueing its events and retrying");
        let mut has_logged = false;
        while let Err(error) = self.open(&frontend, retention).await {
            if !std::mem::replace(&mut has_logged, true) {
                tracing::error!(%error, "failed to open the audit log; will retry");
            }
            sleep(TAKEN_PAUSE).await;
        }
        self.writer.run(frontend).await;
    }
}

/// In a cluster, the settings of `security` replace the node's own.
pub(super) fn new(context: &NodeContext, security: Option<&Follower>) -> (Audit, Option<PendingLog>) {
    let basin = match security {
        Some(security) => security.audit.clone(),
        None => context.config.audit.clone(),
    };
    let Some(basin) = basin else {
        return (Audit::default(), None);
    };
    let (audit, writer) = Writer::new(basin.clone(), context.node, context.env.clone());
    let why = "the audit log is not created yet".to_owned();
    let obstacle = Arc::new(Mutex::new(Some((basin.clone(), why))));
    let log = PendingLog {
        basin,
        writer,
        obstacle,
    };
    (audit, Some(log))
}

impl Components<'_> {
    /// Starts writing the node's audit log, then following the cluster's security settings, which may name another log.
    pub async fn start_audit(
        &self,
        log: Option<PendingLog>,
        security: Option<Follower>,
        run: &Run,
        has_new_root: bool,
    ) -> Result<(), NodeError> {
        let (context, frontend, tasks) = (self.context, &self.frontend, &self.context.tasks);
        let obstacle = log.as_ref().map(|log| log.obstacle.clone()).unwrap_or_default();
        if let Some(log) = log {
            let retention = match &security {
                Some(security) => security.policy.audit_retention(&context.shared_settings)?,
                None => context.config.audit_retention.map(Keep::Exactly),
            };
            let is_joined = matches!(context.clusters.account(), Ok(Some(_)));
            // The background tasks have not started, and the log may wait for its name to be freed.
            let deletion = async {
                sleep(PAUSE).await;
                tasks.runner().run(self.deletion()).await
            };
            tokio::select! {
                biased;
                opened = log.open(frontend, retention) => {
                    opened?;
                    tasks.spawn("audit-writer", Phase::Channels, |_| log.writer.run(frontend.clone()));
                }
                () = sleep(if is_joined { HOME_TIMEOUT } else { OPEN_TIMEOUT }) => {
                    tasks.spawn("audit-writer", Phase::Channels, |_| log.open_later(frontend.clone(), retention));
                }
                never = deletion => match never {},
            }
        }
        if let Some(security) = security {
            security.start(frontend, &context.lifecycle, tasks).await?;
        }
        if frontend.audit().is_on() {
            retry(|| run.open()).await?;
        }
        let gaps = Gaps {
            run: run.clone(),
            audit: frontend.audit().clone(),
            obstacle,
        };
        tasks.spawn_rounds(gaps);
        if has_new_root {
            note_root_secret(frontend.audit()).await;
        }
        Ok(())
    }
}

fn root_id() -> AccessTokenId {
    AccessTokenId::new("root").expect("it is short")
}

/// The hash of the root token's secret, if there is one.
pub(super) fn root_secret(meta: &Meta) -> Result<Option<[u8; 32]>, MetaError> {
    let token = meta.state().at_once(|state| state.access_token(&root_id()))?;
    Ok(token.map(|token| token.secret_hash))
}

/// Records that this start has installed or replaced the root token's secret.
async fn note_root_secret(audit: &Audit) {
    let subject = Subject::access_token(&root_id());
    let entry = audit.begin(Actor::default(), "install-root-token", subject).await;
    // It has happened already, and cannot fail.
    let _ = entry
        .around(std::future::ready(Ok::<(), ()>(())), |_| false)
        .await;
}
