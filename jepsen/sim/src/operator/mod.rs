//! What an operator asks a node for.

mod errands;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeSet, VecDeque};
use std::rc::Rc;
use std::time::Duration;

use anyhow::Context;
use millrace_api::config::{StorageClass, StreamConfig};
use millrace_api::id::{NodeId, StreamId};
use millrace_api::name::{BasinName, StreamName};
use millrace_metadata::command::{CreateActiveStream, CreateMode, CreateStream, Probe, RebuildStreamIndex};
use millrace_metadata::query::ChannelRecord;
use millrace_metadata::version::{VERSION_MAX, VERSION_PREVIOUS};
use millrace_raft::error::MetaError;
use millrace_raft::group::Meta;
use millrace_server_channel::peer::channels::Channels;
use millrace_server_maintenance::replace_alone::is_replaced;
use millrace_server_node::config::Role;
use millrace_server_stores::express::ExpressZones;
use millrace_server_stores::location::Location;
use millrace_server_stores::relocate::Relocation;
use millrace_server_stores::replace::ReplaceError;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

pub use self::errands::Errand;
use self::errands::Errands;
use crate::cluster::{SimNode, World, members};
use crate::lifetimes;
use crate::locations::claim_older_version;
use crate::schedule::{Whom, open_streams};
use crate::trace::Trace;

/// A change that takes longer is given up; it may still happen.
const PATIENCE: Duration = Duration::from_secs(10);
/// Between two attempts.
const PAUSE: Duration = Duration::from_millis(200);

#[derive(Debug)]
enum Change {
    Voters(BTreeSet<NodeId>),
    Leader(NodeId),
    /// It has to be refused: the node is a worker.
    Promote(NodeId),
    /// Another store for an Express zone: the one at this URL, or that of the settings. Told when it is accepted.
    Zone(u32, Option<String>, Rc<Cell<bool>>),
    /// Told if nothing of an Express zone's former store is missing any more.
    Settled(u32, Rc<Cell<bool>>),
    /// An upgrade is finalised.
    Finalize,
    /// A command that the earlier release does not know.
    Probe,
    /// A member of the account is recorded with an older version, which has to be refused.
    OlderMember,
    /// The stream index is built again.
    DiscardIndex,
    /// A stream is created and activated for an append that never arrives.
    CreateUnused(StreamId),
    /// Some stream goes to some other channel: this decides which.
    Move(u64),
    /// The same for a stream that leaves this node or comes to it, if there is one.
    MoveHere(u64),
}

/// What a node is asked for. Clones share it.
#[derive(Clone, Default)]
pub struct Orders(Rc<Inner>);

#[derive(Default)]
struct Inner {
    waiting: RefCell<VecDeque<Change>>,
    news: Notify,
    errands: Errands,
}

impl Orders {
    /// Does what is asked, as long as the process lives: nothing of it is left when this is dropped.
    pub async fn carry_out(
        &self,
        meta: Meta,
        channels: Channels,
        express: Option<ExpressZones>,
        world: &World,
    ) {
        let errands = self.0.errands.carry_out(&meta, &channels, &world.trace);
        tokio::join!(self.change(&meta, &channels, express, world), errands);
    }

    pub fn claim_older_version(&self) {
        self.add(Change::OlderMember);
    }

    /// Makes one change after the other.
    async fn change(&self, meta: &Meta, channels: &Channels, express: Option<ExpressZones>, world: &World) {
        let trace = &world.trace;
        loop {
            let change = self.0.waiting.borrow_mut().pop_front();
            let Some(change) = change else {
                self.0.news.notified().await;
                continue;
            };
            let doing = async {
                match &change {
                    Change::Voters(voters) => meta.change_voters(voters.clone()).await.is_ok(),
                    Change::Leader(node) => meta.transfer_leader(*node).await.is_ok(),
                    Change::Promote(node) => meta.promote(*node).await.is_ok(),
                    Change::Finalize => finalize(meta, trace).await,
                    Change::Probe => probe(meta, world).await,
                    Change::OlderMember => claim_older_version(meta).await.is_ok(),
                    Change::DiscardIndex => discard_index(meta).await,
                    Change::CreateUnused(id) => create_unused(meta, channels, *id).await.is_ok(),
                    Change::Move(draw) | Change::MoveHere(draw) => {
                        match hand_over(meta, channels, *draw, matches!(change, Change::MoveHere(_))).await {
                            Ok(moved) => {
                                trace.line(&moved);
                                true
                            }
                            Err(why) => {
                                trace.line(&format!("not moved: {why}"));
                                false
                            }
                        }
                    }
                    Change::Settled(number, confirmed) => {
                        if let Some(express) = &express
                            && is_replaced(express, *number).await.unwrap_or(false)
                        {
                            confirmed.set(true);
                        }
                        confirmed.get()
                    }
                    Change::Zone(number, url, accepted) => {
                        match replace(express.as_ref(), *number, url.as_deref()).await {
                            Ok(()) => {
                                accepted.set(true);
                                true
                            }
                            Err(why) => {
                                trace.line(&format!("not replaced: {why}"));
                                false
                            }
                        }
                    }
                }
            };
            let is_done = timeout(PATIENCE, doing).await.unwrap_or(false);
            let outcome = if is_done { "done" } else { "not done" };
            trace.line(&format!("{change:?}: {outcome}"));
        }
    }

