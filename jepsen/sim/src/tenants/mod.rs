//! Access tokens, limits and usage while things go wrong. In some runs nodes ask for tokens, and these clients work beside
//! those of the workload.
//!
//! | file | what must hold |
//! |---|---|
//! | `tokens` | a token is valid from when it was issued until it is revoked, and for the grace of a cut-off node at most; no node serves without one |
//! | `links` | a read link is valid on every node, for its stream alone, until it expires |
//! | `cascade` | revoking with cascade leaves no token behind, also while those tokens issue more |
//! | `imports` | only the importer uses a stream until its import ends, which it does at the exact tail |
//! | `usage` | what is kept of appends is what was appended |
//! | `limits` | nodes share a rate, whatever became of some of them |

mod cascade;
mod door;
mod imports;
mod limits;
mod links;
mod tokens;
pub mod usage;

use std::rc::Rc;
use std::time::Duration;

use millrace_client::{Basin, Error};
use millrace_server_node::config::{AuthMode, Settings};
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use tokio::sync::watch;
use tokio::time::sleep;

pub use self::door::{Answer, Door};
pub use self::tokens::{REFUSED, WORTHLESS_AFTER};
use self::usage::Appends;
use crate::findings::Findings;

/// What is drawn about it depends on the seed with this, so that nothing else does.
const SEED: u64 = 0x5445_4e41_4e54;
/// One run in so many has tenants.
const ONE_IN: u32 = 4;
/// The first token of the cluster.
pub const ROOT: &str = "the-root-token-of-the-simulated-cluster";
/// How long a node that is cut off goes by the tokens that it knows.
const GRACE: Duration = Duration::from_secs(2);
const ROOT_FILE: &str = "root-token";
const LIMITS_FILE: &str = "limits.toml";

/// Whether a run has tenants, unless that is `wanted` or not.
pub fn draw(seed: u64, wanted: Option<bool>) -> bool {
    wanted.unwrap_or_else(|| SmallRng::seed_from_u64(seed ^ SEED).random_ratio(1, ONE_IN))
}

/// Writes the files that nodes are configured with, beside the machines' disks.
///
/// # Errors
/// Of the file system that they are on.
pub fn prepare() -> std::io::Result<()> {
    std::fs::write(ROOT_FILE, ROOT)?;
    std::fs::write(LIMITS_FILE, limits::file())
}

/// What nodes are configured with. Every second one lacks `auth`, and has to adopt it from the cluster.
pub fn configure(settings: Settings) -> Settings {
    let has_auth = settings.node_id.is_some_and(|node| node % 2 == 1);
    Settings {
        auth: has_auth.then_some(AuthMode::Tokens),
        auth_grace: Some(GRACE),
        root_token_file: Some(ROOT_FILE.into()),
        limits: Some(LIMITS_FILE.into()),
        ..settings
    }
}

/// These clients.
pub struct Tenants {
    /// One for each node.
    pub doors: Vec<Door>,
    pub seed: u64,
    pub appends: Rc<Appends>,
    pub findings: Findings,
}

impl Tenants {
    /// Works until told to stop. `basins` makes a basin of this name known, through each node.
    ///
    /// # Errors
    /// What kept it from starting.
    pub async fn run(
        &self,
        basins: impl Fn(&str) -> Result<Vec<Basin>, Error>,
        stop: watch::Receiver<bool>,
    ) -> anyhow::Result<()> {
        let (counted, limited) = (basins(usage::BASIN)?, basins(limits::BASIN)?);
        let rng = |part| SmallRng::seed_from_u64(self.seed.wrapping_add(part));
        let tokens = tokens::run(&self.doors, rng(1), &self.findings, stop.clone());
        let cascade = cascade::run(&self.doors, rng(3), &self.findings, stop.clone());
        let imports = imports::run(&self.doors, rng(4), &self.findings, stop.clone());
        let links = links::run(&self.doors, rng(5), &self.findings, stop.clone());
        let usage = usage::run(&counted, &self.appends, rng(2), stop.clone());
        let limits = limits::run(&limited, &self.findings, stop);
        let ((), (), (), (), usage, limits) = tokio::join!(tokens, cascade, imports, links, usage, limits);
        usage.and(limits).map_err(Into::into)
    }
}

/// A basin in which streams come with their first record; it exists when this returns.
async fn ensure(basins: &[Basin], stop: &watch::Receiver<bool>) -> Result<(), Error> {
    let config = millrace_client::BasinConfig {
        create_stream_on_append: true,
        ..Default::default()
    };
    for turn in 0.. {
        match basins[turn % basins.len()].ensure(config).await {
            Err(error) if error.retryable() && !*stop.borrow() => sleep(Duration::from_millis(100)).await,
            done => return done.map(drop),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn some_runs_have_tenants() {
        let drawn = (0..100).filter(|seed| draw(*seed, None)).count();
        assert!((15..40).contains(&drawn), "{drawn}");
        assert!(draw(1, Some(true)) && !draw(1, Some(false)));
    }
}
