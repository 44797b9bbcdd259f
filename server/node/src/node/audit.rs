//! What a start does for the audit log, beside opening it.

use std::time::Duration;

use millrace_api::name::{AccessTokenId, BasinName};
use millrace_raft::error::MetaError;
use millrace_raft::group::Meta;
use millrace_server_cluster::tasks::deletion::Deletion;
use millrace_server_service::audit::{Actor, Audit, Subject};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

const PAUSE: Duration = Duration::from_millis(200);

fn root_id() -> AccessTokenId {
    AccessTokenId::new("root").expect("it is short")
}

/// The hash of the root token's secret, if there is one.
pub(super) fn root_secret(meta: &Meta) -> Result<Option<[u8; 32]>, MetaError> {
    let token = meta.state().at_once(|state| state.access_token(&root_id()))?;
    Ok(token.map(|token| token.secret_hash))
}

/// Records that this start has installed or replaced the root token's secret.
pub(super) async fn note_root_secret(audit: &Audit) {
    let subject = Subject::access_token(&root_id());
    let entry = audit.begin(Actor::default(), "install-root-token", subject).await;
    // It has happened already, and cannot fail.
    let _ = entry
        .around(std::future::ready(Ok::<(), ()>(())), |_| false)
        .await;
}

/// Waits while `basin` is being deleted. Does this node's share of that meanwhile: its background tasks have not started.
pub(super) async fn wait_for_deletion(
    meta: &Meta,
    basin: &BasinName,
    deletion: Deletion,
) -> Result<(), MetaError> {
    if !is_deleting(meta, basin)? {
        return Ok(());
    }
    tracing::warn!(%basin, "not serving yet: the audit basin is being deleted; waiting to create it again");
    tokio::select! {
        biased;
        deleted = deleted(meta, basin) => deleted,
        () = deletion.run(CancellationToken::new()) => Ok(()),
    }
}

async fn deleted(meta: &Meta, basin: &BasinName) -> Result<(), MetaError> {
    while is_deleting(meta, basin)? {
        sleep(PAUSE).await;
    }
    Ok(())
}

fn is_deleting(meta: &Meta, basin: &BasinName) -> Result<bool, MetaError> {
    let basin = meta.state().basin(basin)?;
    Ok(basin.is_some_and(|basin| basin.deleted_at_ms.is_some()))
}
