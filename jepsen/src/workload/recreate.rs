//! Names that are created, used and deleted again and again: nothing of one life shows in the next.
//!
//! A request whose client has given up may come late, and find the next stream under its name: that is allowed, and
//! the history of each life begins with the open appends of the lives before. The same holds for a deletion of unknown
//! outcome, which nobody could tell from a wrong one: after it another name is used. Most deletions are asked for
//! through all nodes at once, though, and the name is used again as soon as one of them has confirmed it. Whatever is left
//! of the others may end the next streams under the name at any time; no invariant may break for that.

use std::ops::Range;
use std::time::Duration;

use futures::future::join_all;
use millrace_client::{AppendSession, AppendSessionOptions, Batch, Error, Stream, StreamConfig};
use rand::Rng;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::actor::{Actor, appended, read_to_tail, run_all, wait};
use super::{Prefix, Setting, Track};
use crate::history::{Append, Finish, Start, record_hash};

/// Names at a time.
const NAMES: u64 = 8;
/// Of each stream.
const CLIENTS: u64 = 1;
const LIFE: Duration = Duration::from_millis(300);
/// More than a name has lives.
const LIVES_MAX: u64 = 1_000_000;
/// How long a name may be taken after its deletion, faults included.
const PATIENCE: Duration = Duration::from_secs(40);
/// Lives of a name while a deletion of it may come late.
const HAUNTED_MAX: u32 = 3;
/// How long a batch of a session is waited for. The session goes on with it until it is dropped.
const SESSION_PATIENCE: Duration = Duration::from_secs(3);

/// See the module.
pub async fn run(setting: Setting) -> Result<Vec<Track>, Error> {
    let names = (0..NAMES).map(|slot| again_and_again(&setting, slot));
    let lives = join_all(names).await.into_iter().collect::<Result<Vec<_>, _>>()?;
    Ok(lives.into_iter().flatten().collect())
}

/// One name after the other, each for as long as it is free of late deletions.
async fn again_and_again(setting: &Setting, slot: u64) -> Result<Vec<Track>, Error> {
    let mut rng = setting.rng(2000 + slot);
    let mut tracks: Vec<Track> = Vec::new();
    let mut names = 0;
    let mut lives = slot * LIVES_MAX;
    // How many streams the name has had while a deletion of an earlier one was under way.
    let mut haunted = 0;
    // Who answers soon, as far as that is known: nobody may come in between while the name is free.
    let mut soon = None;
    let mut name = format!("{}recreate-{slot}-{names}", setting.prefix);
    while !setting.is_over() || tracks.is_empty() {
        let nodes = setting.streams(&name)?;
        // Most names are not to wait for a slow node all the time.
        let used = match soon.take() {
            Some(node) => node..node + 1,
            None => 0..nodes.len(),
        };
        let asked = &nodes[used.clone()];
        if !create(asked, StreamConfig::default(), &mut rng).await? {
            (names, haunted) = (names + 1, 0);
            name = format!("{}recreate-{slot}-{names}", setting.prefix);
            continue;
        }
        let mut track = Track::new(name.clone());
        track.may_vanish = haunted > 0;
        track.recorder.inherit(
            tracks
                .iter()
                .filter(|it| it.stream == name)
                .flat_map(|it| it.recorder.unknown()),
        );
        lives += 1;
        live(setting, used, &track, lives).await?;
        tracks.push(track);
        let last = tracks.last_mut().expect("a track was pushed");
        if setting.is_over() {
            // It may be gone by now, or go while it is read for the last time.
            last.deleted = last.may_vanish;
            break;
        }
        let mut open = OpenSession::begin(last, &asked[rng.random_range(0..asked.len())], lives).await?;
        look_back(last, asked, &mut rng).await;
        last.deleted = true;
        let deleted = if rng.random_ratio(1, 5) {
            delete(&nodes, &mut rng).await
        } else {
            delete_through_all(&nodes).await
        };
        match deleted {
            Deleted::Once => {
                open.must_have_ended(last).await?;
                haunted += u32::from(haunted > 0);
            }
            Deleted::AndAgain(node) => {
                soon = Some(node);
                haunted += 1;
            }
            Deleted::Unknown => haunted = HAUNTED_MAX + 1,
        }
        if haunted > HAUNTED_MAX {
            (names, haunted) = (names + 1, 0);
            name = format!("{}recreate-{slot}-{names}", setting.prefix);
        }
    }
    Ok(tracks)
}

/// Clients use it for a while, through some of the nodes. Each life has numbers of its own, and so bodies like no other.
async fn live(setting: &Setting, nodes: Range<usize>, track: &Track, life: u64) -> Result<(), Error> {
    let (ended, stop) = tokio::sync::watch::channel(false);
    let of_this_life = Setting {
        basins: setting.basins[nodes.clone()].to_vec(),
        ways: setting.ways[nodes].to_vec(),
        stop,
        seed: setting.seed.wrapping_add(life),
        ..setting.clone()
    };
    let clients = run_all(&of_this_life, track, CLIENTS, async |actor: &mut Actor| {
        actor.begin_life(life);
        actor.act().await;
    });
    let clock = async {
        wait(setting, LIFE).await;
        let _ = ended.send(true);
    };
    let (clients, ()) = tokio::join!(clients, clock);
    clients
}

