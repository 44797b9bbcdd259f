//! The two steps of the cut-over that follow the copy.

use millrace_api::durable::ContentType;
use millrace_api::json::{EndImportRequest, ImportId, StreamExport, StreamImport};
use millrace_api::name::FencingToken;
use millrace_api::position::StreamPosition;
use millrace_http_client::{Error, Result};
use reqwest::Method;

use super::{Stream, Visited, import};
use crate::copier::Known;
use crate::decide::{self, Found};
use crate::retention;

pub fn still_written(what: &str) -> Error {
    Error::Permanent(format!(
        "{what} during the cut-over; stop all writes to the source, then run --finish again"
    ))
}

/// Checks that the source has not moved, and fetches its fencing token and export, so that nothing is left to fail in
/// `open`.
pub async fn confirm(stream: &mut Stream<'_>, listed: Option<&StreamImport>) -> Result<Visited> {
    if let Found::Open { tail } = decide::find(stream.origin, listed) {
        return import::already_open(tail, stream.source.tail().await?);
    }
    let (mut known, tail) = unmoved(stream).await?;
    if known.token.is_none() {
        // Only a record can set a token.
        let token = if tail.seq_num == 0 && known.offset == 0 {
            FencingToken::default()
        } else {
            stream.source.is_auto_created |= stream.basin.config.create_stream_on_append;
            stream.source.fencing_token().await?
        };
        known.token = Some(token);
        if stream.copier.source_has_durable {
            let export = stream.source.export(stream.copier.keeps_durable()).await?;
            known.export = Some(Box::new(export));
        }
        stream.remember(known);
    }
    Ok(Visited::Pending { behind: 0 })
}

/// Compares the source with what this run has verified. The target's tail would not do: a `--follow` that is still
/// running keeps it equal to a moving source.
async fn unmoved(stream: &mut Stream<'_>) -> Result<(Known, StreamPosition)> {
    let Some(known) = stream.known().filter(|known| known.origin == stream.origin) else {
        return Err(still_written("it was created"));
    };
    stream.source.offset = known.offset;
    stream.target.import = known.import;
    let tail = stream.source.tail().await?;
    if tail.seq_num != known.verified {
        let (from, to) = (known.verified + known.offset, tail.seq_num + known.offset);
        return Err(still_written(&format!("its tail moved from {from} to {to}")));
    }
    Ok((known, tail))
}

pub async fn open(stream: &mut Stream<'_>) -> Result<Visited> {
    let imports = stream.copier.imports;
    if imports {
        let state = stream.target.import_state().await?;
        if let Found::Open { tail } = decide::find(stream.origin, state.as_ref()) {
            return import::already_open(tail, stream.source.tail().await?);
        }
    }
    let config = stream.source.config().await?;
    let policy = config.retention_policy;
    let (known, tail) = unmoved(stream).await?;
    let fencing_token = known.token.ok_or_else(|| still_written("it was created"))?;
    let mut durable = known.export.map(|export| *export);
    if let Some(export) = durable.take_if(|_| !stream.copier.keeps_durable()) {
        warn_of_lost_state(stream, &export);
    }
    // A backup from before cluster version 5 cannot give every stream a new tag. An import's ID is random.
    if let (Some(export), Some(ImportId(id))) = (&mut durable, known.import)
        && stream.copier.selection.only_stream.is_some()
        && export.tags.inherited.is_empty()
    {
        export.tags = export.tags.after_loss(tail.seq_num, id.0);
    }
    if imports {
        import::drop_expired(stream, tail, false).await?;
        stream.ensure_same_origin().await?;
        if let Some(opened) = &mut *stream.copier.opened.lock() {
            opened.insert((stream.basin.name.clone(), stream.name.clone()));
        }
        let request = EndImportRequest {
            tail,
            fencing_token,
            durable,
            config,
        };
        stream
            .target
            .change_import(Method::POST, "/end", &request)
            .await?;
        retention::note_stream(
            stream.copier,
            stream.basin,
            (stream.name.as_str(), &stream.target),
            policy,
        )
        .await;
        return Ok(Visited::Open);
    }
    stream.ensure_same_origin().await?;
    stream.target.reconfigure(&config).await?;
    retention::note_stream(
        stream.copier,
        stream.basin,
        (stream.name.as_str(), &stream.target),
        policy,
    )
    .await;
    if !fencing_token.is_empty() && stream.target.fencing_token().await? != fencing_token {
        stream.copier.progress.note(&format!(
            "warning: {}/{}: the record that set the fencing token {fencing_token:?} is trimmed, so the target does \
             not have the token; append a fence command there",
            stream.basin.name, stream.name
        ));
    }
    Ok(Visited::Open)
}

fn warn_of_lost_state(stream: &Stream<'_>, export: &StreamExport) {
    let source = &stream.source;
    let is_left_out = |closed_at| source.ends_before_close || closed_at < source.offset;
    let lost = [
        export
            .closed_at
            .is_some_and(is_left_out)
            .then_some("is not closed"),
        (export.content_type != ContentType::default()).then_some("has no content type"),
        export.expiry.map(|_| "never expires"),
    ];
    let lost: Vec<_> = lost.into_iter().flatten().collect();
    if !lost.is_empty() {
        stream.copier.progress.note(&format!(
            "warning: {}/{}: unlike the source, the copy {}; keeping that takes a Millrace target at cluster \
             version 4, without --renumber",
            stream.basin.name,
            stream.name,
            lost.join(" and ")
        ));
    }
}