    /// Has the node accept the store at `url`, or else the one that it has for the zone, and tells when it did.
    pub fn replace_zone(&self, number: u32, url: Option<String>, accepted: Rc<Cell<bool>>) {
        if self.has_room_for_zone(number) {
            self.add(Change::Zone(number, url, accepted));
        }
    }

    /// Asks the node whether the replacement of the zone is complete, and tells if it is.
    pub fn confirm_zone(&self, number: u32, confirmed: Rc<Cell<bool>>) {
        if self.has_room_for_zone(number) {
            self.add(Change::Settled(number, confirmed));
        }
    }

    /// Each zone has its own place in the queue. Otherwise a replacement that is refused could starve the one that it waits for.
    fn has_room_for_zone(&self, number: u32) -> bool {
        self.0.waiting.borrow().iter().all(|change| matches!(change, Change::Zone(other, ..) | Change::Settled(other, _) if *other != number))
    }

    /// Has the node finalise the upgrade, if all others can follow.
    pub fn finalize(&self) {
        self.add(Change::Finalize);
    }

    /// Has the node propose a command that the earlier release does not know.
    pub fn probe(&self) {
        self.add(Change::Probe);
    }

    /// Has the node discard the stream index, if there is one.
    pub fn discard_index(&self) {
        self.add(Change::DiscardIndex);
    }

    /// Has the node create an active stream that nobody uses, and that is to be deleted when it is dormant.
    pub fn create_unused(&self, id: StreamId) {
        self.add(Change::CreateUnused(id));
    }

    fn add(&self, change: Change) {
        self.0.waiting.borrow_mut().push_back(change);
        self.0.news.notify_one();
    }
}

/// Asks again while nodes do not answer, for they may be about to start.
async fn finalize(meta: &Meta, trace: &Trace) -> bool {
    loop {
        match meta.finalize().await {
            Ok(version) => {
                trace.line(&format!("the cluster has version {version}"));
                return version == VERSION_MAX;
            }
            Err(error) if error.retryable() => sleep(PAUSE).await,
            Err(error) => {
                trace.line(&format!("not finalised: {error}"));
                return false;
            }
        }
    }
}

async fn discard_index(meta: &Meta) -> bool {
    let Ok(Some(progress)) = meta.state().index_progress() else {
        return false;
    };
    let build = progress.build;
    meta.propose(RebuildStreamIndex { build }).await.is_ok()
}

async fn create_unused(meta: &Meta, channels: &Channels, id: StreamId) -> anyhow::Result<()> {
    let class = StorageClass::Express;
    let create = CreateStream {
        basin: BasinName::new(lifetimes::BASIN)?,
        name: StreamName::new("unused")?,
        id,
        config: StreamConfig {
            storage_class: Some(class),
            delete_on_empty_min_age_secs: Some(1),
            ..StreamConfig::default()
        },
        class_name: None,
        mode: CreateMode::Auto,
        now_ms: 1,
    };
    let command = CreateActiveStream {
        create,
        most: None,
        channel: channels.choose(class, id)?.context("no channel")?,
        class,
    };
    meta.propose(command).await?;
    Ok(())
}

/// The command is taken when the upgrade is finalised, and refused before.
async fn probe(meta: &Meta, world: &World) -> bool {
    let is_finalised = || meta.version().is_ok_and(|version| version > VERSION_PREVIOUS);
    let was_finalised = is_finalised();
    let probed = meta.propose(Probe { later: true }).await;
    let wrong = match &probed {
        Ok(()) if !is_finalised() => Some("was taken before the upgrade was finalised".to_owned()),
        Err(MetaError::Refused(why)) if was_finalised => Some(format!("was refused afterwards: {why}")),
        _ => None,
    };
    if let Some(wrong) = wrong {
        let node = meta.node();
        let text = format!("upgrade: a command of the later release, proposed by node {node}, {wrong}");
        world.findings.add(text);
    }
    probed.is_ok()
}

