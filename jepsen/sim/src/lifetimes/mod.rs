//! Runs in which further clients give streams and tokens short lives, and the stream index is built in many small steps.
//!
//! | file | does |
//! |---|---|
//! | `streams` | creates, reconfigures, trims and deletes streams at random |
//! | `kept` | lengthens a short retention; the records appended afterwards must stay |
//! | `tokens` | issues tokens that expire within seconds |
//! | `builds` | completes an upgrade, discards the index, and kills nodes while it is built |
//!
//! That everything goes when it is due is judged by [`invariant`](crate::invariant), in every run.

mod builds;
mod kept;
mod streams;
mod tokens;

use std::time::Duration;

use futures::future::try_join_all;
use millrace_client::{Basin, Error};
use millrace_server_node::config::IndexPace;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use tokio::sync::watch;

pub use self::builds::Builds;
use self::kept::Kept;
use self::streams::Tenant;
use crate::findings::Findings;
use crate::tenants::Door;

/// Mixed into the seed, so that these draws change no others.
const SEED: u64 = 0x4c49_4645_5449;
/// A retention or delete-on-empty age of up to this many seconds runs out before a run ends.
pub const SHORT_SECS: u64 = 4;
/// This one does not.
pub const LONG_SECS: u64 = 3_600;

pub const BASIN: &str = "sim-lifetimes";
/// It is deleted and created again.
const PASSING_BASIN: &str = "sim-passing";
/// The basin of each client that draws its operations.
const TENANTS: [&str; 4] = [BASIN, BASIN, BASIN, PASSING_BASIN];

/// The settings of such a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Lifetimes {
    seed: u64,
    /// Streams in one step of a build of the index.
    step_streams: u32,
    step_pause: Duration,
}

/// What the clients have left behind.
pub struct Left {
    tenants: Vec<Tenant>,
    kept: Vec<Kept>,
}

impl Lifetimes {
    /// Unless it is `wanted` or not, one run in three is like this, and two upgrades in three.
    pub fn draw(seed: u64, wanted: Option<bool>, is_upgraded: bool) -> Option<Self> {
        let mut rng = SmallRng::seed_from_u64(seed ^ SEED);
        let drawn = rng.random_ratio(if is_upgraded { 2 } else { 1 }, 3);
        wanted.unwrap_or(drawn).then(|| Self {
            seed: rng.random(),
            step_streams: rng.random_range(2..=8),
            step_pause: Duration::from_millis(rng.random_range(20..120)),
        })
    }

    /// How the nodes of a run build the index. They never repair it, which would hide a mistake.
    pub fn pace(lifetimes: Option<Self>) -> IndexPace {
        let usual = IndexPace {
            check_every: None,
            ..IndexPace::default()
        };
        lifetimes.map_or(usual, |it| IndexPace {
            step_streams: it.step_streams,
            step_pause: it.step_pause,
            ..usual
        })
    }

    /// Works until told to stop. `basins` makes a basin of this name known, through each node. There are `doors` if
    /// nodes ask for tokens.
    ///
    /// # Errors
    /// What kept it from starting.
    pub async fn run(
        self,
        basins: impl Fn(&str) -> Result<Vec<Basin>, Error>,
        doors: &[Door],
        findings: &Findings,
        stop: watch::Receiver<bool>,
    ) -> Result<Left, Error> {
        let mut tenants = Vec::new();
        for (number, name) in (0..).zip(TENANTS) {
            let rng = self.rng(10 + number);
            tenants.push(Tenant::new(number, basins(name)?, rng, findings.clone()));
        }
        let lasting = basins(BASIN)?;
        let (worked, kept, ()) = tokio::join!(
            try_join_all(tenants.iter_mut().map(|tenant| tenant.run(&stop))),
            kept::run(&lasting, self.rng(1), &stop),
            tokens::run(doors, self.rng(2), &stop),
        );
        worked?;
        Ok(Left { tenants, kept: kept? })
    }

    fn rng(self, part: u64) -> SmallRng {
        SmallRng::seed_from_u64(self.seed.wrapping_add(part))
    }
}

impl Left {
    /// To be called when the streams are dormant. Reads what has to be kept, unless a recovery `may_have_undone` its
    /// configuration, and shortens the lives of some other streams.
    ///
    /// # Errors
    /// What is wrong.
    pub async fn finish(mut self, may_have_undone: bool) -> anyhow::Result<()> {
        try_join_all(self.tenants.iter().map(Tenant::names_must_be_usable)).await?;
        try_join_all(self.tenants.iter_mut().map(Tenant::shorten_some)).await?;
        if !may_have_undone {
            try_join_all(self.kept.iter().map(Kept::must_be_there)).await?;
        }
        Ok(())
    }
}

fn pick<'a, T>(all: &'a [T], rng: &mut SmallRng) -> &'a T {
    &all[rng.random_range(0..all.len())]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn some_runs_and_most_upgrades_have_short_lifetimes() {
        let drawn = |is_upgraded| {
            let seeds = 0..300;
            seeds
                .filter_map(|seed| Lifetimes::draw(seed, None, is_upgraded))
                .count()
        };
        assert!((70..130).contains(&drawn(false)), "{}", drawn(false));
        assert!((170..230).contains(&drawn(true)), "{}", drawn(true));
        assert_eq!(Lifetimes::draw(1, Some(false), true), None);
    }
}
