//! An operator retires a channel, or reopens one.

use millrace_api::id::ChannelId;
use millrace_metadata::command::ReopenChannel;
use millrace_metadata::query::ChannelRecord;
use millrace_raft::group::Meta;
use millrace_server_cluster::leader::balance::Change;
use millrace_server_cluster::leader::supply::RetireError;
use serde_json::json;
use tonic::Status;

use super::audited::Audited;
use super::{AdminParts, status};

const WHY: &str = "requested by an operator";

/// Returns when the channel is closing or retired.
pub(super) async fn retire(
    meta: &Meta,
    node: &AdminParts,
    audited: Audited,
    channel: u32,
) -> Result<(), Status> {
    let record = find(meta, channel).await?;
    let Some(control) = node.control.as_ref().filter(|_| record.phase.is_open()) else {
        return Ok(());
    };
    let closed = async {
        control
            .retire_channel(&record)
            .await
            .map_err(|error| match error {
                RetireError::Meta(error) => status(error),
                needed @ RetireError::Needed { .. } => Status::failed_precondition(needed.to_string()),
            })
    };
    audited
        .change("cluster-retire", json!({"channel": channel}), closed)
        .await?;
    tracing::info!(channel, "an operator is retiring a channel");
    let change = Change::Closing {
        channel: record.channel,
        is_advice: false,
    };
    node.moves.note(change, WHY);
    Ok(())
}

/// Returns when the channel is open. It may not have an owner yet.
pub(super) async fn reopen(
    meta: &Meta,
    node: &AdminParts,
    audited: Audited,
    channel: u32,
) -> Result<(), Status> {
    let record = find(meta, channel).await?;
    if record.phase.is_open() {
        return Ok(());
    }
    let command = ReopenChannel {
        channel: record.channel,
    };
    let reopened = async { meta.propose(command).await.map_err(status) };
    audited
        .change("cluster-reopen", json!({"channel": channel}), reopened)
        .await?;
    tracing::info!(channel, "an operator reopened a channel");
    node.moves.note(Change::Reopened(record.channel), WHY);
    Ok(())
}

async fn find(meta: &Meta, channel: u32) -> Result<ChannelRecord, Status> {
    meta.linearize().await.map_err(status)?;
    let record = meta.state().channel(ChannelId(channel));
    record.map_err(|error| status(error.into()))?.ok_or_else(|| {
        Status::failed_precondition(format!(
            "channel {channel} not found; list the channels with `millrace cluster channels --all`"
        ))
    })
}
