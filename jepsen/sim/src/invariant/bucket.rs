//! With the metadata in the store, at most one process holds the lease (B1), and the slots of the log are first created
//! in order (B2). A wrong lease may last for milliseconds only, so both are checked after every step.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Bound;

use anyhow::{bail, ensure};
use bytes::Bytes;

use crate::standalone::LOG_PREFIX;

/// `leased`: the machines whose process holds the lease.
pub fn check_leases(leased: impl IntoIterator<Item = u64>) -> anyhow::Result<()> {
    let mut leased = leased.into_iter();
    if let (Some(one), Some(other)) = (leased.next(), leased.next()) {
        bail!("B1: the processes on nodes {one} and {other} both hold the lease");
    }
    Ok(())
}

#[derive(Default)]
pub struct Log {
    /// Every slot up to this one has been created.
    end: u64,
    /// How many of them were there when the last one was new.
    kept: usize,
}

impl Log {
    pub fn check(&mut self, objects: &BTreeMap<String, Bytes>) -> anyhow::Result<()> {
        for key in slots_after(self.end, objects) {
            let next = self.end + 1;
            ensure!(*key == key_of(next), "B2: {key} was created before slot {next}");
            self.end = next;
            self.kept = slots_after(0, objects).count();
        }
        Ok(())
    }
}

impl fmt::Display for Log {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let deleted = self.end.saturating_sub(self.kept as u64);
        write!(f, "the metadata log has {} slots, {deleted} deleted", self.end)
    }
}

fn key_of(slot: u64) -> String {
    format!("{LOG_PREFIX}{slot:020}")
}

fn slots_after(slot: u64, objects: &BTreeMap<String, Bytes>) -> impl Iterator<Item = &String> {
    let later = objects.range((Bound::Excluded(key_of(slot)), Bound::Unbounded));
    later
        .map(|(key, _)| key)
        .take_while(|key| key.starts_with(LOG_PREFIX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_leases_are_found() {
        check_leases([2]).unwrap();
        assert!(check_leases([2, 3]).is_err());
    }

    #[test]
    fn a_gap_is_found_but_clean_up_is_none() {
        let objects = |slots: &[u64]| -> BTreeMap<String, Bytes> {
            let keys = slots.iter().map(|slot| key_of(*slot)).chain(["zone".to_owned()]);
            keys.map(|key| (key, Bytes::new())).collect()
        };
        let mut log = Log::default();
        log.check(&objects(&[1, 2, 3])).unwrap();
        log.check(&objects(&[1, 4])).unwrap();
        assert_eq!(log.to_string(), "the metadata log has 4 slots, 2 deleted");
        assert!(log.check(&objects(&[1, 4, 6])).is_err());
    }
}
