//! Soon after the cell has come to rest, the tasks have done all that a walk over all streams would have them do (S2): no
//! record, stream or token with a short life is left, and the usage of every stream and basin is what it stores. The stream
//! index is complete, and is not asked about any of this.

use std::collections::BTreeMap;
use std::time::Duration;

use millrace_api::config::RetentionPolicy;
use millrace_api::name::BasinName;
use millrace_metadata::error::StoreError;
use millrace_metadata::query::{Holder, View};

use super::walk::{self, Walked};
use crate::lifetimes::SHORT_SECS;

/// A stream may go dormant, expire, and then be empty for its time, each after up to five seconds and a round of a task.
const WITHIN: Duration = Duration::from_secs(25);
/// A takeover restarts its channel's flush interval, and so the wait, but at most up to this multiple of it. So does
/// a stream that has yet to expire: after an outage, an abandoned fork has its 20 s again, and 30 s more.
const WAITS_MAX: u32 = 3;
const UNEXPIRED: &str = "has outlived its TTL, or its creation is abandoned";

pub struct Ending {
    within: Duration,
    since: Option<Duration>,
    /// The sum of all channels' epochs, and when the wait last restarted.
    epochs: (u64, Duration),
}

impl Ending {
    /// A stream goes dormant only when it is flushed.
    pub fn new(flush_interval: Duration) -> Self {
        Self {
            within: WITHIN + flush_interval,
            since: None,
            epochs: (0, Duration::ZERO),
        }
    }

    /// Whether all is done.
    ///
    /// # Errors
    /// What is left to do, when the time is over.
    pub fn check(&mut self, now: Duration, view: Option<&View<'_>>) -> anyhow::Result<bool> {
        let pending = match view {
            Some(view) => pending(view)?,
            None => Some("no node serves".into()),
        };
        let Some(pending) = pending else { return Ok(true) };
        let since = *self.since.get_or_insert(now);
        if let Some(view) = view {
            let epochs = view.channels()?.iter().map(|channel| channel.epoch.0).sum();
            if epochs != self.epochs.0 || pending.ends_with(UNEXPIRED) {
                self.epochs = (epochs, now);
            }
        }
        let deadline = (since.max(self.epochs.1) + self.within).min(since + self.within * WAITS_MAX);
        anyhow::ensure!(
            now < deadline,
            "S2: {:?} after the cell has come to rest, {pending}",
            deadline - since
        );
        Ok(false)
    }
}

fn pending(view: &View<'_>) -> Result<Option<String>, StoreError> {
    let streams = walk::streams(view)?;
    if let Some(left) = streams.iter().find_map(outlives) {
        return Ok(Some(left));
    }
    if !view.is_indexed()? {
        return Ok(Some("the stream index is not built".into()));
    }
    // Every token of a run that expires at all does so within seconds.
    let tokens = view.list_access_tokens("", "", 0)?;
    if let Some(token) = tokens.items.iter().find(|token| token.expires_at.is_some()) {
        return Ok(Some(format!("the expired token {} is still stored", token.id)));
    }
    wrong_usage(view, &streams)
}

fn outlives(stream: &Walked) -> Option<String> {
    let record = &stream.record;
    let is_short = |secs| (1..=SHORT_SECS).contains(&secs);
    let expires = matches!(record.config.retention, RetentionPolicy::Age(secs) if is_short(secs));
    let goes_when_empty = is_short(record.config.delete_on_empty_min_age_secs);
    let what = match (record.open.is_some(), record.trim == record.tail.seq_num) {
        _ if record.expires_at_ms().is_some() => UNEXPIRED,
        // The metadata do not know all of its records yet.
        (true, _) if expires || goes_when_empty => "has a short life and is not dormant",
        (false, false) if expires => "has records that have outlived its retention",
        (false, true) if goes_when_empty => "is empty and has outlived its delete-on-empty age",
        _ => return None,
    };
    Some(format!("stream {} {what}", stream.name()))
}

fn wrong_usage(view: &View<'_>, streams: &[Walked]) -> Result<Option<String>, StoreError> {
    let used = view.used_basins()?.into_iter();
    let mut basins: BTreeMap<BasinName, u64> = used.map(|name| (name, 0)).collect();
    let mut stored = Vec::new();
    for stream in streams {
        stored.push((Holder::Stream(stream.record.id), stream.bytes));
        if let Some(basin) = view.basin_by_id(stream.record.basin)? {
            *basins.entry(basin.name).or_default() += stream.bytes;
        }
    }
    stored.extend(
        basins
            .into_iter()
            .map(|(name, bytes)| (Holder::Basin(name), bytes)),
    );
    for (holder, bytes) in stored {
        let noted = view.stored(&holder)?.latest().map_or(0, |it| it.bytes);
        if noted != bytes {
            return Ok(Some(format!(
                "{holder:?} stores {bytes} bytes, and its usage says {noted}"
            )));
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariant::replica::Replica;

    fn left(replica: &Replica) -> String {
        let mut ending = Ending::new(Duration::ZERO);
        assert!(!ending.check(WITHIN, Some(&replica.view())).unwrap());
        let wrong = ending.check(2 * WITHIN, Some(&replica.view()));
        wrong.unwrap_err().to_string()
    }

    #[test]
    fn what_outlives_its_time_and_usage_that_is_not_noted_are_found() {
        let mut replica = Replica::new();
        replica.build_index();
        assert_eq!(pending(&replica.view()).unwrap(), None);
        replica.forge(|stream| stream.config.delete_on_empty_min_age_secs = 1);
        assert!(left(&replica).ends_with("its delete-on-empty age"));
        replica.store(7);
        assert!(left(&replica).ends_with("stores 7 bytes, and its usage says 0"));
        replica.forge(|stream| stream.config.retention = RetentionPolicy::Age(1));
        assert!(left(&replica).ends_with("outlived its retention"));
    }

    #[test]
    fn takeovers_restart_the_wait_but_not_forever() {
        let mut replica = Replica::new();
        replica.forge(|stream| stream.config.delete_on_empty_min_age_secs = 1);
        let mut ending = Ending::new(Duration::ZERO);
        for waits in 0..=WAITS_MAX {
            replica.assign(1);
            let checked = ending.check(WITHIN * waits, Some(&replica.view()));
            assert_eq!(checked.is_err(), waits == WAITS_MAX, "{waits}: {checked:?}");
        }
    }
}
