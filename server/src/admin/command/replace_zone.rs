//! `millrace cluster zones replace`: gives a zone a new store, and waits until every record has its copies again.

use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use futures::future::join_all;
use millrace_api::config::StorageClass;
use millrace_server_node::config::zone_numbers;
use millrace_server_node::json_object;
use millrace_server_stores::location::Location;
use millrace_server_stores::replace::ReplaceError;
use tokio::time::Instant;

use super::Session;
use super::drain::lives;
use super::zones::MemberView;
use crate::admin::client::{CallError, Failure};
use crate::admin::pb::{self, State};
use crate::admin::status::ClusterStatus;

/// A node of an earlier release calls a new store blank until its next look, which is sooner than this.
const BLANK_FOR: Duration = Duration::from_secs(15);
/// After this long without a change, the operator is told where to look.
const STALLED_AFTER: Duration = Duration::from_secs(120);

/// The store that a zone has after the request.
struct Accepted {
    generation: String,
    /// The request has replaced another one.
    is_new: bool,
}

/// How far a replacement is.
enum Standing {
    Complete {
        store: String,
        /// Another zone that some node cannot use.
        down: Option<u32>,
    },
    Waiting(String),
    /// This node finds no marker in the store.
    Blank(u64),
}

impl Session {
    pub(super) async fn replace_zone(
        &mut self,
        zone: u32,
        url: Option<&str>,
        accept_loss: bool,
    ) -> anyhow::Result<()> {
        if !zone_numbers(StorageClass::Express).contains(&zone) {
            return Err(ReplaceError::NoZone(zone).into());
        }
        let location = url.map(Location::parse).transpose()?;
        let status = self.led().await?;
        let Accepted { generation, is_new } = match location {
            Some(location) => {
                let relocated = self.relocate(&status, zone, &location, accept_loss).await;
                relocated.with_context(|| format!("failed to replace zone {zone}"))?
            }
            None => self.replace_in_place(&status, zone).await?,
        };
        if is_new {
            self.progress.note(&format!(
                "zone {zone} has a new store (generation {generation}); do not take another zone down until \
                 this command ends"
            ));
        }
        let (store, down) = self.wait_for_copies(zone, &generation).await?;
        let outcome = if is_new {
            format!("zone {zone} was replaced")
        } else {
            format!("zone {zone} already uses {store}, which has every record")
        };
        let text = match down {
            None => format!("{outcome}; it is safe to lose one zone again\n"),
            Some(down) => format!("{outcome}; zone {down} still has to be restored or replaced\n"),
        };
        let done = json_object! { zone: zone, generation: generation, store: store };
        self.print(&done, &text)
    }

    /// Returns the fields of [`Standing::Complete`].
    async fn wait_for_copies(
        &mut self,
        zone: u32,
        generation: &str,
    ) -> anyhow::Result<(String, Option<u32>)> {
        let (mut last, mut since) = (String::new(), Instant::now());
        loop {
            let status = self.led().await?;
            let (mut what, is_blank) = match self.standing(&status, zone, generation).await {
                Standing::Complete { store, down } => return Ok((store, down)),
                Standing::Waiting(what) => (what, false),
                Standing::Blank(node) => (format!("node {node} finds the store of zone {zone} blank"), true),
            };
            if what != last {
                (last, since) = (what.clone(), Instant::now());
            } else if is_blank && since.elapsed() >= BLANK_FOR {
                bail!("{what}; if it was emptied, run the command again to replace it");
            } else if since.elapsed() >= STALLED_AFTER {
                what += "; if this does not change, check the nodes' logs and run `millrace storage verify`";
            }
            self.wait(&what)
                .await
                .context("the work continues in the background; run the command again to wait for it")?;
        }
    }

