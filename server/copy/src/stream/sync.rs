//! Brings one stream up to the source's tail, in rounds. Each round is verified while the next is copied.

use std::ops::Range;
use std::time::{SystemTime, UNIX_EPOCH};

use futures::future::try_join;
use millrace_api::json::StreamImport;
use millrace_api::position::SeqNum;
use millrace_api::proto::SequencedRecord;
use millrace_http_client::{Error, Result};

use super::{Step, Stream, Visited, import, plain, transfer, verify};
use crate::args::Mode;
use crate::decide::{self, Found};
use crate::progress::Backlog;
use crate::records::Digest;

/// The state of the stream at the target.
pub enum Attached {
    Copying {
        tail: SeqNum,
        verified: SeqNum,
        /// The part of `verified` that the target has on record.
        noted: SeqNum,
    },
    Open {
        tail: SeqNum,
    },
}

pub async fn run(listed_stream: Stream<'_>, listed: Option<&StreamImport>, step: Step) -> Result<Visited> {
    if is_idle(&listed_stream, listed, step).await? {
        return Ok(Visited::Pending { behind: 0 });
    }
    // The listing may be minutes old.
    let copier = listed_stream.copier;
    let mut stream = Stream::new(copier, listed_stream.basin, &listed_stream.current().await?);
    if stream.origin != listed_stream.origin {
        stream.ensure_created().await?;
    }
    let attached = if copier.imports {
        import::attach(&mut stream).await?
    } else {
        plain::attach(&mut stream).await?
    };
    let stream = &stream;
    // Read after the target's tail, so that another copy cannot have moved the target beyond it.
    let tail = stream.source.tail().await?;
    let (mut at, verified, noted) = match attached {
        Attached::Copying {
            tail,
            verified,
            noted,
        } => (tail, verified, noted),
        Attached::Open { tail: opened_at } => return import::already_open(opened_at, tail),
    };
    if at > tail.seq_num {
        stream.ensure_same_origin().await?;
        return Err(Error::Permanent(format!(
            "the target has more records (tail {at}) than the source (tail {}); check that FROM has all its data",
            tail.seq_num
        )));
    }
    let behind = tail.seq_num - at;
    if stream.source.key.is_none() {
        stream.test_key(tail).await?;
    }

    let mut backlog = Backlog::new(&copier.progress);
    backlog.set(behind);
    // What an interrupted run left unverified has no digest, and is read from the source again.
    let mut unverified = (verified.min(at)..at, None);
    while at < tail.seq_num {
        let round = transfer::round(stream, at..tail.seq_num, &mut backlog);
        let (copied, ()) = try_join(round, settle(stream, unverified, step)).await?;
        unverified = match copied {
            Some(digest) => (digest.range.clone(), Some(digest)),
            None => {
                at = skip_gap(stream, at).await?;
                (at..at, None)
            }
        };
        at = unverified.0.end;
    }
    let is_noted = !unverified.0.is_empty() || at == noted;
    settle(stream, unverified, step).await?;
    stream.remember_verified(at);
    if copier.imports && step == Step::Copy {
        if !is_noted {
            import::note_verified(stream, at).await?;
        }
        if copier.mode == Mode::Follow && noted > 0 {
            import::drop_expired(stream, tail, true).await?;
        }
    }
    Ok(Visited::Pending { behind })
}

/// Whether the source's tail alone shows that there is nothing to do. This keeps idle streams asleep at the target.
async fn is_idle(stream: &Stream<'_>, listed: Option<&StreamImport>, step: Step) -> Result<bool> {
    let Some(known) = stream.known().filter(|known| known.origin == stream.origin) else {
        return Ok(false);
    };
    let is_settled = match decide::find(stream.origin, listed) {
        _ if step == Step::CatchUp => true,
        Found::Importing { id, verified } => known.import == Some(id) && verified == known.verified,
        _ => false,
    };
    Ok(is_settled && stream.source.tail().await?.seq_num == known.verified.saturating_add(known.offset))
}

/// Verifies a range of copied records, given the source's digest if it is known.
async fn settle(
    stream: &Stream<'_>,
    (range, digest): (Range<SeqNum>, Option<Digest>),
    step: Step,
) -> Result<()> {
    if range.is_empty() {
        return Ok(());
    }
    let was_read_again = digest.is_none();
    let is_equal = verify::is_equal(stream, range.clone(), digest).await?;
    if was_read_again || !is_equal {
        stream.ensure_same_origin().await?;
    }
    if !is_equal {
        let failed = format!(
            "verification failed: records {} to {} differ between source and target",
            range.start,
            range.end - 1
        );
        return Err(match stream.target.import {
            // Records that were copied just now would probably differ again.
            Some(id) if stream.copier.args.recopy && was_read_again => {
                import::discard(stream, id).await?;
                Error::Temporary(failed)
            }
            Some(_) => Error::Permanent(format!("{failed}; run again with --recopy to replace the copy")),
            None => Error::Permanent(format!(
                "{failed}; delete the stream at the target to copy it again"
            )),
        });
    }
    stream.remember_verified(range.end);
    stream.copier.progress.count(|counts| counts.verified += 1);
    if stream.copier.imports && step == Step::Copy {
        import::note_verified(stream, range.end).await?;
    }
    Ok(())
}

/// Record `missing`, the target's next, cannot be read at the source. If it was trimmed or has expired, moves the
/// target to the source's next record, and returns that number.
async fn skip_gap(stream: &Stream<'_>, missing: SeqNum) -> Result<SeqNum> {
    let tail = stream.source.tail().await?;
    let after = stream.source.read(missing, 1).await?;
    let next = after.first().map_or(tail, SequencedRecord::position);
    // Asked last, so that a trim between the two reads does not look like a hole.
    let first = stream.source.start(tail).await?.seq_num;
    stream.ensure_same_origin().await?;
    if next.seq_num <= missing {
        return Err(Error::Temporary(format!(
            "the source did not return record {missing}"
        )));
    }
    let name = format!("{}/{}", stream.basin.name, stream.name);
    // `s2 lite` drops expired records only when it compacts their file, which can be before it compacts older ones.
    let is_hole = first < missing;
    if stream.copier.imports && (!is_hole || is_copy_expired(stream).await?) {
        import::skip(stream, next).await?;
        if is_hole {
            stream.copier.progress.note(&format!(
                "{name}: the source has a gap before record {0}, and the records before it are past their retention; \
                 the copy starts at {0}",
                next.seq_num
            ));
        }
        return Ok(next.seq_num);
    }
    if !is_hole {
        return Err(Error::Permanent(
            "the source dropped records before they were copied, and ordinary appends cannot skip them; delete the \
             stream at the target and copy it with --renumber"
                .to_owned(),
        ));
    }
    let [first, missing, end] = [first, missing, next.seq_num].map(|number| number + stream.source.offset);
    Err(Error::Permanent(format!(
        "the source has a gap from record {missing} to before {end}, and a stream cannot have one. To copy the later \
         records, save records {first} to {} if you need them, run `s2 trim s2://{name} {end}` at the source, and \
         copy again. Or pass --exclude {name}",
        missing - 1
    )))
}

/// Whether all that the target has so far is older than the source's retention.
#[allow(
    clippy::disallowed_methods,
    reason = "this command is a client and is not simulated"
)]
async fn is_copy_expired(stream: &Stream<'_>) -> Result<bool> {
    let retention = stream.source.config().await?.retention_policy;
    let last = stream.target.tail().await?.timestamp;
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Ok(decide::is_expired(retention, last, now))
}
