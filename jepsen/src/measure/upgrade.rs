//! Measures what clients notice while a cluster changes to another release and back, node by node, again and again.

use std::fmt;
use std::time::Duration;

use anyhow::ensure;
use rand::SeedableRng;
use rand::rngs::SmallRng;
use serde::Serialize;

use super::steady::{By, Noticed, Pair};
use super::{Distribution, start};
use crate::live::admin::Operator;
use crate::live::cluster::Plan;
use crate::live::moves::keep_moving;
use crate::live::programs::Release;
use crate::live::upgrade::restart_as;

/// See the module.
#[derive(Debug, Serialize)]
pub struct Upgrades {
    passes: Vec<Pass>,
    /// A restart that did not end as it should, which is then the last one; records that were lost or doubled.
    wrong: Vec<String>,
}

/// All nodes have changed to a release, one after the other.
#[derive(Debug, Serialize)]
pub struct Pass {
    roll: usize,
    to: Release,
    /// For each node, what every client noticed.
    nodes: Vec<Vec<Noticed>>,
    /// Streams that changed their channel meanwhile.
    moves: u64,
}

/// Rolls a fresh cluster of the earlier release to the later one and back, so many times. With `moves`, the streams
/// change their channels all the time. `told` hears of each pass.
///
/// # Errors
/// The cluster could not be set up.
pub async fn upgrades(
    plan: Plan,
    rolls: usize,
    moves: bool,
    mut told: impl FnMut(&Pass),
) -> anyhow::Result<Upgrades> {
    ensure!(plan.also.is_some(), "there is no earlier release");
    ensure!(plan.nodes > 2, "with fewer than three nodes nothing goes on");
    let mut cluster = start(plan).await?;
    let pairs = [
        Pair::begin(&cluster, By::Calls).await?,
        Pair::begin(&cluster, By::Session).await?,
    ];
    let (operator, mut rng) = (Operator::of(&cluster), SmallRng::seed_from_u64(0));
    let mut passes = Vec::new();
    let mut wrong = Vec::new();
    for (roll, to) in (1..=rolls).flat_map(|roll| [(roll, Release::Later), (roll, Release::Earlier)]) {
        let (mut nodes, mut moved) = (Vec::new(), 0);
        for node in 0..cluster.len() {
            let restarted = tokio::select! {
                restarted = restart_as(&mut cluster, node, to) => restarted,
                () = keep_moving(&operator, &mut rng, &mut moved), if moves => unreachable!("it does not end"),
            };
            nodes.push(pairs.iter().flat_map(Pair::notice).collect());
            if let Err(error) = restarted {
                wrong.push(format!("node {} did not come back: {error:#}", node + 1));
                break;
            }
        }
        let pass = Pass {
            roll,
            to,
            nodes,
            moves: moved,
        };
        told(&pass);
        passes.push(pass);
        if !wrong.is_empty() {
            break;
        }
    }
    if moves && passes.iter().all(|pass| pass.moves == 0) {
        wrong.push("no stream moved".to_owned());
    }
    for pair in pairs {
        wrong.extend(pair.end().await?);
    }
    cluster.kill_all().await;
    Ok(Upgrades { passes, wrong })
}

impl Pass {
    /// When an earlier release stops, it resets the connections that it has not accepted yet. That fails one
    /// unary append at most. Sessions and followers send nothing that they cannot repeat on a new connection.
    fn excuses(&self, noticed: &Noticed) -> bool {
        let is_reset = |error: &String| error.ends_with("connection reset");
        self.to == Release::Later
            && noticed.client == "appends"
            && noticed.errors.values().sum::<u64>() == 1
            && noticed.errors.keys().all(is_reset)
    }
}

impl Upgrades {
    /// Nothing was lost, no client saw an error, and none waited for longer than this.
    pub fn is_good(&self, pause_max: Duration) -> bool {
        let is_fine = |pass: &Pass| {
            pass.nodes.iter().flatten().all(|noticed| {
                (noticed.errors.is_empty() || pass.excuses(noticed))
                    && Duration::from_millis(noticed.pause_ms) <= pause_max
            })
        };
        self.wrong.is_empty() && !self.passes.is_empty() && self.passes.iter().all(is_fine)
    }
}

