//! One busy stream beside two dozen that trickle. A channel with both kinds flushes the busy one alone, and the records of
//! the others wait in its chunks.

use futures::future::try_join_all;
use millrace_client::Error;
use rand::Rng;

use super::actor::{Actor, Conditions, run_all};
use super::{Setting, Track};

const TRICKLING: usize = 24;
/// Clients of the busy stream, and the bound on the padding of their records.
const BUSY_CLIENTS: u64 = 3;
const PADDING_BELOW: usize = 8_000;

/// See the module.
pub async fn run(setting: Setting) -> Result<Vec<Track>, Error> {
    let tracks = setting.tracks("skewed", 1 + TRICKLING).await?;
    let busy = run_all(&setting, &tracks[0], BUSY_CLIENTS, async |actor| {
        (actor.padding_below, actor.reads_on) = (PADDING_BELOW, true);
        actor.act().await;
    });
    let trickling = (0..).zip(&tracks[1..]);
    let trickling = try_join_all(trickling.map(|(number, track)| trickle(&setting, track, number)));
    let (busy, trickling) = tokio::join!(busy, trickling);
    busy?;
    trickling?;
    Ok(tracks)
}

async fn trickle(setting: &Setting, track: &Track, number: u64) -> Result<(), Error> {
    let mut actor = Actor::new(setting, track, BUSY_CLIENTS + number)?;
    actor.records_max = 1;
    while !setting.is_over() {
        actor.append(Conditions::default()).await;
        tokio::time::sleep(setting.pause * actor.rng.random_range(10..40u32)).await;
    }
    Ok(())
}
