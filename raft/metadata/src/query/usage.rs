//! Reads of what was used. Minutes are counted since the Unix epoch.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use millrace_api::name::BasinName;

use super::{STEP, View};
use crate::error::StoreError;
use crate::record::StreamRecord;
use crate::record::usage::{Holder, Readings, UsageRow, folded};
use crate::state::keys::prefix_end;
use crate::state::table::{ReadTable, Segments, StoredUsage, Table, Usage};

impl View<'_> {
    /// What was counted of a basin, or of the account, in the spans that begin in these minutes.
    pub fn usage(
        &self,
        basin: Option<&BasinName>,
        minutes: Range<u32>,
    ) -> Result<Vec<(u32, UsageRow)>, StoreError> {
        let prefix = Usage::prefix(basin);
        let key = |minute| Usage::key(&(basin.cloned(), minute));
        let mut after = minutes.start.checked_sub(1).map(key);
        let mut rows = Vec::new();
        loop {
            let step = self.state.rows::<Usage>(&prefix, after.as_deref(), STEP)?;
            let is_last = step.len() < STEP;
            after = step.last().map(|((_, minute), _)| key(*minute));
            let within = step.into_iter().map(|((_, minute), row)| (minute, row));
            let before = rows.len() + STEP;
            rows.extend(within.take_while(|(minute, _)| *minute < minutes.end));
            if is_last || rows.len() < before {
                return Ok(rows);
            }
        }
    }

    /// Whether anything was counted of a basin in a span that begins in these minutes.
    pub fn is_used(&self, basin: &BasinName, minutes: Range<u32>) -> Result<bool, StoreError> {
        let key = |minute| Usage::key(&(Some(basin.clone()), minute));
        let after = minutes.start.checked_sub(1).map(key);
        let prefix = Usage::prefix(Some(basin));
        let first = self.state.rows::<Usage>(&prefix, after.as_deref(), 1)?;
        Ok(first.iter().any(|((_, minute), _)| *minute < minutes.end))
    }

    /// How much a basin or stream has stored. Empty if it never stored anything.
    pub fn stored(&self, holder: &Holder) -> Result<Readings, StoreError> {
        Ok(self.state.row::<StoredUsage>(holder)?.unwrap_or_default())
    }

    /// Every basin of which something is kept, deleted ones included, in byte order of their names.
    pub fn used_basins(&self) -> Result<Vec<BasinName>, StoreError> {
        let stored = self.all::<StoredUsage>(&StoredUsage::basins())?;
        let mut basins: BTreeSet<_> = stored
            .into_iter()
            .filter_map(|(holder, _)| match holder {
                Holder::Basin(name) => Some(name),
                Holder::Stream(_) => None,
            })
            .collect();
        // From one basin to the next, over all minutes of each.
        let mut from = prefix_end(&Usage::prefix(None));
        while let Some(start) = from {
            let end = prefix_end(Usage::PREFIX);
            let next = self.state.scan(Usage::FAMILY, &start, end.as_deref(), 1)?;
            let Some((key, _)) = next.first() else { break };
            let (basin, _) = Usage::parse_key(key).map_err(|error| error.in_store("usage"))?;
            from = prefix_end(&Usage::prefix(basin.as_ref()));
            basins.extend(basin);
        }
        Ok(basins.into_iter().collect())
    }

    /// Whether [`FoldUsage`](crate::command::FoldUsage) would change what is kept of the basin.
    pub fn can_fold_usage(&self, basin: Option<&BasinName>, now_minute: u32) -> Result<bool, StoreError> {
        let rows: BTreeMap<_, _> = self.usage(basin, 0..u32::MAX)?.into_iter().collect();
        if folded(&rows, now_minute) != rows {
            return Ok(true);
        }
        let Some(basin) = basin else { return Ok(false) };
        let stored = self.stored(&Holder::Basin(basin.clone()))?;
        let mut thinned = stored.clone();
        thinned.thin(now_minute);
        Ok(thinned != stored)
    }

    /// Metered bytes of the segments of a stream, those in manifests included, but for what is wholly trimmed.
    pub fn stored_bytes(&self, stream: &StreamRecord) -> Result<u64, StoreError> {
        let prefix = stream.id.to_bytes();
        let trimmed = stream.trim.checked_sub(1);
        let (mut bytes, mut after) = (0u64, trimmed.map(|last| Segments::key(&(stream.id, last))));
        loop {
            let step = self.state.rows::<Segments>(&prefix, after.as_deref(), STEP)?;
            for (_, row) in &step {
                bytes = bytes.saturating_add(row.metered_bytes());
            }
            match step.last() {
                Some((last, _)) if step.len() == STEP => after = Some(Segments::key(last)),
                _ => return Ok(bytes),
            }
        }
    }
}
