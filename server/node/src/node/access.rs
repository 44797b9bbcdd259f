//! Who may use the node, as it starts.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use millrace_metadata::command::RaiseSecurity;
use millrace_metadata::record::Security;
use millrace_raft::error::MetaError;
use millrace_raft::group::Meta;
use millrace_server_base::patience::retry;
use millrace_server_base::runner::Phase;
use millrace_server_protocols::listener::Server;
use millrace_server_service::auth::root::{self, RootTokenError};
use millrace_server_service::auth::{Auth, Tokens};

use super::NodeContext;
use crate::config::{AuthConfig, MetadataMode, NodeConfig, RootToken};
use crate::data_dir::{DataDir, metadata_in};
use crate::security::{self, Follower, Policy, SecurityError};

#[derive(Debug, thiserror::Error)]
pub enum AccessError {
    #[error(transparent)]
    RootToken(#[from] RootTokenError),
    #[error(transparent)]
    Security(#[from] SecurityError),
    #[error(
        "auth must be set to create a cluster on {0}, which other hosts may reach: use `--auth tokens` to require \
         access tokens, or `--auth none` to give full access to everyone who reaches it"
    )]
    Unchosen(SocketAddr),
    #[error("metadata: {0}")]
    Meta(#[from] MetaError),
}

/// Refuses a new standalone node that needs a choice of `auth`, before it writes anything. A member of a cluster cannot
/// tell yet whether it will found the cluster or join it.
pub fn check_new_data_dir(config: &NodeConfig) -> Result<(), AccessError> {
    let is_new = |dir: &Path| matches!(metadata_in(dir).try_exists(), Ok(false));
    if config.may_create
        || config.metadata != MetadataMode::Disk
        || !config.data_dir.as_deref().is_some_and(is_new)
    {
        return Ok(());
    }
    let unchosen = AccessError::Unchosen(config.http_addr);
    match &config.cluster {
        None => return Err(unchosen),
        Some(cluster) if cluster.peers.is_empty() => {}
        Some(_) => tracing::warn!("this node starts only if its cluster exists already: {unchosen}"),
    }
    Ok(())
}

/// Decides by the metadata what a missing `auth` means. Call it before the node registers its store.
pub fn settle_unset(config: &mut NodeConfig, meta: &Meta) -> Result<(), AccessError> {
    let Some(kept) = &config.kept_auth else {
        return Ok(());
    };
    let has_had_tokens = security::has_had_tokens(meta)?;
    let recorded = meta.state().security().map_err(MetaError::from)?;
    let keeps_tokens = match config.cluster {
        None => has_had_tokens || recorded.is_some_and(|it| it.tokens),
        // A standalone node that has just been given cluster settings, or a restored one, has recorded no choice yet.
        Some(_) => has_had_tokens && meta.members().len() == 1 && recorded.is_none(),
    };
    if keeps_tokens {
        tracing::info!("requiring access tokens, as this node has before; set auth = none to turn that off");
        config.auth = kept.clone();
    }
    let joins = config.cluster.as_ref().is_some_and(|it| it.peers.is_empty());
    if has_had_tokens || joins {
        return Ok(());
    }
    if !config.may_create && meta.state().zones().map_err(MetaError::from)?.is_empty() {
        return Err(AccessError::Unchosen(config.http_addr));
    }
    Ok(())
}

/// Has the node look at tokens from now on, if it is to, and be there for its operator when all are lost.
/// In a cluster, start the follower before the node serves.
pub async fn begin(
    context: &NodeContext,
    data_dir: Option<&DataDir>,
) -> Result<(Auth, Option<Follower>), AccessError> {
    let (config, env, meta) = (&context.config, &context.env, &context.meta);
    let account = meta.state().account().map_err(MetaError::from)?;
    if let Some(account) = account.as_ref().filter(|it| it.location != config.location) {
        tracing::warn!(configured = %config.location, joined_as = %account.location, "ignoring location, which cannot change within an account");
    }
    let is_member = account.is_some_and(|it| it.is_member());
    match &config.auth {
        AuthConfig::Tokens { .. } if is_member => {
            tracing::info!("using the access tokens of the account's home, and not this node's root token");
        }
        AuthConfig::Tokens { root_token, .. }
            if !security::is_voter(meta) && security::has_had_tokens(meta)? =>
        {
            let secret = match root_token {
                RootToken::Given(secret) => Some(secret.hash()),
                RootToken::File(path) => Some(root::read(path)?.hash()),
                RootToken::Generated => None,
            };
            if let Some(hash) = secret
                && meta
                    .state()
                    .access_token_like(&hash)
                    .map_err(MetaError::from)?
                    .is_none()
            {
                tracing::warn!(
                    "ignoring this node's root token, which is not the cluster's; only a voter replaces the root token"
                );
            }
        }
        AuthConfig::Tokens { root_token, .. } => {
            let is_durable = config.metadata == MetadataMode::Disk;
            match (root_token, data_dir) {
                (RootToken::Given(secret), _) => root::take_secret(meta, secret, "root-token").await?,
                (RootToken::File(path), Some(dir)) if is_durable => {
                    root::take(meta, path, &dir.root_token_hash()).await?;
                }
                (RootToken::File(path), _) => {
                    let secret = root::read(path)?;
                    root::take_secret(meta, &secret, "root-token-file").await?;
                }
                (RootToken::Generated, Some(dir)) => root::make(meta, env, &dir.root_token()).await?,
                // The settings refuse this.
                (RootToken::Generated, None) => {}
            }
        }
        AuthConfig::None if context.in_cluster => {}
        AuthConfig::None if context.clusters.requires_tokens() => {
            tracing::warn!("ignoring auth = none, because this node's account requires access tokens");
        }
        AuthConfig::None => {
            if security::has_had_tokens(meta)? {
                tracing::warn!(
                    "authentication is off, but this {} was used with auth = tokens before: \
                     access tokens are ignored and every client has full access; set auth = tokens to \
                     require them again",
                    match config.metadata {
                        MetadataMode::Disk => "data directory",
                        MetadataMode::Store => "store",
                    }
                );
            }
            return Ok((Auth::Open, None));
        }
    }
    // A standalone node may have the row of the cluster that it was restored from. Restores and later members go by it.
    let recorded = meta.state().security().map_err(MetaError::from)?;
    if !context.in_cluster && recorded.is_some_and(|it| !it.tokens) {
        let tokens = Security {
            tokens: true,
            ..Security::default()
        };
        retry(|| meta.propose(RaiseSecurity(tokens.clone()))).await?;
    }
    let tokens = Arc::new(Tokens::new(
        meta.clone(),
        env.clone(),
        context.clock.clone(),
        config.auth_grace,
        context.clusters.clone(),
    ));
    let mut follower = None;
    if let Some(cluster) = &config.cluster {
        let policy = Policy::learn(security::configured(config), cluster, meta, env).await?;
        let enforced = policy.enforced()?;
        tokens.require(enforced.tokens, enforced.metrics);
        if config.audit_retention.is_some() && !policy.is_voter() {
            tracing::warn!(
                "ignoring audit-retention: only voters change the cluster's audit log; set it on the voters"
            );
        }
        follower = Some(Follower {
            policy,
            tokens: tokens.clone(),
            env: env.clone(),
            audit: enforced
                .audit
                .filter(|basin| config.audit.as_ref() == Some(basin)),
            settings: context.shared_settings.clone(),
        });
    }
    context
        .tasks
        .spawn("tokens", Phase::Last, |_| tokens.clone().run());
    Ok((Auth::Tokens(tokens), follower))
}

/// Serves `api`, which asks for no token, at a socket in the data directory: any user who can open it could read the
/// metadata, too. `None` if there can be no socket.
pub async fn listen_for_owner(
    context: &NodeContext,
    data_dir: Option<&DataDir>,
    api: axum::Router,
) -> Option<Server> {
    let path = data_dir?.socket();
    let server = match context.env.network.listen_in(&path).await {
        Ok(listener) => Server::start(listener, None, api, context.config.connections),
        Err(error) => Err(error),
    };
    match server {
        Ok(server) => Some(server),
        // A simulated network has no such sockets.
        Err(error) if error.kind() == ErrorKind::Unsupported && error.raw_os_error().is_none() => None,
        Err(error) => {
            tracing::warn!(path = %path.display(), %error, "failed to open the local socket; operator commands cannot use this data directory");
            None
        }
    }
}
