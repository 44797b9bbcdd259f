//! A stream that is copied through S2's API alone: to a target that cannot import, or with `--renumber`.
//!
//! Such a target does not record where a stream came from. An existing stream is continued only if all its records equal
//! the source's, which each run verifies once.

use millrace_api::config::TimestampingMode;
use millrace_api::error::ErrorCode;
use millrace_api::json::{DeleteOnEmptyConfig, StreamConfig, TimestampingConfig};
use millrace_api::position::{SeqNum, StreamPosition};
use millrace_http_client::{Error, Result};

use super::sync::Attached;
use super::{Stream, Visited, foreign, verify};
use crate::basins;

const OTHER_RECORDS: &str = "with other records than the source's";

pub async fn check(stream: &mut Stream<'_>, tail: StreamPosition) -> Result<Visited> {
    stream.test_key(tail).await?;
    let behind = match existing(stream).await? {
        Some((copied, _)) => stream.source.tail().await?.seq_num.saturating_sub(copied),
        None => tail.seq_num.saturating_sub(first_number(stream, tail).await?),
    };
    Ok(Visited::Pending { behind })
}

/// Finds the stream at the target, or creates it.
pub async fn attach(stream: &mut Stream<'_>) -> Result<Attached> {
    let (tail, verified) = match existing(stream).await? {
        Some(found) => found,
        None => {
            create(stream).await?;
            (0, 0)
        }
    };
    Ok(Attached::Copying {
        tail,
        verified,
        noted: verified,
    })
}

/// The tail of the target's stream and how far it is verified, if there is one.
async fn existing(stream: &mut Stream<'_>) -> Result<Option<(SeqNum, SeqNum)>> {
    let info = stream
        .copier
        .target
        .stream_info(&stream.basin.name, &stream.name)
        .await?;
    let Some(info) = info.filter(|info| info.deleted_at.is_none()) else {
        return Ok(None);
    };
    if info.cipher != stream.cipher {
        return Err(foreign(stream.copier, "with another cipher"));
    }
    let copied = stream.target.tail().await?;
    if let Some(known) = stream.known() {
        if known.origin != stream.origin {
            return Err(stream.recreated());
        }
        stream.source.offset = known.offset;
        return Ok(Some((copied.seq_num, known.verified)));
    }
    let tail = stream.source.tail().await?;
    if stream.copier.args.renumber || copied.seq_num == 0 {
        // Trims are copied, so the first records of both sides correspond, unless retention has removed some since.
        let first = first_number(stream, tail).await?;
        let offset = first.checked_sub(stream.target.start(copied).await?.seq_num);
        stream.source.offset = offset.ok_or_else(|| foreign(stream.copier, OTHER_RECORDS))?;
    }
    if copied.seq_num > tail.seq_num.saturating_sub(stream.source.offset) {
        return Err(foreign(stream.copier, OTHER_RECORDS));
    }
    if !verify::is_equal(stream, 0..copied.seq_num, None).await? {
        return Err(foreign(stream.copier, OTHER_RECORDS));
    }
    stream.remember_verified(copied.seq_num);
    Ok(Some((copied.seq_num, copied.seq_num)))
}

/// The source's number for the record that a new stream at the target would begin with.
async fn first_number(stream: &Stream<'_>, tail: StreamPosition) -> Result<SeqNum> {
    let first = stream.source.start(tail).await?.seq_num;
    if first > 0 && !stream.copier.args.renumber {
        return Err(Error::Permanent(format!(
            "the stream starts at record {first}, but this target can only number from 0; pass --renumber"
        )));
    }
    Ok(first)
}

async fn create(stream: &mut Stream<'_>) -> Result<()> {
    if basins::target_cipher(stream.copier, stream.basin).await? != stream.cipher {
        return Err(Error::Permanent(
            "the stream's cipher differs from the stream_cipher of the target's basin; change that setting while \
             this stream is created"
                .to_owned(),
        ));
    }
    let tail = stream.source.tail().await?;
    stream.test_key(tail).await?;
    let offset = first_number(stream, tail).await?;
    // The cut-over sets the real values.
    let config = StreamConfig {
        timestamping: Some(TimestampingConfig {
            mode: Some(TimestampingMode::ClientRequire),
            uncapped: Some(true),
        }),
        delete_on_empty: Some(DeleteOnEmptyConfig { min_age_secs: 0 }),
        ..stream.source.config().await?
    };
    stream.ensure_same_origin().await?;
    stream.copier.known.lock().remove(&stream.id());
    match stream.target.create(config, None, None).await {
        // The next attempt compares its records.
        Err(error) if error.has_code(ErrorCode::ResourceAlreadyExists) => {
            return Err(Error::Temporary(error.to_string()));
        }
        created => created?,
    }
    stream.source.offset = offset;
    stream.remember_verified(0);
    Ok(())
}
