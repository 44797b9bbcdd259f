//! A stream's import at a Millrace target.

use millrace_api::error::ErrorCode;
use millrace_api::json::{
    BeginImportRequest, ImportId, SkipImportRequest, StreamImport, VerifiedImportRequest,
};
use millrace_api::position::{SeqNum, StreamPosition};
use millrace_http_client::{Error, Result, StreamApi};
use reqwest::Method;

use super::sync::Attached;
use super::{Stream, Visited, foreign};
use crate::args::Mode;
use crate::copier::Copier;
use crate::decide::{self, Found};
use crate::sweep::Job;

pub async fn check(
    stream: &mut Stream<'_>,
    listed: Option<&StreamImport>,
    tail: StreamPosition,
) -> Result<Visited> {
    let found = decide::find(stream.origin, listed);
    match found {
        Found::Open { .. } if stream.copier.selection.only_stream.is_some() => {
            return Err(foreign(stream.copier, "that was restored earlier"));
        }
        Found::Open { tail: opened_at } => {
            if stream.copier.mode == Mode::Finish {
                warn_of_other_config(stream).await?;
            }
            return already_open(opened_at, tail);
        }
        Found::OtherSource => return Err(Error::OtherSource),
        Found::Foreign(why) => return Err(foreign(stream.copier, why)),
        Found::Earlier(_) if !stream.copier.args.recopy => return Err(stream.recreated()),
        _ => stream.test_key(tail).await?,
    }
    if stream.copier.mode != Mode::Status {
        return Ok(Visited::Pending { behind: 0 });
    }
    let mut copied = stream.source.start(tail).await?.seq_num;
    if let Found::Importing { id, .. } = found {
        stream.target.import = Some(id);
        copied = copied.max(stream.target.tail().await?.seq_num);
    }
    let behind = tail.seq_num.saturating_sub(copied);
    Ok(Visited::Pending { behind })
}

/// Either side may have been reconfigured since the stream was opened, and a shorter retention loses records.
async fn warn_of_other_config(stream: &Stream<'_>) -> Result<()> {
    let source = stream.source.config().await?;
    let Ok(mut target) = stream.target.config().await else {
        // A client is deleting it, or the next step reports the target's trouble.
        return Ok(());
    };
    // Not every source reports a storage class.
    target.storage_class.clone_from(&source.storage_class);
    if source != target {
        stream.copier.progress.note(&format!(
            "warning: {}/{} is already open and has another configuration than at the source; it is left as it is",
            stream.basin.name, stream.name
        ));
    }
    Ok(())
}

/// An open stream is never touched again. Records that the source took later cannot be copied, and must be reported.
pub fn already_open(opened_at: SeqNum, source_tail: StreamPosition) -> Result<Visited> {
    if source_tail.seq_num == opened_at {
        return Ok(Visited::Open);
    }
    Err(Error::Permanent(format!(
        "the stream was opened at the target with tail {opened_at}, but the source's tail is now {}; the later \
         records are not copied. Stop the source's writers, save those records, and pass --exclude for this stream",
        source_tail.seq_num
    )))
}

/// Whether the error is the target's refusal to change an import that another process has just ended.
pub async fn has_just_ended(copier: &Copier, job: &Job, error: &Error) -> Result<bool> {
    if !copier.imports || !error.has_code(ErrorCode::Invalid) || job.pair.source.is_none() {
        return Ok(false);
    }
    let target = StreamApi::new(&copier.target, &job.basin.name, &job.pair.name);
    let import = target.import_state().await?.and_then(|state| state.import);
    Ok(import.is_some_and(|import| import.ended_at.is_some()))
}