    /// Records another location for the zone.
    async fn relocate(
        &mut self,
        status: &ClusterStatus,
        zone: u32,
        location: &Location,
        accept_loss: bool,
    ) -> anyhow::Result<Accepted> {
        let request = |prepare_only| pb::RelocateZoneRequest {
            zone,
            url: location.to_string(),
            accept_loss,
            prepare_only,
        };
        self.progress
            .say(&format!("checking {location} and the other zones"));
        let (node, address) = match location.node() {
            Some(node) if !self.client.is_standalone() => (node.0, self.host(status, node.0)?),
            _ => (status.best().node, status.address().to_owned()),
        };
        if location.node().is_none() {
            let generation = self.ask_to_relocate(node, &address, request(true)).await?;
            let check = pb::CheckZoneStoreRequest {
                zone,
                url: location.to_string(),
                r#gen: generation,
            };
            self.check_everywhere(status, &check).await?;
        }
        let before = self
            .client
            .query(status.address(), pb::ListZonesRequest::default());
        // It only decides the wording.
        let before = before.await.map(|answer| answer.zones).unwrap_or_default();
        let generation = self.ask_to_relocate(node, &address, request(false)).await?;
        self.progress.note(&format!(
            "zone {zone} is at {location}, which the metadata records and which overrides the express setting"
        ));
        let is_new = !before.iter().any(|view| view.r#gen == generation);
        Ok(Accepted { generation, is_new })
    }

    /// The cluster address of a node whose disk is to hold a zone.
    fn host(&self, status: &ClusterStatus, node: u64) -> anyhow::Result<String> {
        if status.node(node).is_some_and(pb::Node::is_transient) {
            bail!("node {node} is a frontend or worker, which keeps no data");
        }
        if !status.node(node).is_some_and(|known| known.member) {
            bail!(
                "node {node} is not a member of the cluster; start it and run `millrace cluster add {node} HOST:PORT` first"
            );
        }
        self.member(status, node)
    }

    async fn ask_to_relocate(
        &self,
        node: u64,
        address: &str,
        request: pb::RelocateZoneRequest,
    ) -> anyhow::Result<String> {
        // The request itself has no time limit, so a node that hangs has to be found out first.
        if let Err(error) = self.client.describe(address).await {
            bail!("node {node} is unreachable at {address}: {error}");
        }
        match self.client.ask(address, request).await {
            Ok(answer) => Ok(answer.r#gen),
            Err(error) => Err(match error.kind {
                Failure::Refused | Failure::Invalid => error.into(),
                _ => anyhow!("node {node}: {error}; run the command again"),
            }),
        }
    }

    /// Makes sure that every running node can use the prepared store.
    async fn check_everywhere(
        &mut self,
        status: &ClusterStatus,
        check: &pb::CheckZoneStoreRequest,
    ) -> anyhow::Result<()> {
        let client = &self.client;
        let running = status.members().filter(|node| lives(status, node.node));
        let asked = running.map(async |node| {
            let address = &node.cluster_address;
            let checked = async {
                client.describe(address).await?;
                client.ask(address, check.clone()).await
            };
            (node, checked.await)
        });
        for (node, checked) in join_all(asked).await {
            let Err(error) = checked else { continue };
            // Frontends and workers come and go.
            if node.is_transient() && error.kind != Failure::Refused {
                let role = if node.worker { "worker" } else { "frontend" };
                let note = format!("failed to check the store from {role} {}: {error}", node.node);
                self.progress.note(&note);
            } else {
                bail!("node {}: {error}", node.node);
            }
        }
        Ok(())
    }

    /// Accepts the empty store at the zone's current location.
    async fn replace_in_place(&mut self, status: &ClusterStatus, zone: u32) -> anyhow::Result<Accepted> {
        let answers = self.ask_members(status).await?;
        let address = match find_empty(&answers, zone)? {
            Found::Empty { address } => address,
            Found::InUse { generation, store } => {
                // An earlier run may have been interrupted.
                if let Ok(Some(_)) = self.copying(status, zone).await {
                    return Ok(Accepted {
                        generation,
                        is_new: false,
                    });
                }
                bail!(
                    "nothing to replace: zone {zone} still uses its registered store, {store}. To move it, pass \
                     the URL of an empty store"
                );
            }
        };
        let request = pb::ReplaceZoneRequest { zone };
        match self.client.ask(&address, request).await {
            Ok(replaced) => Ok(Accepted {
                generation: replaced.r#gen,
                is_new: true,
            }),
            Err(error) => bail!("failed to replace zone {zone}: {address}: {error}"),
        }
    }

    async fn standing(&self, status: &ClusterStatus, zone: u32, generation: &str) -> Standing {
        // Nodes first: one that still uses the previous store may write objects after they were counted.
        let may_write =
            |node: &&pb::Node| !node.frontend && (lives(status, node.node) || node.state() == State::Silent);
        let writers = status.members().filter(may_write);
        let request = pb::ListZonesRequest::default();
        let (mut store, mut behind, mut down) = (String::new(), None, None);
        for (&pb::Node { node, .. }, zones) in self.client.query_each(writers, request).await {
            let mut views = zones.iter().flat_map(|answer| &answer.zones);
            down = down.or(views.find(|view| view.state != "ok").map(|view| view.zone));
            let view = zones.map(|answer| answer.zones.into_iter().find(|view| view.zone == zone));
            let why = match view {
                Err(error) => error.to_string(),
                // Without Express it writes to no zone.
                Ok(None) => continue,
                Ok(Some(view)) if view.r#gen != generation => {
                    format!("it has generation {} at {}", view.r#gen, view.store)
                }
                Ok(Some(view)) if view.state == "blank" => return Standing::Blank(node),
                Ok(Some(view)) if view.state != "ok" => format!("it reports it as {}", described(&view)),
                Ok(Some(view)) => {
                    store = view.store;
                    continue;
                }
            };
            behind = Some(format!("node {node} does not use the new store yet: {why}"));
        }
        if behind.is_none() {
            let copying = self.copying(status, zone).await;
            behind = copying.unwrap_or_else(|error| Some(error.to_string()));
        }
        behind.map_or(Standing::Complete { store, down }, Standing::Waiting)
    }

    /// What still lacks a copy, according to the leader; `None` if nothing does.
    pub(super) async fn copying(
        &self,
        status: &ClusterStatus,
        zone: u32,
    ) -> Result<Option<String>, CallError> {
        let request = pb::ListZonesRequest {
            count_segments_of: Some(zone),
        };
        let answer = self.client.ask(status.address(), request).await?;
        Ok(match (answer.unsettled_channels, answer.lacking_segments) {
            (0, 0) => None,
            (0, objects) => Some(format!(
                "copying segment objects to zone {zone}: at least {objects} left"
            )),
            (channels, _) => Some(format!(
                "flushing records that were written to the previous store of a zone (channels left: {channels})"
            )),
        })
    }
}

/// What the nodes find at a zone's current location.
enum Found {
    /// The node at this address finds another store than the registered one.
    Empty {
        address: String,
    },
    InUse {
        generation: String,
        store: String,
    },
}

fn find_empty(answers: &[MemberView<'_>], number: u32) -> anyhow::Result<Found> {
    let views = answers.iter().filter_map(|(member, answer)| {
        let zone = answer.zones.iter().find(|zone| zone.zone == number)?;
        Some((member, zone))
    });
    let views: Vec<_> = views.collect();
    let Some((_, first)) = views.first() else {
        bail!("invalid Express zone {number}: zones are numbered 1 to 3, in the order of --express");
    };
    let another = views
        .iter()
        .find(|(_, zone)| matches!(zone.state.as_str(), "blank" | "foreign"));
    match (another, views.iter().find(|(_, zone)| zone.state != "ok")) {
        (Some((member, _)), _) => Ok(Found::Empty {
            address: member.cluster_address.clone(),
        }),
        (None, None) => Ok(Found::InUse {
            generation: first.r#gen.clone(),
            store: first.store.clone(),
        }),
        (None, Some((member, zone))) => bail!(
            "no node has a replacement store for zone {number}: node {} reports {} as {}. If it is lost, name \
             an empty store: `millrace cluster zones replace {number} URL`",
            member.node,
            zone.store,
            described(zone)
        ),
    }
}

fn described(zone: &pb::Zone) -> String {
    match zone.why.as_str() {
        "" => zone.state.clone(),
        why => format!("{} ({why})", zone.state),
    }
}
