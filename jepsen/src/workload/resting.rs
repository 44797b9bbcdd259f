//! Streams with one session each, which goes on after pauses in which its stream may rest.
//!
//! Nobody else uses a stream meanwhile: all of it gets into segments, its place in memory is given back, and its channel
//! may get another owner. Whoever wakes it knows nothing of its sessions but what it has to know, also of a batch that
//! was applied before the pause and is sent again after it.
//!
//! Some records have timestamps ahead of all clocks. What comes later is not before them, whoever owns the stream then.

use std::time::Duration;

use futures::future::join_all;
use millrace_client::{AppendSessionOptions, Batch, Error, Record, StreamConfig};
use rand::Rng;
use tokio::time::{Instant, sleep};

use super::actor::{Actor, appended};
use super::{Findings, Setting, Track};
use crate::history::{Append, Start, record_hash};

const STREAMS: u64 = 12;
/// Of one session, at most. What is sent again is told apart best if it was the first.
const BATCHES_MAX: u64 = 3;
/// One session in so many is followed by a long pause.
const LONG_PAUSE_ONE_IN: u32 = 10;
const LONG_PAUSE_MS: std::ops::Range<u64> = 2_000..8_000;
/// How far ahead a record's own timestamp is of the last one.
const AHEAD_MS: std::ops::Range<u64> = 0..20_000;

/// See the module.
pub async fn run(setting: Setting) -> Result<Vec<Track>, Error> {
    let config = StreamConfig {
        timestamping_uncapped: Some(true),
        ..StreamConfig::default()
    };
    let names = (0..STREAMS).map(|number| format!("resting-{number}"));
    let tracks = names.map(async |name| setting.track_as(&name, config).await);
    let tracks = join_all(tracks)
        .await
        .into_iter()
        .collect::<Result<Vec<_>, _>>()?;
    let clients = (0..STREAMS).zip(&tracks).map(async |(number, track)| {
        let mut actor = Actor::new(&setting, track, number)?;
        let mut last = 0;
        while !setting.is_over() {
            match actor.rng.random_range(0..8) {
                0 => drop(actor.read().await),
                1 => drop(actor.check_tail().await),
                _ => session(&setting, track, &mut actor, &mut last).await?,
            }
            pause(&setting, &mut actor).await;
        }
        Ok::<_, Error>(())
    });
    join_all(clients)
        .await
        .into_iter()
        .collect::<Result<Vec<_>, _>>()?;
    Ok(tracks)
}

async fn pause(setting: &Setting, actor: &mut Actor) {
    if !actor.rng.random_ratio(1, LONG_PAUSE_ONE_IN) {
        let mut rng = actor.rng.clone();
        setting.rest(&mut rng).await;
        actor.rng = rng;
        return;
    }
    let until = Instant::now() + Duration::from_millis(actor.rng.random_range(LONG_PAUSE_MS));
    while !setting.is_over() && Instant::now() < until {
        sleep(Duration::from_millis(20)).await;
    }
}

/// A few batches, one after the other. `last` is the timestamp of the stream's last record.
async fn session(setting: &Setting, track: &Track, actor: &mut Actor, last: &mut u64) -> Result<(), Error> {
    let session = actor.node().append_session(AppendSessionOptions::default())?;
    for _ in 0..actor.rng.random_range(1..=BATCHES_MAX) {
        let bodies = actor.bodies();
        let hashes = bodies.iter().map(|body| record_hash(body.as_bytes()));
        let append = Append::of(hashes.collect());
        let ahead = (*last > 0 && actor.rng.random_ratio(1, 3)).then(|| actor.rng.random_range(AHEAD_MS));
        let records = bodies.into_iter().map(|body| match ahead {
            Some(ahead) => Record::new(body).timestamp(*last + ahead),
            None => Record::new(body),
        });
        let batch = Batch::new(records.collect::<Vec<_>>())?;
        let mut client = track.recorder.client();
        let open = client.start(Start::Append(append));
        let answer = match session.submit(batch).await {
            Ok(ticket) => ticket.await,
            Err(error) => Err(error),
        };
        client.finish(open, appended(&answer));
        match answer {
            Ok(ack) => {
                setting.pulse.beat();
                must_not_fall(ack.start.timestamp, *last, &track.findings);
                *last = ack.end.timestamp;
            }
            Err(error) => {
                track.findings.must_make_sense(&error);
                break;
            }
        }
    }
    Ok(())
}

fn must_not_fall(timestamp: u64, before: u64, findings: &Findings) {
    if timestamp < before {
        findings.add(format!(
            "a batch is of {timestamp}, and the one before it of {before}: timestamps fall"
        ));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_that_is_older_than_the_one_before_is_found() {
        let findings = Findings::default();
        must_not_fall(7, 7, &findings);
        assert_eq!(findings.list(), Vec::<String>::new());
        must_not_fall(6, 7, &findings);
        assert_eq!(findings.list().len(), 1);
    }
}
