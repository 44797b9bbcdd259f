//! The settings `auth`, `auth-metrics` and `audit` belong to the cluster.
//!
//! ```text
//!  a voter's settings ─► RaiseSecurity ─┐
//!  an operator ────────► SetSecurity ───┴─► metadata ─┐
//!  until an operator sets them: the voters' answers ──┼─► what a node enforces
//!                                  its own settings ──┘
//! ```
//!
//! - A node enforces whatever its own settings or the cluster's require. Only an operator weakens the cluster's.
//! - Only voters raise them, and only when their start can no longer fail, so that neither a stray frontend nor a
//!   misconfigured voter that never serves locks the clients of all nodes out.
//! - A node's replica is current when it starts, because it has waited for a quorum. Later, heartbeats also say whether
//!   tokens are required, in case the replica falls behind. A node that reaches no leader keeps what it enforces.
//!
//! A standalone node goes by its own settings.

mod follow;
mod peers;

use millrace_api::bug::{Bug, planted};
use millrace_metadata::command::RaiseSecurity;
use millrace_metadata::record::Security;
use millrace_raft::error::MetaError;
use millrace_raft::group::Meta;

pub use self::follow::Follower;
use millrace_server_base::env::Env;
use millrace_server_base::patience::retry;
use millrace_server_base::shared_settings::{Keep, Setting, SharedSettings};

use crate::config::{AuthConfig, ClusterConfig, NodeConfig};

#[derive(Debug, thiserror::Error)]
pub enum SecurityError {
    #[error("failed to ask the voters for their security settings: {0}")]
    Ask(String),
    #[error("metadata: {0}")]
    Meta(#[from] MetaError),
}

/// What a node's own settings say.
pub fn configured(config: &NodeConfig) -> Security {
    Security {
        tokens: config.auth.requires_tokens(),
        metrics: matches!(config.auth, AuthConfig::Tokens { metrics: true, .. }),
        audit: config.audit.clone(),
    }
}

/// Whether a node was ever started with `auth = tokens` on these metadata.
pub fn has_had_tokens(meta: &Meta) -> Result<bool, MetaError> {
    Ok(meta.state().at_once(|state| state.has_had_root_token())?)
}

pub fn is_voter(meta: &Meta) -> bool {
    let members = meta.members();
    members
        .iter()
        .any(|member| member.voter && member.node == meta.node())
}

/// What one node of a cluster has to enforce.
#[derive(Clone)]
pub struct Policy {
    meta: Meta,
    own: Security,
    /// What the voters' settings required when this node started. Counts until an operator sets the cluster's: voters
    /// record theirs one by one, and the weaker may be first.
    of_voters: Security,
}

impl Policy {
    /// Call it when the replica is current and, if the node's settings require tokens, there is a root token.
    pub async fn learn(
        own: Security,
        cluster: &ClusterConfig,
        meta: &Meta,
        env: &Env,
    ) -> Result<Self, SecurityError> {
        let mut policy = Self {
            meta: meta.clone(),
            own,
            of_voters: Security::default(),
        };
        if !policy.is_set()? {
            let known = policy.recorded()?.unwrap_or_default().with(&policy.own);
            policy.of_voters = peers::ask(&known, cluster, meta, env).await?;
        }
        Ok(policy)
    }

    fn recorded(&self) -> Result<Option<Security>, MetaError> {
        Ok(self.meta.state().security()?)
    }

    fn is_set(&self) -> Result<bool, MetaError> {
        Ok(self.meta.state().is_security_set()?)
    }

    /// Records this node's settings for the cluster, if it may. The last step of a start that can fail.
    pub async fn record(&self) -> Result<(), MetaError> {
        retry(|| self.raise(&self.own)).await
    }

    pub fn is_voter(&self) -> bool {
        is_voter(&self.meta)
    }

    /// `None` leaves it unchanged. Only voters change it.
    pub fn audit_retention(&self, settings: &SharedSettings) -> Result<Option<Keep>, MetaError> {
        Ok(settings
            .keep(Setting::AuditRetention)?
            .filter(|_| self.is_voter()))
    }

    /// Adds `wanted` to the cluster's settings, if they lack some of it and this node may.
    async fn raise(&self, wanted: &Security) -> Result<(), MetaError> {
        let before = self.recorded()?.unwrap_or_default();
        if before.covers(wanted) || !self.is_voter() {
            return Ok(());
        }
        self.meta.propose(RaiseSecurity(wanted.clone())).await?;
        tracing::info!(security = %before.with(wanted), "recorded this node's security settings for the whole cluster");
        Ok(())
    }

    pub fn enforced(&self) -> Result<Security, MetaError> {
        Ok(match self.recorded()? {
            Some(_) if planted(Bug::SecurityOwn) => self.own.clone(),
            Some(recorded) if self.is_set()? => recorded.with(&self.own),
            Some(recorded) => recorded.with(&self.own).with(&self.of_voters),
            None => self.own.with(&self.of_voters),
        })
    }

    /// How this node's settings differ from the cluster's, and what to do about it.
    pub fn difference(&self) -> Result<Option<String>, MetaError> {
        let cluster = match self.recorded()? {
            Some(recorded) => recorded,
            None if !self.own.covers(&self.of_voters) => self.of_voters.clone(),
            // The voters would have recorded anything else.
            None if !self.is_voter() => Security::default(),
            None => return Ok(None),
        };
        Ok((cluster != self.own).then(|| {
            format!(
                "its security settings ({}) differ from the cluster's ({cluster}), and the stricter ones \
                 apply; correct the settings, or see `millrace cluster security --help`",
                self.own
            )
        }))
    }
}