async fn replace(express: Option<&ExpressZones>, number: u32, url: Option<&str>) -> Result<(), String> {
    let express = express.ok_or("there is no Express")?;
    if let Some(url) = url {
        let relocation = Relocation {
            zone: number,
            location: Location::parse(url).map_err(|error| error.to_string())?,
            accept_loss: false,
        };
        let relocated = express.relocate(&relocation).await;
        return relocated.map(drop).map_err(|error| error.to_string());
    }
    match express.replace(number).await {
        // An attempt that was given up has succeeded after all.
        Ok(_) | Err(ReplaceError::InUse(_)) => Ok(()),
        Err(error) => Err(error.to_string()),
    }
}

/// Hands an open stream over to another channel, through whatever node owns it.
async fn hand_over(meta: &Meta, channels: &Channels, draw: u64, here: bool) -> Result<String, String> {
    let (open, all) = meta.state().at_once(|view| {
        let open = open_streams(&view).map_err(|error| error.to_string())?;
        let all = view.channels().map_err(|error| error.to_string())?;
        Ok::<_, String>((open, all))
    })?;
    let class_of = |channel| all.iter().find(|it| it.channel == channel).map(|it| it.class);
    let mut moves = Vec::new();
    for (stream, from) in open {
        let is_other = |it: &&ChannelRecord| {
            it.channel != from && it.phase.is_open() && Some(it.class) == class_of(from)
        };
        moves.extend(all.iter().filter(is_other).map(|to| (stream, from, to.channel)));
    }
    let crosses = |&(_, from, to): &_| channels.local(from).is_some() != channels.local(to).is_some();
    if here && moves.iter().any(crosses) {
        moves.retain(crosses);
    }
    let (stream, from, to) = *pick(&moves, draw).ok_or("no open stream has another channel to go to")?;
    let moved = channels.move_stream(stream, from, to).await;
    let moved = moved.map_err(|why| why.to_string())?;
    Ok(format!(
        "{stream} went from channel {from} to {to}: {:?}",
        moved.stood_still
    ))
}

fn pick<T>(all: &[T], draw: u64) -> Option<&T> {
    all.get(draw as usize % all.len().max(1))
}

/// Has a node move a stream; with `here`, away from that node or to it.
pub fn move_a_stream(node: u64, draw: u64, here: bool, nodes: &[SimNode]) {
    if let Some(node) = nodes.iter().find(|it| it.number == node) {
        node.orders.add(if here {
            Change::MoveHere(draw)
        } else {
            Change::Move(draw)
        });
    }
}

/// Has a node begin an errand, if it serves.
pub fn send(node: u64, errand: Errand, nodes: &[SimNode]) {
    if let Some(node) = nodes.iter().find(|it| it.number == node && it.meta().is_some()) {
        node.orders.0.errands.add(errand);
    }
}

/// Tries to give the node a vote, if it is a worker.
pub fn promote(node: u64, nodes: &[SimNode]) {
    let worker = nodes
        .iter()
        .find(|it| it.number == node && it.role == Role::Worker);
    if let Some(worker) = worker.and_then(SimNode::id) {
        ask(Change::Promote(worker), nodes);
    }
}

/// Takes the vote of a node away, or has it lead.
pub fn change_membership(node: u64, draw: u64, nodes: &[SimNode]) {
    let change = match draw % 2 {
        _ if numbers(nodes).all(|member| member != NodeId(node)) => return promote(node, nodes),
        0 => Change::Leader(NodeId(node)),
        _ => Change::Voters(numbers(nodes).filter(|other| *other != NodeId(node)).collect()),
    };
    ask(change, nodes);
}

/// Every node has a vote.
pub fn restore_membership(nodes: &[SimNode]) {
    ask(Change::Voters(numbers(nodes).collect()), nodes);
}

fn ask(change: Change, nodes: &[SimNode]) {
    let leader = Whom::Leader.number(nodes);
    if let Some(node) = nodes.iter().find(|node| node.number == leader) {
        node.orders.add(change);
    }
}

fn numbers(nodes: &[SimNode]) -> impl Iterator<Item = NodeId> {
    members(nodes).iter().map(|node| NodeId(node.number))
}
