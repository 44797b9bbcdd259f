//! Reads of an account that spans several clusters.

use std::collections::BTreeSet;

use millrace_api::bug::{Bug, planted};
use millrace_api::name::{BasinName, LocationName};

use super::{Page, View};
use crate::command::{MIRRORED_ROWS_MAX, MirrorAccount, MirroredPage, MirroredRow};
use crate::error::StoreError;
use crate::record::account::{Account, DirectoryEntry, LocalRevocation, MirrorCursor, Unreported};
use crate::state::keys::{Family, key_after, prefix_end};
use crate::state::table::{
    AccessTokens, AccountChanges, AccountTable, Directory, LocalRevocations, ReadTable, Table,
    UnreportedBasins,
};

impl View<'_> {
    pub fn account(&self) -> Result<Option<Account>, StoreError> {
        self.state.row::<AccountTable>(&())
    }

    pub fn directory_entry(&self, name: &BasinName) -> Result<Option<DirectoryEntry>, StoreError> {
        self.state.row::<Directory>(name)
    }

    /// Has the parameters of [`View::list_basins`], and includes reservations.
    pub fn list_directory(
        &self,
        prefix: &str,
        start_after: &str,
        limit: usize,
    ) -> Result<Page<(BasinName, DirectoryEntry)>, StoreError> {
        let key = |text: &str| [Directory::PREFIX, text.as_bytes()].concat();
        self.page::<Directory, _>(&key(prefix), Some(&key(start_after)), limit, |name, entry| {
            (name, entry)
        })
    }

    /// Whether this cluster has the basin, and the directory agrees. The home cannot have freed such a name, so this
    /// holds however old the mirror is.
    pub fn owns_basin(&self, name: &BasinName) -> Result<bool, StoreError> {
        let (Some(_), Some(account)) = (self.basin(name)?, self.account()?) else {
            return Ok(false);
        };
        Ok(match self.directory_entry(name)? {
            Some(entry) => entry.location == account.location,
            // Joining has claimed the name.
            None => account.cursor.copy_after.is_some(),
        })
    }

    pub fn unreported_basins(
        &self,
        after: Option<&BasinName>,
        limit: usize,
    ) -> Result<Vec<(BasinName, Unreported)>, StoreError> {
        let after = after.map(UnreportedBasins::key);
        self.state
            .rows::<UnreportedBasins>(UnreportedBasins::PREFIX, after.as_deref(), limit)
    }

    /// What the home's entry for a name at this location should become. `None` promises that it can be freed.
    pub fn corrected_entry(
        &self,
        name: &BasinName,
        entry: Option<&DirectoryEntry>,
        location: &LocationName,
    ) -> Result<Option<DirectoryEntry>, StoreError> {
        let basin = self
            .basin(name)?
            .filter(|it| it.deleted_at_ms.is_none() || !planted(Bug::NameFreedWhileDeleting));
        let closed = self.state.row::<UnreportedBasins>(name)?.and_then(|it| it.closed);
        Ok(match (basin, entry) {
            (Some(basin), Some(entry)) => Some(entry.with_dates_of(&basin)),
            (Some(basin), None) => Some(DirectoryEntry::of(&basin, location)),
            (None, entry) => entry
                .filter(|it| it.is_reserved() && closed != Some(it.id))
                .cloned(),
        })
    }

    pub fn local_revocations(&self, limit: usize) -> Result<Vec<LocalRevocation>, StoreError> {
        let rows = self
            .state
            .rows::<LocalRevocations>(LocalRevocations::PREFIX, None, limit)?;
        Ok(rows.into_iter().map(|(_, it)| it).collect())
    }

    /// Tokens and directory entries in the order of their keys.
    pub fn mirrored_rows(&self, after: &[u8], limit: usize) -> Result<Vec<MirroredRow>, StoreError> {
        let mut rows = Vec::new();
        for prefix in [AccessTokens::PREFIX, Directory::PREFIX] {
            let (from, end) = (key_after(after).max(prefix.to_vec()), prefix_end(prefix));
            if Some(&from) < end.as_ref() {
                rows.extend(
                    self.state
                        .scan(Family::System, &from, end.as_deref(), limit - rows.len())?,
                );
            }
        }
        Ok(rows
            .into_iter()
            .map(|(key, value)| MirroredRow {
                key,
                value: Some(value),
            })
            .collect())
    }

    /// The home's reply to a member. `None` if the cursor is not part of its history.
    pub fn mirror_step(
        &self,
        home: &Account,
        from: &MirrorCursor,
    ) -> Result<Option<MirrorAccount>, StoreError> {
        let (end, kept) = (&home.cursor, home.roster.changes_kept());
        let change = |revision: u64| self.state.row::<AccountChanges>(&(revision % kept));
        if from.epoch != end.epoch || from.head > end.head || from.revision > from.head {
            return Ok(None);
        }
        if from.head > 0
            && end.head - from.head < kept
            && change(from.head)?.is_none_or(|it| it.hash != from.head_hash)
        {
            return Ok(None);
        }
        let (start, copy_after) = if end.head - from.revision > kept {
            (end.head, Some(Vec::new()))
        } else {
            (from.revision, from.copy_after.clone())
        };
        let mut cursor = MirrorCursor {
            revision: end.head.min(start + MIRRORED_ROWS_MAX as u64),
            ..end.clone()
        };
        let (mut keys, mut changed, mut page) = (BTreeSet::new(), Vec::new(), None);
        for revision in start + 1..=cursor.revision {
            keys.extend(change(revision)?.map(|it| it.key).filter(|key| !key.is_empty()));
        }
        for key in keys {
            let value = self.state.get(Family::System, &key)?;
            changed.push(MirroredRow { key, value });
        }
        if let Some(after) = copy_after {
            let rows = self.mirrored_rows(&after, MIRRORED_ROWS_MAX)?;
            cursor.copy_after = rows.get(MIRRORED_ROWS_MAX - 1).map(|it| it.key.clone());
            page = Some(MirroredPage { after, rows });
        }
        Ok(Some(MirrorAccount {
            expected: from.clone(),
            cursor,
            roster: Box::new(home.roster.clone()),
            changed,
            page,
            now_ms: 0,
        }))
    }
}
