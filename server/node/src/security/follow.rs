//! Keeps a running node at the settings that it has to enforce, and the cluster at those of its voters.

use std::sync::Arc;
use std::time::Duration;

use millrace_api::bug::{Bug, planted};
use millrace_api::name::BasinName;
use millrace_metadata::record::Security;
use millrace_raft::error::MetaError;
use millrace_server_base::env::Env;
use millrace_server_base::lifecycle::Lifecycle;
use millrace_server_base::patience::MayPass;
use millrace_server_base::runner::{Phase, Tasks};
use millrace_server_base::shared_settings::{Keep, SharedSettings};
use millrace_server_service::audit::Audit;
use millrace_server_service::audit_writer::{self, Writer};
use millrace_server_service::auth::Tokens;
use millrace_server_service::operations::Frontend;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::Policy;

/// Time between two looks at this node's metadata.
const INTERVAL: Duration = Duration::from_millis(200);
/// Before an audit basin is tried again that could not be used.
const AUDIT_PAUSE: Duration = Duration::from_secs(60);
/// How long a start waits for the cluster's audit log. Creating it may need the account's home.
const AUDIT_START_TIMEOUT: Duration = Duration::from_secs(30);

pub struct Follower {
    pub policy: Policy,
    pub tokens: Arc<Tokens>,
    pub env: Env,
    /// The node's own audit basin, unless the cluster has another one.
    pub audit: Option<BasinName>,
    pub settings: SharedSettings,
}

impl Follower {
    /// The node enforces the cluster's settings when this returns, and follows them. Call it when the node's own audit
    /// basin exists, if it has one.
    pub async fn start(
        self,
        frontend: &Arc<Frontend>,
        lifecycle: &Lifecycle,
        tasks: &Tasks,
    ) -> Result<(), MetaError> {
        let Self {
            policy,
            tokens,
            env,
            audit,
            settings,
        } = self;
        let mut auditing = Auditing {
            basin: audit,
            policy: policy.clone(),
            frontend: frontend.clone(),
            env,
            retention: None,
            settings,
            writers: JoinSet::new(),
        };
        let pause = timeout(AUDIT_START_TIMEOUT, auditing.step())
            .await
            .unwrap_or(INTERVAL);
        let mut enforcing = Enforcing {
            last: policy.own.clone(),
            policy: policy.clone(),
            tokens,
            lifecycle: lifecycle.clone(),
        };
        enforcing.step()?;
        // Apart, because the other two wait for a leader.
        tasks.spawn("security", Phase::Last, |_| enforcing.run());
        tasks.spawn("security-audit", Phase::Channels, |_| auditing.run(pause));
        tasks.spawn("security-record", Phase::Drain, |_| {
            record(policy, lifecycle.clone())
        });
        Ok(())
    }
}

/// Records this node's settings once the cluster is finalized, or the node is promoted.
async fn record(policy: Policy, lifecycle: Lifecycle) {
    lifecycle.readied().await;
    loop {
        if let Err(error) = policy.raise(&policy.own).await {
            tracing::warn!(%error, "failed to record this node's security settings; will retry");
        }
        sleep(INTERVAL).await;
    }
}

/// Whether tokens are required.
struct Enforcing {
    policy: Policy,
    tokens: Arc<Tokens>,
    lifecycle: Lifecycle,
    last: Security,
}

impl Enforcing {
    async fn run(mut self) {
        loop {
            sleep(INTERVAL).await;
            // An error: the metadata cannot be read, which ends the node. Until then nothing changes.
            let _ = self.step();
        }
    }

    fn step(&mut self) -> Result<(), MetaError> {
        let mut now = self.policy.enforced()?;
        now.tokens |= self.lifecycle.leader_requires_tokens() && !planted(Bug::SecurityOwn);
        self.tokens.require(now.tokens, now.metrics);
        if now != self.last {
            tracing::warn!(configured = %self.policy.own, enforced = %now, "adopted the cluster's security settings");
            self.last = now;
        }
        Ok(())
    }
}

/// Where the audit log is written.
struct Auditing {
    policy: Policy,
    frontend: Arc<Frontend>,
    env: Env,
    basin: Option<BasinName>,
    settings: SharedSettings,
    /// What this node has last applied to the log in `basin`.
    retention: Option<Keep>,
    writers: JoinSet<()>,
}

impl Auditing {
    async fn run(mut self, mut pause: Duration) {
        loop {
            sleep(pause).await;
            if let Some(Err(error)) = self.writers.try_join_next() {
                panic!("the audit log's writer failed: {error}");
            }
            pause = self.step().await.max(self.follow_retention().await);
        }
    }

    /// Applies `audit-retention` when the voters' values or the voters change. Returns the time until the next step.
    async fn follow_retention(&mut self) -> Duration {
        let Some(basin) = &self.basin else { return INTERVAL };
        let read = || self.policy.audit_retention(&self.settings).unwrap_or_default();
        if read() == self.retention || self.policy.meta.linearize().await.is_err() {
            return INTERVAL;
        }
        // Read again for each attempt, because a voter may have declared a longer time meanwhile.
        let wanted = read();
        if wanted.is_some()
            && let Err(error) = audit_writer::configure(&self.frontend, basin, wanted).await
        {
            if error.may_pass() {
                return INTERVAL;
            }
            tracing::warn!(%error, "failed to apply audit-retention; will retry");
            return AUDIT_PAUSE;
        }
        self.retention = wanted;
        INTERVAL
    }

    /// Returns the time until the next step. A basin that cannot be used does not end the node: no node would start any
    /// more, and none could change the setting.
    async fn step(&mut self) -> Duration {
        let wanted = match self.policy.enforced() {
            Ok(enforced) if enforced.audit != self.basin => enforced.audit,
            Ok(_) | Err(_) => return INTERVAL,
        };
        let mut next = Audit::default();
        if let Some(basin) = &wanted {
            let (audit, writer) = Writer::new(basin.clone(), self.policy.meta.node(), self.env.clone());
            self.retention = self.policy.audit_retention(&self.settings).unwrap_or_default();
            if let Err(error) = writer.prepare(&self.frontend, self.retention).await {
                tracing::error!(%error, "failed to open the cluster's audit log; will retry");
                return AUDIT_PAUSE;
            }
            self.writers.spawn(writer.run(self.frontend.clone()));
            next = audit;
        }
        self.frontend.audit().switch_to(&next);
        self.basin = wanted;
        INTERVAL
    }
}
