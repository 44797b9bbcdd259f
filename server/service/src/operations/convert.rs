//! Conversions from the records of the metadata to the types of the service.

use millrace_api::durable::Expiry;
use millrace_api::json::{DurableInfo, Rfc3339};
use millrace_api::name::LocationName;
use millrace_metadata::command::{BasinProvisioned, Outcome, StreamProvisioned};
use millrace_metadata::query::{BasinRecord, StreamRecord};
use millrace_metadata::record::watch::tag_text;

use super::types::{BasinInfo, ProvisionOutcome, Provisioned, StreamInfo};

/// `cell` is the location of basins that have none of their own: earlier releases gave them none.
pub fn basin_info(record: &BasinRecord, cell: &LocationName) -> BasinInfo {
    BasinInfo {
        name: record.name.clone(),
        location: record.location.clone().unwrap_or_else(|| cell.to_string()),
        created_at_ms: record.created_at_ms,
        deleted_at_ms: record.deleted_at_ms,
    }
}

pub fn stream_info(record: &StreamRecord) -> StreamInfo {
    StreamInfo {
        name: record.name.clone(),
        created_at_ms: record.created_at_ms,
        deleted_at_ms: record.deletion.map(|deletion| deletion.at_ms),
        cipher: record.cipher,
        durable: durable_info(record),
        tag: tag_text(record.identity().tag),
        watch: record
            .watch
            .as_ref()
            .filter(|it| !it.is_queue())
            .map(|it| it.spec.clone()),
        queue: record.queue_spec(),
    }
}

fn durable_info(record: &StreamRecord) -> DurableInfo {
    let Some(settings) = &record.durable else {
        return DurableInfo::default();
    };
    let (ttl_secs, expires_at_ms) = match settings.expiry {
        Some(Expiry::TtlSecs(secs)) => (Some(secs), record.deadline_ms),
        Some(Expiry::AtMs(at_ms)) => (None, Some(at_ms)),
        None => (None, None),
    };
    DurableInfo {
        content_type: Some(settings.content_type.clone()),
        ttl_secs,
        expires_at: expires_at_ms.map(Rfc3339),
        forked_from: settings.fork.as_ref().map(|fork| fork.source.clone()),
    }
}

pub fn provisioned_basin(reply: &BasinProvisioned, cell: &LocationName) -> Provisioned<BasinInfo> {
    Provisioned {
        outcome: outcome(reply.outcome),
        item: basin_info(&reply.basin, cell),
    }
}

pub fn provisioned_stream(reply: &StreamProvisioned) -> Provisioned<StreamInfo> {
    Provisioned {
        outcome: outcome(reply.outcome),
        item: stream_info(&reply.stream),
    }
}

pub fn outcome(outcome: Outcome) -> ProvisionOutcome {
    match outcome {
        Outcome::Created => ProvisionOutcome::Created,
        Outcome::Updated => ProvisionOutcome::Updated,
        Outcome::Noop => ProvisionOutcome::Noop,
    }
}
