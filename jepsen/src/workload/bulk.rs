//! Large batches, large binary records and headers on one stream, beside conditional appends on another.
//!
//! Histories know only the bodies of records. This workload also checks headers, timestamps, and the order of batches
//! whose outcome is unknown. That order holds only if a session has ended at the node before the next one begins, so the
//! workload is for a standalone node that is killed.

use std::collections::HashMap;
use std::time::Duration;

use futures::StreamExt;
use millrace_client::{Error, Header, ReadOptions, Record, SequencedRecord, Stream};
use rand::{Rng, RngCore};
use tokio::time::{Instant, sleep, timeout};

use super::actor::{Actor, Conditions, run_all};
use super::{Setting, Track, matched, mixed, sessions};

/// The actor that appends one batch at a time. Each session has an actor of its own, with a higher number.
const UNARY: u64 = 0;
const LARGE_RECORD_LEN: usize = 64 * 1024;
/// How long the follower waits before it checks whether the workload is over, and the pause after a failure.
const PAUSE: Duration = Duration::from_millis(100);
/// How long the last read is retried.
const READ_WITHIN: Duration = Duration::from_secs(30);

/// See the module.
pub async fn run(setting: Setting) -> Result<Vec<Track>, Error> {
    let track = setting.track("bulk").await?;
    let (mut tracks, (), (), (), followed) = tokio::try_join!(
        matched::run(setting.clone()),
        run_all(&setting, &track, 1, async |actor| append_large(actor).await),
        run_sessions(&setting, &track, false),
        run_sessions(&setting, &track, true),
        follow(&setting, &track),
    )?;
    let stream = setting.basins[0].stream(&track.stream)?;
    let deadline = Instant::now() + READ_WITHIN;
    let (stored, tail_ms) = loop {
        match read_all(&stream).await {
            Err(error) if error.retryable() && Instant::now() < deadline => sleep(PAUSE).await,
            read => break read?,
        }
    };
    if let Err(finding) = audit(&followed, &stored, tail_ms) {
        track.findings.add(finding);
    }
    tracks.push(track);
    Ok(tracks)
}

/// The records up to the current tail, and the timestamp of that tail.
async fn read_all(stream: &Stream) -> Result<(Vec<SequencedRecord>, u64), Error> {
    let (tail, mut records) = (stream.check_tail().await?, Vec::new());
    while (records.len() as u64) < tail.seq_num {
        let batch = stream
            .read(ReadOptions::from_seq_num(records.len() as u64))
            .await?;
        // An append of unknown outcome may still land.
        records.extend(batch.into_iter().filter(|record| record.seq_num < tail.seq_num));
    }
    Ok((records, tail.timestamp))
}

async fn append_large(actor: &mut Actor) {
    let (mut records, mut bodies) = (Vec::new(), Vec::new());
    for body in actor.bodies() {
        let mut body = body.into_bytes();
        if actor.rng.random_ratio(1, 8) {
            let len = body.len();
            body.resize(len + actor.rng.random_range(0..LARGE_RECORD_LEN), 0);
            actor.rng.fill_bytes(&mut body[len..]);
        }
        let with_header = |record: Record, header: Header| record.header(header.name, header.value);
        let headers = headers_of(UNARY).into_iter();
        records.push(headers.fold(Record::new(body.clone()), with_header));
        bodies.push(body);
    }
    actor
        .append_records(records, &bodies, Conditions::default())
        .await;
}

/// One session after the other. Those over S2S have odd actor numbers and many records, and the others long records.
async fn run_sessions(setting: &Setting, track: &Track, over_s2s: bool) -> Result<(), Error> {
    let mut number = 2 + u64::from(over_s2s);
    while !setting.is_over() {
        let mut actor = Actor::new(setting, track, number)?;
        if over_s2s {
            actor.records_max = 200;
            mixed::s2s_session(setting, track, &mut actor).await;
        } else {
            actor.padding_below = 4096;
            sessions::session(setting, track, &mut actor).await?;
        }
        number += 2;
        sleep(PAUSE).await;
    }
    Ok(())
}

