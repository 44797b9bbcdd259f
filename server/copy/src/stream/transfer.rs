//! Moves records: a read session feeds an append session, without waiting for each acknowledgement.

use std::ops::Range;
use std::time::Duration;

use futures::SinkExt;
use futures::future::try_join;
use millrace_api::json::ConditionFailed;
use millrace_api::position::SeqNum;
use millrace_api::proto::SequencedRecord;
use millrace_http_client::{Error, Reader, Result};
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::Stream;
use crate::progress::Backlog;
use crate::records::{self, Digest, Digester};

/// Metered bytes after which a round ends. A killed run has at most two rounds to compare again.
const ROUND_BYTES: u64 = 256 << 20;
/// Time after which a round ends. If a proxy cuts its request, its records have to be read from the source again.
const ROUND_TIME: Duration = Duration::from_secs(15);
/// Batches that may await their acknowledgement. They take no memory here once they are sent.
const IN_FLIGHT_BATCHES: usize = 32;

/// Copies records from the start of `range`, which is the target's tail, up to its end, a gap or a round's limits.
/// Returns their digest, or `None` if the source does not have the first.
pub async fn round(
    stream: &Stream<'_>,
    range: Range<SeqNum>,
    backlog: &mut Backlog<'_>,
) -> Result<Option<Digest>> {
    let Range { start, end } = range;
    let mut reader = Reader::new(&stream.source, start..end);
    let Some(first) = batch_at(&mut reader, start).await? else {
        return Ok(None);
    };
    stream.ensure_same_origin().await?;
    let (mut frames, mut acks) = stream.target.append_session(0).await?;
    let (sent, mut unacknowledged) = mpsc::channel::<(SeqNum, u64, u64)>(IN_FLIGHT_BATCHES);

    let send = async move {
        let mut digester = Digester::at(start);
        let (mut total, began) = (0, Instant::now());
        let mut next = Some(first);
        while let Some(batch) = next.take() {
            digester.add(&batch);
            let (count, bytes) = (batch.len() as u64, metered_bytes(&batch));
            let frame = records::append_frame(batch).map_err(|error| Error::Permanent(error.to_string()))?;
            // Either fails only if the session has ended, and then its response says why.
            if sent.send((digester.end(), count, bytes)).await.is_err()
                || frames.send(Ok(frame)).await.is_err()
            {
                break;
            }
            total += bytes;
            if total < ROUND_BYTES && began.elapsed() < ROUND_TIME {
                next = batch_at(&mut reader, digester.end()).await?;
            }
        }
        // Ends the session's input, and the wait for further acknowledgements.
        drop((frames, sent));
        Ok::<_, Error>(digester.finish())
    };
    let receive = async move {
        while let Some((batch_end, count, bytes)) = unacknowledged.recv().await {
            acks.acknowledged(batch_end).await?;
            backlog.set(end - batch_end);
            stream.copier.progress.count(|counts| {
                counts.records += count;
                counts.bytes += bytes;
            });
        }
        acks.close().await;
        Ok::<_, Error>(())
    };
    match try_join(send, receive).await {
        Ok((digest, ())) => Ok(Some(digest)),
        Err(error) if error.status() == Some(ConditionFailed::STATUS) => Err(Error::Temporary(
            "the target's tail moved, by an earlier attempt or another copy".to_owned(),
        )),
        Err(error) => Err(error),
    }
}

/// The reader's next batch, if it starts at `seq_num`.
async fn batch_at(reader: &mut Reader<'_>, seq_num: SeqNum) -> Result<Option<Vec<SequencedRecord>>> {
    let batch = reader.next_batch().await?;
    Ok(batch.filter(|batch| batch[0].seq_num == seq_num))
}

fn metered_bytes(batch: &[SequencedRecord]) -> u64 {
    batch.iter().map(|record| record.metered_bytes() as u64).sum()
}