/// Finds the stream's import, or begins it.
pub async fn attach(stream: &mut Stream<'_>) -> Result<Attached> {
    let mut state = stream.target.import_state().await?;
    let mut found = decide::find(stream.origin, state.as_ref());
    // A client may have deleted it after a cut-over, or the operator with `--abandon`.
    if found == Found::Nothing && stream.known().is_some_and(|known| known.origin == stream.origin) {
        return Err(Error::Permanent(
            "its copy was deleted at the target during this run; start the command again to copy it anew"
                .to_owned(),
        ));
    }
    if let Found::Earlier(id) = found
        && stream.copier.args.recopy
    {
        discard(stream, id).await?;
        found = Found::Nothing;
    }
    if let Found::Importing { id, .. } = found
        && stream.known().is_none()
        && state
            .iter()
            .flat_map(|state| &state.import)
            .any(|import| !import.json)
        && needs_json_check(stream).await?
    {
        if !stream.copier.args.recopy {
            return Err(Error::Permanent(
                "its copy was begun before an upgrade and cannot get the JSON type; pass --recopy to replace it".to_owned(),
            ));
        }
        discard(stream, id).await?;
        found = Found::Nothing;
    }
    // The source has no records before `start`, so they need no verification.
    let mut start = 0;
    if found == Found::Nothing {
        let (begun, first) = begin(stream).await?;
        (state, start) = (Some(begun), first);
        found = decide::find(stream.origin, state.as_ref());
    }
    match found {
        Found::Importing { id, verified } => {
            stream.target.import = Some(id);
            let tail = match state.and_then(|state| state.tail) {
                Some(tail) => tail,
                None => stream.target.tail().await?,
            };
            let known = stream.known().filter(|known| known.import == Some(id));
            let trusted = match known {
                Some(known) => verified.max(known.verified),
                None => still_verified(stream, verified).await?.max(start),
            };
            Ok(Attached::Copying {
                tail: tail.seq_num,
                verified: trusted,
                noted: verified,
            })
        }
        Found::Open { tail } => Ok(Attached::Open { tail }),
        Found::Earlier(_) => Err(stream.recreated()),
        Found::OtherSource => Err(Error::OtherSource),
        Found::Foreign(why) => Err(foreign(stream.copier, why)),
        Found::Nothing => Err(Error::Temporary(
            "the stream is being deleted at the target".to_owned(),
        )),
    }
}

/// How much of what earlier runs verified need not be compared again. A source that was restored or repaired since has
/// the same origin, but may have other records. So may another stream that is restored under the same name.
async fn still_verified(stream: &Stream<'_>, verified: SeqNum) -> Result<SeqNum> {
    if stream.copier.selection.only_stream.is_some() {
        return Ok(0);
    }
    if verified == 0 || stream.copier.mode != Mode::Finish || !stream.copier.source_has_durable {
        return Ok(verified);
    }
    let inherited = stream.source.export(false).await?.tags.inherited;
    Ok(if inherited.is_empty() { verified } else { 0 })
}

/// Whether the copy gets the JSON type, which the target allows only if it has checked every record.
async fn needs_json_check(stream: &Stream<'_>) -> Result<bool> {
    Ok(stream.copier.keeps_durable() && stream.source.export(false).await?.content_type.is_json())
}

/// Deletes an unfinished copy, so that the stream is copied again. Its basin stays held.
pub async fn discard(stream: &Stream<'_>, id: ImportId) -> Result<()> {
    stream.ensure_same_origin().await?;
    stream.copier.known.lock().remove(&stream.id());
    stream.target.abandon(id).await?;
    stream.copier.progress.count(|counts| counts.removed += 1);
    Ok(())
}

/// Also returns the number at which the source starts.
async fn begin(stream: &Stream<'_>) -> Result<(StreamImport, SeqNum)> {
    let config = stream.source.config().await?;
    let tail = stream.source.tail().await?;
    stream.test_key(tail).await?;
    let request = BeginImportRequest {
        origin: stream.origin.text(),
        start: stream.source.start(tail).await?,
        cipher: stream.cipher,
        json: needs_json_check(stream).await?,
        config,
    };
    stream.ensure_same_origin().await?;
    match stream.target.change_import(Method::PUT, "", &request).await {
        // The next attempt finds out whose it is.
        Err(error) if error.has_code(ErrorCode::ResourceAlreadyExists) => {
            Err(Error::Temporary(error.to_string()))
        }
        begun => Ok((begun?, request.start.seq_num)),
    }
}

/// Records at the target what was verified, so that a later run need not compare it again.
pub async fn note_verified(stream: &Stream<'_>, verified: SeqNum) -> Result<()> {
    let request = VerifiedImportRequest { verified };
    stream
        .target
        .change_import(Method::POST, "/verified", &request)
        .await
        .map(drop)
}

/// Trims the target to `to`, the source's first readable position, and moves its tail there if it is behind.
pub async fn skip(stream: &Stream<'_>, to: StreamPosition) -> Result<()> {
    stream.ensure_same_origin().await?;
    let request = SkipImportRequest { to };
    stream
        .target
        .change_import(Method::POST, "/skip", &request)
        .await
        .map(drop)
}

/// Drops the records that have expired at the source, because retention is suspended during an import. Both sides must
/// have reached `tail`. With `lazily`, it waits until they are at least half of the target's records.
pub async fn drop_expired(stream: &Stream<'_>, tail: StreamPosition, lazily: bool) -> Result<()> {
    let start = stream.source.start(tail).await?;
    if start.seq_num == 0 || start.seq_num > tail.seq_num {
        return Ok(());
    }
    let expired = start
        .seq_num
        .saturating_sub(stream.target.start(tail).await?.seq_num);
    if expired == 0 || (lazily && expired < tail.seq_num - start.seq_num) {
        return Ok(());
    }
    skip(stream, start).await
}
