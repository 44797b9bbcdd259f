//! Brings one stream up to the source's tail, in rounds. Each round is verified while the next is copied.

use std::cmp::Ordering;
use std::ops::Range;

use futures::future::try_join;
use millrace_api::json::StreamImport;
use millrace_api::position::SeqNum;

use super::{Step, Stream, Visited, import, plain, transfer, verify};
use crate::args::Mode;
use crate::decide::{self, Found};
use crate::error::{Error, Result};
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
    let attached = if copier.imports {
        import::attach(&mut stream).await?
    } else {
        plain::attach(&mut stream).await?
    };
    let stream = &stream;
    // Asked after the target's, so that another copy cannot have taken the target beyond it.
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
        return Err(Error::Permanent(format!(
            "verification failed: records {} to {} differ between source and target; delete the copy (--abandon) \
             and copy again",
            range.start,
            range.end - 1
        )));
    }
    stream.remember_verified(range.end);
    stream.copier.progress.count(|counts| counts.verified += 1);
    if stream.copier.imports && step == Step::Copy {
        import::note_verified(stream, range.end).await?;
    }
    Ok(())
}

/// Record `missing` cannot be read at the source. If it was trimmed or has expired, moves the target to where the
/// source starts now, and returns that number.
async fn skip_gap(stream: &Stream<'_>, missing: SeqNum) -> Result<SeqNum> {
    let tail = stream.source.tail().await?;
    let start = stream.source.start(tail).await?;
    let first = start.seq_num;
    if first > missing && stream.copier.imports {
        import::skip(stream, start).await?;
        return Ok(first);
    }
    stream.ensure_same_origin().await?;
    Err(match first.cmp(&missing) {
        Ordering::Greater => Error::Permanent(
            "the source dropped records before they were copied, and ordinary appends cannot skip them; delete the \
             stream at the target and copy it with --renumber"
                .to_owned(),
        ),
        // At `s2 lite`, a shorter retention applies only to later records. Skipping would drop the earlier ones.
        Ordering::Less => {
            let after = stream.source.read(missing, 1).await?;
            let end = after.first().map_or(tail.seq_num, |record| record.seq_num);
            let [first, missing, end] = [first, missing, end].map(|number| number + stream.source.offset);
            let name = format!("{}/{}", stream.basin.name, stream.name);
            Error::Permanent(format!(
                "the source has a gap from record {missing} to before {end}, and a stream cannot have one. To copy \
                 the later records, save records {first} to {} if you need them, run `s2 trim s2://{name} {end}` at \
                 the source, and copy again. Or pass --exclude {name}",
                missing - 1
            ))
        }
        Ordering::Equal => Error::Temporary(format!("the source did not return record {missing}")),
    })
}
