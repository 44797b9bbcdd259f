//! The invariants of an account, checked after every step on the newest metadata of each cluster.
//!
//! - N1: the home assigns each basin's name to the cluster that has it, until it is purged. So no two share a name.
//! - N2: a basin changes only by being deleted, and only if a client deletes it.
//! - N3: no mirrored row or cursor goes back, and a member at the home's revision has the home's rows.
//! - N4: no member has an older cluster version than the home.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, ensure};
use millrace_api::name::BasinName;
use millrace_metadata::query::View;
use millrace_metadata::record::BasinRecord;
use millrace_metadata::record::account::{Account, DirectoryEntry, Standing};
use millrace_raft::group::Meta;

use super::clients::TEMPORARY;
use crate::trace::Trace;

#[derive(Default)]
pub struct Observer {
    index: u64,
    account: Option<Account>,
    basins: BTreeMap<BasinName, BasinRecord>,
    directory: BTreeMap<BasinName, DirectoryEntry>,
    tokens: BTreeSet<String>,
    /// Every token and directory entry that it has had. Clients reuse no token ID.
    history: BTreeMap<String, Stage>,
    has_unreported: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, PartialOrd)]
enum Stage {
    Reserved,
    Active,
    Deleting,
    Removed,
}

impl Observer {
    /// Ignores a replica that is not ahead of the others.
    pub fn observe(&mut self, meta: &Meta, trace: &Trace) -> anyhow::Result<()> {
        if meta.applied_index() <= self.index {
            return Ok(());
        }
        let before = std::mem::replace(self, meta.state().at_once(|view| Self::read(&view))?);
        for (name, old) in before.basins {
            let new = self.basins.get(&name).filter(|it| it.id == old.id);
            let is_deleted = name.starts_with(TEMPORARY) && new.is_none_or(|it| it.deleted_at_ms.is_some());
            ensure!(is_deleted || new == Some(&old), "N2: basin {name} became {new:?}");
        }
        let Some((old, new)) = before.account.as_ref().zip(self.account.as_ref()) else {
            return Ok(());
        };
        if old.cursor.epoch == new.cursor.epoch && old.secret == new.secret {
            let (from, to) = (old.cursor.revision, new.cursor.revision);
            ensure!(from <= to, "N3: the revision went from {from} to {to}");
            if new.is_member() && to - from > new.roster.changes_kept() {
                trace.line(&format!("the cursor of {} was outrun", new.location));
            }
        }
        // Joining again brings back the basins of a backup.
        if old.roster.retired == new.roster.retired && old.cursor.copy_after.is_none() {
            for (row, old) in before.history {
                let new = *self.history.entry(row.clone()).or_insert(Stage::Removed);
                ensure!(old <= new, "N3: {row} went from {old:?} to {new:?}");
            }
        }
        Ok(())
    }

    fn read(view: &View<'_>) -> anyhow::Result<Self> {
        let (account, version) = (view.account()?, view.version()?);
        for it in account.iter().flat_map(|it| &it.roster.clusters) {
            ensure!(
                it.version >= version,
                "N4: {} has version {}",
                it.location,
                it.version
            );
        }
        let basins = view.list_basins("", "", 0)?.items.into_iter();
        let directory = BTreeMap::from_iter(view.list_directory("", "", 0)?.items);
        let tokens = view.list_access_tokens("", "", 0)?.items;
        let tokens = BTreeSet::from_iter(tokens.iter().map(|it| format!("token {}", it.id)));
        let mut history = BTreeMap::from_iter(tokens.iter().map(|it| (it.clone(), Stage::Active)));
        for (name, entry) in &directory {
            let stage = match (entry.created_at_ms, entry.deleted_at_ms) {
                (None, _) => Stage::Reserved,
                (_, None) => Stage::Active,
                _ => Stage::Deleting,
            };
            history.insert(format!("entry {:x} of {name}", entry.id), stage);
        }
        Ok(Self {
            index: view.applied_index()?,
            account,
            basins: basins.map(|it| (it.name.clone(), it)).collect(),
            directory,
            tokens,
            history,
            has_unreported: view.unreported_basins(None, 1)?.len() + view.local_revocations(1)?.len() > 0,
        })
    }

    /// Called on the home.
    pub fn check_member(&self, member: &Self) -> anyhow::Result<()> {
        for cluster in [self, member] {
            let location = &cluster.account()?.location;
            for name in cluster.basins.keys() {
                let holder = self.directory.get(name).map(|it| &it.location);
                ensure!(
                    holder == Some(location),
                    "N1: {location} has {name}, which the home assigns to {holder:?}"
                );
            }
        }
        if self.account()?.cursor == member.account()?.cursor {
            // It may lack tokens that it has revoked locally.
            let extra = member.tokens.difference(&self.tokens).next();
            ensure!(extra.is_none(), "N3: an up-to-date member keeps {extra:?}");
            ensure!(
                self.directory == member.directory,
                "N3: an up-to-date member has another directory"
            );
        }
        Ok(())
    }

    /// Whether both have the same rows, and no report, reservation or deletion is pending.
    pub fn agrees_with(&self, other: &Self) -> bool {
        (&self.tokens, &self.directory) == (&other.tokens, &other.directory)
            && !(self.has_unreported || other.has_unreported)
            && self.directory.len() == self.basins.len() + other.basins.len()
            && self.directory.values().all(DirectoryEntry::is_active)
    }

    pub fn shared_names(&self, other: &Self) -> Vec<BasinName> {
        let names = self.basins.keys().filter(|it| other.basins.contains_key(*it));
        names.cloned().collect()
    }

    pub fn standing(&self) -> Option<Standing> {
        self.account.as_ref().map(|it| it.standing)
    }

    fn account(&self) -> anyhow::Result<&Account> {
        self.account.as_ref().context("a cluster has lost its account")
    }
}