/// Follows the stream until the workload is over, and returns what it was sent.
async fn follow(setting: &Setting, track: &Track) -> Result<Vec<SequencedRecord>, Error> {
    let (stream, mut records) = (setting.basins[0].stream(&track.stream)?, Vec::new());
    while !setting.is_over() {
        let mut session = stream.read_session(ReadOptions::from_seq_num(records.len() as u64));
        while !setting.is_over() {
            match timeout(PAUSE, session.next()).await {
                Ok(Some(Ok(batch))) => records.extend(batch),
                Ok(Some(Err(error))) => {
                    track.findings.must_make_sense(&error);
                    break;
                }
                Ok(None) => break,
                Err(_) => {}
            }
        }
        sleep(PAUSE).await;
    }
    Ok(records)
}

fn headers_of(actor: u64) -> Vec<Header> {
    let header = |value: &'static str| Header {
        name: "writer".into(),
        value: value.into(),
    };
    match actor {
        UNARY => vec![header("unary"), header("")],
        _ => Vec::new(),
    }
}

/// The actor that wrote a record, and its count of records up to this one. See [`Actor::bodies`].
fn origin(record: &SequencedRecord) -> Option<(u64, u64)> {
    let mut parts = record.body.split(|byte| *byte == b'/').skip(1);
    let mut number = || std::str::from_utf8(parts.next()?).ok()?.parse::<u64>().ok();
    Some((number()?, number()?))
}

/// Compares the records at the end with those that the follower was sent, and with what the writers sent.
fn audit(followed: &[SequencedRecord], stored: &[SequencedRecord], tail_ms: u64) -> Result<(), String> {
    if let Some(at) = (0..followed.len()).find(|at| stored.get(*at) != followed.get(*at)) {
        return Err(format!(
            "record {at} is gone or has changed since a follower got it"
        ));
    }
    if stored.last().is_some_and(|last| last.timestamp != tail_ms) {
        return Err("the tail does not have the timestamp of the last record".into());
    }
    // For each kind of session, the origin of its last record.
    let mut last = HashMap::new();
    for record in stored {
        let at = record.seq_num;
        let (actor, count) = origin(record).ok_or_else(|| format!("nobody wrote record {at}"))?;
        if record.headers != headers_of(actor) {
            return Err(format!("record {at} has other headers than were sent"));
        }
        if actor == UNARY {
            continue;
        }
        let (last_actor, last_count) = last.insert(actor % 2, (actor, count)).unwrap_or_default();
        if actor < last_actor {
            return Err(format!("record {at} turns up after records of a later session"));
        }
        let due = if actor == last_actor { last_count + 1 } else { 1 };
        if count != due {
            return Err(format!(
                "record {at} is number {count} of its session, where {due} is due"
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Records with these origins, all with timestamp 7.
    fn records(origins: &[(u64, u64)]) -> Vec<SequencedRecord> {
        let record = |(seq_num, &(actor, count)): (u64, &(u64, u64))| SequencedRecord {
            seq_num,
            timestamp: 7,
            headers: headers_of(actor),
            body: format!("bulk/{actor}/{count}/x").into(),
        };
        (0..).zip(origins).map(record).collect()
    }

    #[test]
    fn a_session_may_lose_only_its_last_batches() {
        let finding = |origins: &[(u64, u64)]| audit(&[], &records(origins), 7).err().unwrap_or_default();
        assert_eq!(finding(&[(3, 1), (0, 5), (2, 1), (3, 2), (7, 1), (2, 2)]), "");
        assert!(finding(&[(3, 1), (3, 3)]).contains("2 is due"));
        assert!(finding(&[(3, 2), (3, 1)]).contains("1 is due"));
        assert!(finding(&[(3, 1), (5, 1), (3, 2)]).contains("later session"));
    }

    #[test]
    fn changed_headers_and_timestamps_and_vanished_records_are_found() {
        let followed = records(&[(0, 1), (0, 2)]);
        assert_eq!(audit(&followed, &followed, 7), Ok(()));
        assert!(audit(&followed, &followed, 8).unwrap_err().contains("tail"));
        assert!(
            audit(&followed, &followed[..1], 7)
                .unwrap_err()
                .contains("record 1")
        );
        let mut stored = followed.clone();
        stored[0].timestamp = 6;
        assert!(audit(&followed, &stored, 7).unwrap_err().contains("record 0"));
        stored[0].headers.pop();
        assert!(audit(&[], &stored, 7).unwrap_err().contains("headers"));
    }
}
