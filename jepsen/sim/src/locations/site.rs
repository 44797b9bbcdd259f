//! One cluster of an account: its machines, store and settings.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use millrace_metadata::command::ChangeRoster;
use millrace_raft::group::Meta;
use millrace_server_backup::archive::Archive;
use millrace_server_base::env::Env;
use millrace_server_node::config::{NodeConfig, Role};
use millrace_server_node::restore::{Request, Scope, Tokens, restore};
use rand::Rng;
use rand::rngs::SmallRng;
use turmoil::Sim;

use super::LOCATIONS;
use super::clients::Clients;
use super::observer::Observer;
use crate::ambient::Machine;
use crate::cluster::{HTTP_PORT, Shape, SimNode, World, host};
use crate::events::Events;
use crate::invariant::Invariants;
use crate::layout::Layout;
use crate::run::{LOOKS_EVERY, serving};
use crate::store::Store;

/// A cluster's place in the account.
#[derive(Debug, Clone, Copy, Default)]
pub struct Site {
    /// An index into [`LOCATIONS`].
    pub(super) location: usize,
    changes_kept: u64,
    is_restored: bool,
}

impl Site {
    pub(super) fn new(location: usize, changes_kept: u64) -> Self {
        Self {
            location,
            changes_kept,
            is_restored: false,
        }
    }

    pub(super) fn restored(self) -> Self {
        Self {
            is_restored: true,
            ..self
        }
    }

    pub fn nodes(self) -> Vec<u64> {
        match self.location {
            _ if self.is_restored => vec![7],
            0 => vec![1, 2, 3],
            _ => vec![4, 5, 6],
        }
    }

    /// Resolves to each of its nodes in turn.
    pub(super) fn address(self) -> String {
        let prefix = if self.is_restored { "restored-" } else { "" };
        format!("{prefix}{}:{HTTP_PORT}", LOCATIONS[self.location])
    }

    /// Completes a node's configuration. A restored site starts only once, from the newest backup.
    pub async fn prepare(self, config: &mut NodeConfig, env: &Env, world: &World) -> anyhow::Result<()> {
        config.location = LOCATIONS[self.location].parse()?;
        config.locations.changes_kept = Some(self.changes_kept);
        if let Some(backups) = world.target.as_ref().filter(|_| self.is_restored) {
            let archive = Archive::new(Arc::new(backups.of(self.nodes()[0])), env);
            let request = Request {
                archive: &archive,
                manifest: &archive.choose(None).await?,
                scope: Scope {
                    tokens: Some(Tokens::Keep),
                    ..Scope::default()
                },
                scratch: None,
                report: &|_| {},
            };
            restore(config, env, request).await?;
        }
        Ok(())
    }
}

pub(super) struct Cluster {
    site: Site,
    pub nodes: Vec<SimNode>,
    pub world: World,
    pub observer: Observer,
    invariants: Invariants,
    checked_at: Duration,
}

impl Cluster {
    pub fn start(
        site: Site,
        sim: &mut Sim<'_>,
        clients: &Clients,
        backups: &Store,
        rng: &mut SmallRng,
    ) -> Self {
        let world = World {
            wires: clients.wires.clone(),
            store: Store::new(rng.random(), clients.trace.clone()),
            zones: Default::default(),
            target: Some(backups.clone()),
            trace: clients.trace.clone(),
            findings: clients.findings.clone(),
            releases: None,
            balancer: Default::default(),
            recovery: Default::default(),
            events: Events::new(clients.findings.clone()),
            watches: None,
            queues: None,
        };
        let numbers = site.nodes();
        let shape = Shape {
            nodes: numbers.len() as u64,
            channels: 1,
            linger: Duration::from_millis(rng.random_range(1..20)),
            idle_timeout: Duration::from_millis(rng.random_range(500..5_000)),
            flush_interval: Duration::from_millis(rng.random_range(200..4_000)),
            lease_ttl: None,
            has_default_timing: false,
            haste: None,
            tight: None,
            tenants: true,
            lifetimes: None,
            erasure: None,
            standalone: None,
            layout: Layout::Store,
            backups: None,
            elastic: None,
            site: Some(site),
        };
        world.trace.line(&format!("starting {shape:?}"));
        let addresses = numbers.iter().map(|it| format!("{}:{HTTP_PORT}", host(*it)));
        world.wires.alias(site.address(), addresses.collect());
        let nodes = Vec::from_iter(numbers.into_iter().map(|number| {
            let (machine, disk) = (Machine::new(number, rng.random(), 0), format!("disk-{number}"));
            SimNode::new(sim, number, Role::Node, machine, shape, &world, disk.into())
        }));
        Self {
            site,
            nodes,
            world,
            observer: Observer::default(),
            invariants: Invariants::default(),
            checked_at: Duration::ZERO,
        }
    }

    pub fn serves(&self) -> bool {
        self.nodes.iter().all(SimNode::takes_requests)
    }

    pub fn crash(&mut self, sim: &mut Sim<'_>) {
        self.nodes
            .iter_mut()
            .filter(|it| it.is_on())
            .for_each(|it| it.crash(sim));
    }

    /// Advances its stores, restarts stopped nodes, and checks its metadata.
    pub fn step(&mut self, sim: &mut Sim<'_>) -> anyhow::Result<()> {
        let (now, world) = (sim.elapsed(), &self.world);
        world.stores(|store| store.step(now));
        world.events.take(&world.take_requests());
        self.nodes.iter_mut().for_each(|node| node.supervise(sim, now));
        let serving = serving(&self.nodes);
        for (_, meta) in &serving {
            self.observer
                .observe(meta, &world.trace)
                .with_context(|| self.site.address())?;
        }
        if now >= self.checked_at + LOOKS_EVERY {
            self.checked_at = now;
            self.invariants
                .check(&serving, |_| None, &world.trace, &world.findings);
        }
        Ok(())
    }
}

/// Proposes the roster that enrolling a member of the previous cluster version would give. The home must refuse it.
pub async fn claim_older_version(meta: &Meta) -> anyhow::Result<()> {
    meta.linearize().await?;
    let home = meta.state().account()?.context("no account")?;
    let mut roster = Box::new(home.roster.clone());
    roster.serial += 1;
    for member in roster
        .clusters
        .iter_mut()
        .filter(|it| it.location != home.location)
    {
        member.version.0 -= 1;
    }
    let claims = Vec::new();
    Ok(meta.propose(ChangeRoster { roster, claims }).await?)
}
