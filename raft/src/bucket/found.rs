//! Begins a log with rows from elsewhere: a state in the first slot, whose owner has stopped.

use std::sync::Arc;

use millrace_metadata::record::{Applied, LogPosition};
use millrace_metadata::state::table::{AppliedTable, ReadTable, VersionTable};
use millrace_metadata::state::txn::Txn;
use millrace_wal::{Proof, ZoneStore};

use super::format::{self, Manifest};
use super::objects::{Holder, Objects};
use super::{Cursor, Thresholds};
use crate::error::MetaError;
use crate::store::state::StateDb;

const FIRST_SLOT: u64 = 1;

/// The manifest makes the rows count. Without the log objects after it, the next start only waits for a lease.
pub async fn found(store: Arc<dyn ZoneStore>, state: &StateDb, writer: u128) -> Result<(), MetaError> {
    let objects = Objects::starting(store);
    let taken = || MetaError::Unusable("the store already holds metadata; use an empty store".into());
    if objects.newest_state().await? > 0 || !objects.list(format::LOG, None).await?.is_empty() {
        return Err(taken());
    }
    // Parts of an interrupted attempt have the same keys.
    for (_, key) in objects.list(format::PARTS, None).await? {
        objects.delete(key, Proof::Unfinished).await?;
    }
    let version = state.version()?.max(format::SINCE);
    let applied = Applied {
        last: state.applied()?.last.map(|last| LogPosition {
            term: FIRST_SLOT,
            ..last
        }),
        ..Applied::default()
    };
    let changes = {
        let mut txn = Txn::new(state);
        txn.write::<VersionTable>(&(), &version);
        txn.write::<AppliedTable>(&(), &applied);
        txn.into_changes()
    };
    state.commit(changes)?;
    let (mut cursor, mut parts) = (Cursor::default(), Vec::new());
    loop {
        let sections = cursor.next_part(state, Thresholds::default().part_bytes)?;
        if sections.is_empty() {
            break;
        }
        let part = format::encode_part(writer, version, sections);
        let key = format::part_key(FIRST_SLOT, parts.len());
        parts.push(format::checksum_of(&part));
        objects.upload(key, part).await?;
    }
    let manifest = Manifest {
        slot: FIRST_SLOT,
        writer,
        parts,
        cleaned: 0,
        takeovers: vec![FIRST_SLOT],
    };
    let manifest = format::encode_manifest(&manifest, version);
    objects.upload(format::state_key(FIRST_SLOT), manifest).await?;
    let log = [
        format::encode_takeover(FIRST_SLOT, writer),
        format::encode_stopped(FIRST_SLOT + 1, writer),
    ];
    for (slot, bytes) in (FIRST_SLOT..).zip(log) {
        if objects.create(slot, &bytes).await? == Holder::Another {
            return Err(taken());
        }
    }
    Ok(())
}
