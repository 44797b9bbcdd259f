//! Every way to append at once: unary appends, gRPC sessions and S2S sessions share a few streams.
//!
//! They compete for a node's room for appends, and each is resent in its own way when a stream changes its owner: a unary
//! append by the node after a refusal, an S2S session by the node under a writer of its own, and a gRPC session by both
//! the node and the client.

use std::collections::VecDeque;
use std::io;
use std::time::Duration;

use futures::future::{join_all, try_join_all};
use millrace_client::Error;
use rand::Rng;
use tokio::time::{sleep, timeout};

use super::actor::{Actor, Conditions, run_all};
use super::{Setting, Track, sessions};
use crate::history::{Append, Finish, Start, record_hash};
use crate::recorder::{Client, Open};
use crate::s2s::append::{Answer, AppendSession};

const STREAMS: usize = 2;
/// Clients of each stream that send one request at a time.
const UNARY_CLIENTS: u64 = 3;
/// Unacknowledged inputs of an S2S session, at most.
const INFLIGHT_MAX: usize = 8;
/// An S2S session that gets no answer for this long is dropped.
const S2S_PATIENCE: Duration = Duration::from_secs(20);
const BETWEEN_SESSIONS: Duration = Duration::from_millis(200);

/// See the module.
pub async fn run(setting: Setting) -> Result<Vec<Track>, Error> {
    let tracks = setting.tracks("mixed", STREAMS).await?;
    let streams = (0..)
        .zip(&tracks)
        .map(|(number, track)| use_stream(&setting, track, number));
    try_join_all(streams).await?;
    Ok(tracks)
}

async fn use_stream(setting: &Setting, track: &Track, number: u64) -> Result<(), Error> {
    let unary = run_all(setting, track, UNARY_CLIENTS, async |actor| {
        match actor.rng.random_range(0..10) {
            0 => actor.read().await,
            1 => actor.check_tail().await,
            _ => actor.append(Conditions::default()).await,
        };
    });
    let sessions = [false, true].map(async |over_s2s| {
        let mut actor = Actor::new(setting, track, 100 + 2 * number + u64::from(over_s2s))?;
        while !setting.is_over() {
            if over_s2s {
                s2s_session(setting, track, &mut actor).await;
            } else {
                sessions::session(setting, track, &mut actor).await?;
            }
            sleep(BETWEEN_SESSIONS).await;
        }
        Ok(())
    });
    let (unary, sessions) = tokio::join!(unary, join_all(sessions));
    sessions.into_iter().chain([unary]).collect()
}

/// One session, until it fails or the workload ends. Inputs that get no answer stay open, which counts as unknown.
pub(super) async fn s2s_session(setting: &Setting, track: &Track, actor: &mut Actor) {
    let way = &setting.ways[actor.rng.random_range(0..setting.ways.len())];
    let opening = AppendSession::open(way, setting.basins[0].name(), &track.stream);
    let Ok(Ok(Some(mut session))) = timeout(S2S_PATIENCE, opening).await else {
        return;
    };
    let mut sent: VecDeque<(Client, Open)> = VecDeque::new();
    while !setting.is_over() || !sent.is_empty() {
        let may_send = !setting.is_over() && sent.len() < INFLIGHT_MAX;
        let wait = if may_send {
            setting
                .pause
                .mul_f64(INFLIGHT_MAX as f64 * actor.rng.random::<f64>())
        } else {
            S2S_PATIENCE
        };
        match timeout(wait, session.next()).await {
            Err(_) if may_send => {
                // In bursts, so that a change of owner finds several inputs under way.
                for _ in 0..actor.rng.random_range(1..=INFLIGHT_MAX - sent.len()) {
                    let bodies = actor.bodies();
                    let hashes = bodies.iter().map(|body| record_hash(body.as_bytes()));
                    let mut client = track.recorder.client();
                    let open = client.start(Start::Append(Append::of(hashes.collect())));
                    sent.push_back((client, open));
                    session.send(bodies);
                }
            }
            Ok(Ok(Answer::Ack(tail))) => {
                let Some((mut client, open)) = sent.pop_front() else {
                    return track
                        .findings
                        .add("an S2S session got an ack for no input".into());
                };
                client.finish(open, Finish::AppendSuccess { tail });
                setting.pulse.beat();
            }
            Ok(Ok(Answer::Ended(Some(code)))) if !code.may_have_happened() => {
                for (mut client, open) in sent {
                    client.finish(open, Finish::AppendDefiniteFailure);
                }
                return;
            }
            Ok(Err(error)) if error.kind() == io::ErrorKind::InvalidData => {
                return track
                    .findings
                    .add(format!("an S2S session broke the protocol: {error}"));
            }
            Ok(_) | Err(_) => return,
        }
    }
}
