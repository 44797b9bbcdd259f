//! The metadata of a stopped member whose group has lost its majority.
//!
//! Entries that the member has, but does not know to be committed, are applied too: the leader may have answered them
//! once this member had them. If the group overwrote them instead, their callers were told that the outcome is unknown.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures::future::join_all;
use millrace_api::id::{BasinId, NodeId, StreamletId};
use millrace_metadata::command::Command;
use millrace_metadata::error::StoreError;
use millrace_metadata::query::{ChannelRecord, View};
use millrace_metadata::record::{Applied, LogPosition, Members};
use millrace_metadata::state::table::AppliedTable;
use millrace_metadata::version::VERSION_MAX;
use openraft::EntryPayload;

use super::directory::Founder;
use super::draft::{Draft, copy_rows};
use crate::codec::log::position_of;
use crate::error::MetaError;
use crate::group::age;
use crate::identity::{Identity, Introduction};
use crate::network::Transport;
use crate::store::blocking::Blocking;
use crate::store::cache;
use crate::store::dir::{
    MetaDir, beside, finish_replacement, remove_if_there, replacement, sync_parent, write_durably,
};
use crate::store::log::LogStore;
use crate::store::machine::Machine;
use crate::types::Entry;

const NOTE: &str = "recovered";

/// The path of the note that [`Survivor::replace`] leaves in a metadata directory. Finishes an interrupted replacement.
pub fn recovery_note(dir: &Path) -> Result<PathBuf, StoreError> {
    finish_replacement(dir)?;
    Ok(dir.join(NOTE))
}

pub struct Survivor {
    pub identity: Identity,
    /// A copy of the rows, with every entry of the log applied.
    pub draft: Draft,
    /// According to the last entry.
    pub members: Members,
    pub last: LogPosition,
    /// Index of the last entry that is known to be committed.
    pub committed: u64,
    /// The channels as of that entry.
    pub committed_channels: Vec<ChannelRecord>,
    /// The basins that were being deleted as of that entry.
    pub committed_deletions: Vec<BasinId>,
    /// The offered streamlets whose moves were undecided as of that entry.
    pub committed_offers: BTreeSet<StreamletId>,
    dir: PathBuf,
    // Declared after the draft, whose directory it removes.
    _scratch: Scratch,
}

struct Scratch(PathBuf);

impl Drop for Scratch {
    fn drop(&mut self) {
        if let Err(error) = remove_if_there(&self.0) {
            tracing::warn!(path = %self.0.display(), %error, "failed to remove a copy of the metadata");
        }
    }
}

impl Survivor {
    /// Reads the metadata directory of `node`. Changes nothing in it that the member's next start would not. The caller
    /// keeps other processes away from it. Blocks.
    pub fn open(dir: &Path, node: NodeId) -> Result<Self, MetaError> {
        finish_replacement(dir)?;
        if !dir.exists() {
            let why = format!("there is no metadata in {}: check --data-dir", dir.display());
            return Err(MetaError::Unusable(why.into()));
        }
        must_be_movable(dir)?;
        let opened = MetaDir::open(dir, node)?;
        let identity = opened.identity();
        let log = LogStore::open(&opened.log(), Blocking::Inline)?;
        let original = Machine::open(opened, Blocking::Inline, None)?;
        // A lost log is no obstacle here: the state may be the only copy left.
        log.reconcile_vote(&original)?;
        finish_install(&original)?;

        let scratch = Scratch(beside(dir, ".draft"));
        let copy = Machine::without_directory(cache::open(Some(&scratch.0))?, VERSION_MAX, None)?;
        let state = copy.state();
        copy_rows(&*original.state(), &state)?;
        let mut entries = continuation(&log, state.applied()?.last.unwrap_or_default())?;
        let known = log.committed_index()?;
        let unconfirmed = entries.split_off(entries.partition_point(|entry| entry.log_id.index <= known));
        copy.apply_all(&entries)?;
        let committed = state.applied()?.last.unwrap_or_default().index;
        let committed_channels = View::new(&*state).channels()?;
        let deleting = View::new(&*state).deleting_basins()?;
        let committed_offers = standing_offers(View::new(&*state))?;
        let unconfirmed: Vec<Entry> = unconfirmed.into_iter().map(without_rearranging).collect();
        copy.apply_all(&unconfirmed)?;
        let applied = state.applied()?;
        Ok(Self {
            identity,
            draft: Draft { state },
            members: applied.membership,
            last: applied.last.unwrap_or_default(),
            committed,
            committed_channels,
            committed_deletions: deleting.iter().map(|it| it.basin.id).collect(),
            committed_offers,
            dir: dir.to_owned(),
            _scratch: scratch,
        })
    }

