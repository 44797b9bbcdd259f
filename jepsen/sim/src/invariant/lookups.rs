//! What a process keeps in memory of streams and channels is what its rows say (Q2). So no name leads to a purged stream.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::ensure;
use millrace_api::name::{BasinName, StreamName};
use millrace_metadata::query::View;
use millrace_raft::reader::StateReader;

/// Basins, and streams of each, that one look takes in.
const ITEMS_MAX: usize = 1000;

#[derive(Default)]
pub struct Lookups {
    /// Every name that a stream was seen to have.
    names: BTreeMap<BasinName, BTreeSet<StreamName>>,
}

impl Lookups {
    pub fn learn(&mut self, view: &View<'_>) -> anyhow::Result<()> {
        for basin in view.list_basins("", "", ITEMS_MAX)?.items {
            let entries = view.list_streams(basin.id, "", "", ITEMS_MAX)?.items;
            let names = self.names.entry(basin.name).or_default();
            names.extend(entries.into_iter().map(|entry| entry.name));
        }
        Ok(())
    }

    pub fn check(&self, node: u64, state: &StateReader) -> anyhow::Result<()> {
        for (basin, names) in &self.names {
            let found = state.basin(basin)?;
            for name in names {
                let Some(cached) = state.cached_stream(basin, name) else {
                    continue;
                };
                let row = match &found {
                    Some(basin) => state.stream(basin.id, name)?,
                    None => None,
                };
                ensure!(
                    row.as_ref() == Some(&*cached),
                    "Q2: node {node} takes stream {name} for {cached:?}, and its row is {row:?}"
                );
            }
        }
        ensure!(
            state.cached_channels()?[..] == state.channels()?[..],
            "Q2: node {node} places streams by an outdated list of channels"
        );
        Ok(())
    }
}