impl fmt::Display for Pass {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let to = format!("{:?}", self.to).to_lowercase();
        write!(f, "roll {:>2} to the {to:<7} release:", self.roll)?;
        let nodes = || (1..).zip(&self.nodes);
        let clients = self.nodes.first().into_iter().flatten();
        for (at, Noticed { client, .. }) in clients.enumerate() {
            let pauses = nodes().map(|(node, noticed)| (noticed[at].pause_ms, node));
            let (pause_ms, node) = pauses.max().unwrap_or((0, 0));
            write!(f, "  {client} {pause_ms:>4} ms (node {node})")?;
        }
        if self.moves > 0 {
            write!(f, "  {} moves", self.moves)?;
        }
        for (node, noticed @ Noticed { client, errors, .. }) in
            nodes().flat_map(|(node, noticed)| noticed.iter().map(move |it| (node, it)))
        {
            for (error, times) in errors {
                let verdict = if self.excuses(noticed) {
                    "earlier release"
                } else {
                    "WRONG"
                };
                write!(
                    f,
                    "\n    {verdict}: {client}, node {node}, {times} times: {error}"
                )?;
            }
        }
        Ok(())
    }
}

impl fmt::Display for Upgrades {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let nodes = || self.passes.iter().flat_map(|pass| &pass.nodes);
        writeln!(f, "longest pause while a node was restarted")?;
        for (at, Noticed { client, .. }) in nodes().next().into_iter().flatten().enumerate() {
            let pauses = nodes().map(|noticed| Duration::from_millis(noticed[at].pause_ms));
            writeln!(f, "  {client:<14}  {}", Distribution::of(pauses))?;
        }
        for wrong in &self.wrong {
            writeln!(f, "  WRONG: {wrong}")?;
        }
        let errors: u64 = nodes()
            .flatten()
            .flat_map(|noticed| noticed.errors.values())
            .sum();
        write!(f, "{} restarts, {errors} errors", nodes().count())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn noticed(pause_ms: u64, errors: &[&str]) -> Noticed {
        Noticed {
            client: "appends",
            pause_ms,
            errors: errors.iter().map(|error| ((*error).to_owned(), 2)).collect(),
        }
    }

    fn one_pass(nodes: Vec<Vec<Noticed>>) -> Upgrades {
        let pass = Pass {
            roll: 1,
            to: Release::Later,
            nodes,
            moves: 0,
        };
        Upgrades {
            passes: vec![pass],
            wrong: Vec::new(),
        }
    }

    #[test]
    fn errors_losses_and_pauses_beyond_the_bound_are_no_good_run() {
        let second = Duration::from_secs(1);
        let fine = || one_pass(vec![vec![noticed(20, &[])], vec![noticed(1000, &[])]]);
        assert!(fine().is_good(second) && !fine().is_good(second / 2));
        let lost = Upgrades {
            wrong: vec!["one".into()],
            ..fine()
        };
        assert!(!lost.is_good(second));
        let failed = one_pass(vec![vec![noticed(20, &["broken"])]]);
        assert!(!failed.is_good(second));
        for (to, client, times, is_good) in [
            (Release::Later, "appends", 1, true),
            (Release::Later, "appends", 2, false),
            (Release::Later, "session", 1, false),
            (Release::Earlier, "appends", 1, false),
        ] {
            let mut reset = one_pass(vec![vec![Noticed {
                client,
                pause_ms: 20,
                errors: [("connection lost: connection reset".to_owned(), times)].into(),
            }]]);
            reset.passes[0].to = to;
            assert_eq!(reset.is_good(second), is_good, "{reset:?}");
        }
        let told = |upgrades: Upgrades| upgrades.passes[0].to_string();
        assert!(told(failed).contains("node 1, 2 times: broken"));
        assert!(told(fine()).contains("appends 1000 ms (node 2)"));
        assert!(fine().to_string().ends_with("2 restarts, 0 errors"));
    }
}