    /// The newest time of a segment object, a new stream or a node's registration. Log entries have no time of their own.
    pub fn last_change_ms(&self) -> Result<u64, StoreError> {
        let state = self.draft.reader();
        let mut newest = state
            .nodes()?
            .iter()
            .map(|it| it.registered_at_ms)
            .fold(0, u64::max);
        let (mut object, mut stream) = (None, None);
        loop {
            let (objects, streams) = (
                state.segment_objects(None, object, 1000)?,
                state.streams_after(stream, 1000)?,
            );
            if objects.is_empty() && streams.is_empty() {
                return Ok(newest);
            }
            (object, stream) = (
                objects.last().map(|it| it.object).or(object),
                streams.last().map(|it| it.id).or(stream),
            );
            newest = objects
                .iter()
                .map(|it| it.committed_at_ms)
                .chain(streams.iter().map(|it| it.created_at_ms))
                .fold(newest, u64::max);
        }
    }

    /// The answer of each other member, or why there is none.
    pub async fn ask_members(
        &self,
        transport: &dyn Transport,
    ) -> Vec<(NodeId, Result<Introduction, String>)> {
        let mut asked = Vec::new();
        for (node, member) in &self.members.nodes {
            let (node, address) = (NodeId(*node), member.address.clone());
            if node != self.identity.node {
                asked.push(async move { (node, age::ask_one(node, address, transport).await) });
            }
        }
        join_all(asked).await
    }

    /// Replaces the directory by one with the rows of the draft, whose log continues after `index` at least. Returns the
    /// path of the original, which ends in `suffix`. After a crash the next open finds the original or the new one. Blocks.
    pub fn replace(
        self,
        founder: &Founder,
        index: u64,
        suffix: &str,
        note: &[u8],
    ) -> Result<PathBuf, MetaError> {
        let applied = Applied {
            last: Some(LogPosition {
                index: index.max(self.last.index),
                ..self.last
            }),
            ..Applied::default()
        };
        self.draft.edit(|txn| {
            txn.write::<AppliedTable>(&(), &applied);
            Ok(())
        })?;
        self.draft.write_directory(&replacement(&self.dir), founder)?;
        write_durably(&replacement(&self.dir).join(NOTE), note)
            .map_err(|error| StoreError::io("record the recovery", error))?;
        let aside = beside(&self.dir, suffix);
        std::fs::rename(&self.dir, &aside)
            .map_err(|error| StoreError::io("move the original metadata aside", error))?;
        sync_parent(&aside)?;
        finish_replacement(&self.dir)?;
        Ok(aside)
    }
}

fn standing_offers(view: View<'_>) -> Result<BTreeSet<StreamletId>, StoreError> {
    let (mut offers, mut after) = (BTreeSet::new(), None);
    loop {
        let page = view.streams_after(after, 0)?;
        let Some(last) = page.last() else {
            return Ok(offers);
        };
        after = Some(last.id);
        for stream in &page {
            offers.extend(view.standing_offer_of(stream)?.map(|offer| offer.streamlet));
        }
    }
}

/// The directory is replaced by renames within its parent, and that must not fail after the other nodes are fenced.
fn must_be_movable(dir: &Path) -> Result<(), MetaError> {
    let unreadable = |error: std::io::Error| StoreError::io("inspect the metadata directory", error);
    let own = std::fs::symlink_metadata(dir).map_err(unreadable)?;
    let parent = std::fs::metadata(dir.join("..")).map_err(unreadable)?;
    if own.is_dir() && own.dev() == parent.dev() {
        return Ok(());
    }
    let why = format!(
        "{} is a symbolic link or a mount point, which a recovery cannot replace: put its content into an \
         ordinary directory of that name",
        dir.display()
    );
    Err(MetaError::Unusable(why.into()))
}

/// Installs a snapshot that had arrived just before a crash, as the member's next start would.
fn finish_install(machine: &Arc<Machine>) -> Result<(), StoreError> {
    let applied = machine.state().applied()?.last;
    match machine.newest().filter(|snapshot| snapshot.last() > applied) {
        Some(snapshot) => {
            let meta = snapshot
                .meta()
                .map_err(|error| error.in_store("snapshot manifest"))?;
            machine.install(&meta, &snapshot)
        }
        None => Ok(()),
    }
}

/// The entries of the log that follow `applied`.
fn continuation(log: &LogStore, applied: LogPosition) -> Result<Vec<Entry>, StoreError> {
    let entries = log.entries_after(applied.index)?;
    match entries.first().map(|first| position_of(&first.log_id)) {
        // A snapshot has replaced this log, which was not truncated before the crash.
        Some(first) if first < applied => Ok(Vec::new()),
        Some(first) if first.index != applied.index + 1 => Err(StoreError::corrupt(
            "log",
            format_args!(
                "it begins at entry {}, but the state ends at {}",
                first.index, applied.index
            ),
        )),
        _ => Ok(entries),
    }
}

/// Leaves out a compaction or a manifest. If the group overwrote the entry, the new object may have been swept, and
/// applying it would release the only copy. If it was committed, the recovery finds the object in the store.
fn without_rearranging(mut entry: Entry) -> Entry {
    // The leader's checksum would not match once an entry is left out.
    if let EntryPayload::Normal(
        Command::CommitMerge(_) | Command::PackChain(_) | Command::SumState(_) | Command::CheckState(_),
    ) = entry.payload
    {
        entry.payload = EntryPayload::Blank;
    }
    entry
}