/// True if the stream is there and is new.
pub(super) async fn create(
    nodes: &[Stream],
    config: StreamConfig,
    rng: &mut rand::rngs::SmallRng,
) -> Result<bool, Error> {
    let deadline = Instant::now() + PATIENCE;
    let token = format!("{:016x}", rng.random::<u64>());
    loop {
        let node = &nodes[rng.random_range(0..nodes.len())];
        match node.create_with_token(config, &token).await {
            Ok(_) => return Ok(true),
            Err(error) if error.code() == Some("resource_already_exists") => return Ok(false),
            Err(error) if matches!(error, Error::Corrupt(_)) || Instant::now() >= deadline => {
                return Err(error);
            }
            // Its deletion is not over, or a fault is in the way.
            Err(_) => {}
        }
        sleep(Duration::from_millis(100)).await;
    }
}

/// A session that was there before its stream was deleted.
struct OpenSession {
    session: AppendSession,
    name: String,
    batches: u64,
}

impl OpenSession {
    /// Opens one and appends a batch, if it can.
    async fn begin(track: &Track, node: &Stream, life: u64) -> Result<Self, Error> {
        let mut open = Self {
            session: node.append_session(AppendSessionOptions::default())?,
            name: format!("{}/session/life-{life}", track.stream),
            batches: 0,
        };
        open.append(track).await?;
        Ok(open)
    }

    /// After the deletion was confirmed, the owner takes nothing more through what was open before.
    async fn must_have_ended(&mut self, track: &Track) -> Result<(), Error> {
        if let Finish::AppendSuccess { tail } = self.append(track).await? {
            let text =
                format!("a session appended up to {tail} after the deletion of its stream was confirmed");
            track.findings.add(text);
        }
        Ok(())
    }

    async fn append(&mut self, track: &Track) -> Result<Finish, Error> {
        self.batches += 1;
        let body = format!("{}/{}", self.name, self.batches);
        let mut client = track.recorder.client();
        let open = client.start(Start::Append(Append::of(vec![record_hash(body.as_bytes())])));
        let answer = match self.session.submit(Batch::new([body])?).await {
            Ok(ticket) => timeout(SESSION_PATIENCE, ticket)
                .await
                .unwrap_or(Err(Error::Timeout(SESSION_PATIENCE))),
            Err(error) => Err(error),
        };
        let finish = appended(&answer);
        client.finish(open, finish);
        // A creation whose client has given up may come late, too. Then the name has another stream after the deletion,
        // and where that begins makes no sense to a session that had records of the former one acknowledged.
        if let Some(error) = answer.err().filter(|_| !track.deleted) {
            track.findings.must_make_sense(&error);
        }
        Ok(finish)
    }
}

/// The last read before the stream goes.
async fn look_back(track: &Track, nodes: &[Stream], rng: &mut rand::rngs::SmallRng) {
    let mut prefix = Prefix::default();
    for _ in 0..10 {
        let node = &nodes[rng.random_range(0..nodes.len())];
        let mut client = track.recorder.client();
        let open = client.start(Start::Read);
        let read = read_to_tail(node, &mut prefix, &track.trim).await;
        let finish = match &read {
            Ok(Some(finish)) => *finish,
            _ => Finish::ReadFailure,
        };
        client.finish(open, finish);
        track.known.learn(&prefix);
        match read {
            Ok(Some(_)) => return,
            Ok(None) => {}
            Err(error) => track.findings.must_make_sense(&error),
        }
        sleep(Duration::from_millis(200)).await;
    }
}

/// What is known of a deletion.
enum Deleted {
    /// The stream is gone, and nothing else will happen.
    Once,
    /// The stream is gone, as this node said first, and another deletion of its name may be on its way.
    AndAgain(usize),
    /// Nobody knows whether one is still on its way.
    Unknown,
}

async fn delete(nodes: &[Stream], rng: &mut rand::rngs::SmallRng) -> Deleted {
    let deadline = Instant::now() + PATIENCE;
    loop {
        let node = &nodes[rng.random_range(0..nodes.len())];
        match node.delete().await {
            Ok(()) => return Deleted::Once,
            Err(error) if is_gone(&error) => return Deleted::Once,
            Err(error) if error.may_have_happened() || Instant::now() >= deadline => return Deleted::Unknown,
            Err(_) => sleep(Duration::from_millis(100)).await,
        }
    }
}

/// Asks every node once, and goes on when one has confirmed it. Nobody takes back what the others were asked for.
async fn delete_through_all(nodes: &[Stream]) -> Deleted {
    let mut asked = JoinSet::new();
    for (number, node) in nodes.iter().cloned().enumerate() {
        asked.spawn(async move { (number, node.delete().await) });
    }
    let mut unknown = false;
    while let Some(Ok((number, answer))) = asked.join_next().await {
        match answer {
            Ok(()) if asked.is_empty() && !unknown => return Deleted::Once,
            Ok(()) => {
                asked.detach_all();
                return Deleted::AndAgain(number);
            }
            Err(error) => unknown |= error.may_have_happened(),
        }
    }
    Deleted::Unknown
}

/// Somebody else has deleted it.
fn is_gone(error: &Error) -> bool {
    let code = error.code().unwrap_or_default();
    ["stream_not_found", "stream_deletion_pending"].contains(&code)
}
