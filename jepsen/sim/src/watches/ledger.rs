//! The states that watches must report, taken from the rows of the streams and never from an outbox.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::ensure;
use millrace_api::id::StreamId;
use millrace_api::name::BasinName;
use millrace_metadata::query::View;
use millrace_metadata::record::watch::tag_text;

use super::SMALL;
use crate::clients::BASIN;

/// A stream's name and tag.
pub type Key = (String, String);
pub type States = BTreeMap<Key, State>;

/// Later states of a stream are greater, and cover the earlier ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum State {
    Live { tail: u64, closed: bool },
    Deleted,
}

impl State {
    pub fn new(tail: u64, closed: bool, deleted: bool) -> Self {
        if deleted {
            Self::Deleted
        } else {
            Self::Live { tail, closed }
        }
    }
}

/// Returns whether the state is new.
pub fn merge(states: &mut States, key: Key, state: State) -> bool {
    let is_new = states.get(&key) < Some(&state);
    states.extend(is_new.then_some((key, state)));
    is_new
}

#[derive(Clone, Default)]
pub struct Ledger {
    pub index: u64,
    /// As flushed. Purged streams stay.
    pub streams: States,
    /// The active streams without an expiry. Asking for their tails changes nothing that a workload checks.
    pub active: BTreeSet<Key>,
    /// The epoch of each watch, and the streams when that epoch was first seen.
    pub watches: BTreeMap<String, (String, States)>,
    /// These two survive a recovery or a restore.
    epochs: BTreeSet<(String, String)>,
    tags: BTreeMap<StreamId, u64>,
}

impl Ledger {
    /// For a recovered or restored cluster, which must have new epochs and the same tags.
    pub fn restarted(&self) -> Self {
        Self {
            epochs: self.epochs.clone(),
            tags: self.tags.clone(),
            ..Self::default()
        }
    }

    /// Ignores a replica that is behind.
    pub fn update(&mut self, view: &View<'_>) -> anyhow::Result<()> {
        let index = view.applied_index()?;
        let Some(basin) = view
            .basin(&BasinName::new(BASIN)?)?
            .filter(|_| index > self.index)
        else {
            return Ok(());
        };
        self.index = index;
        let mut rows = view.streams_after(None, 10_000)?;
        rows.retain(|row| row.basin == basin.id && row.deletion.is_none());
        self.streams
            .values_mut()
            .for_each(|state| *state = State::Deleted);
        self.active.clear();
        for row in &rows {
            let Some(tag) = row.flushed_event().map(|event| event.tag) else {
                continue;
            };
            let before = self.tags.insert(row.id, tag);
            ensure!(
                before.is_none_or(|it| it == tag),
                "stream {} has changed its tag",
                row.name
            );
            let key = (row.name.to_string(), tag_text(tag));
            if row.open.is_some() && row.expires_at_ms().is_none() {
                self.active.insert(key.clone());
            }
            self.streams.insert(
                key,
                State::new(row.tail.seq_num, row.fencing.closed_at.is_some(), false),
            );
        }
        for row in &rows {
            let Some(watch) = row.watch.as_ref().filter(|it| !it.is_queue()) else {
                continue;
            };
            let (name, epoch) = (row.name.to_string(), watch.epoch_text());
            if self.watches.get(&name).is_none_or(|(known, _)| *known != epoch) {
                let before = self
                    .watches
                    .insert(name.clone(), (epoch.clone(), self.streams.clone()));
                ensure!(
                    before.is_none() || name == SMALL,
                    "{name} has changed its epoch without a reason"
                );
                ensure!(
                    self.epochs.insert((name.clone(), epoch)),
                    "{name} has reused an epoch"
                );
            }
        }
        Ok(())
    }

    pub fn flushed_tail(&self, key: &Key) -> Option<u64> {
        match self.streams.get(key)? {
            State::Live { tail, .. } => Some(*tail),
            State::Deleted => None,
        }
    }

    /// No stream may be `shown` ahead of its row, and those that are `required` must not be behind it.
    pub fn compare(&self, shown: &States, required: impl Fn(&Key, &State) -> bool) -> anyhow::Result<()> {
        for (key, state) in &self.streams {
            let shown = shown.get(key);
            ensure!(
                shown == Some(state) || (shown < Some(state) && !required(key, state)),
                "{key:?} is {state:?}, but is reported as {shown:?}"
            );
        }
        Ok(())
    }
}
