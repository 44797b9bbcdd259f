//! Decoded rows that requests need all the time: streams and basins by name, the list of channels, the account and the
//! cluster version.
//!
//! A commit forgets exactly what it changed, after the write and before its entries count as applied. Whatever frees
//! a name writes or removes the stream's row, so watching the `streams` family is enough. A row that was read while a
//! commit happened is not kept, because it may be the old one.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use millrace_api::bug::{Bug, planted};
use millrace_api::id::StreamId;
use millrace_api::name::{BasinName, StreamName};
use millrace_metadata::error::StoreError;
use millrace_metadata::record::account::Account;
use millrace_metadata::record::{BasinRecord, ChannelRecord, StreamRecord};
use millrace_metadata::state::keys::Family;
use millrace_metadata::state::table::{ACCOUNT, Streams, Table, VERSION};
use millrace_metadata::state::txn::Changes;
use millrace_metadata::version::Version;
use parking_lot::RwLock;

use crate::store::footprint::within_memory;

/// Streams that are kept. Beyond that, each new one replaces another.
const STREAMS_MAX: usize = 16_384;
/// Assumed for each of them where memory is limited.
const STREAM_BYTES: usize = 512;
/// One basin is kept for so many streams. Beyond that, each new one replaces another.
const STREAMS_PER_BASIN: usize = 16;

pub struct Lookups(RwLock<Kept>);

impl Default for Lookups {
    fn default() -> Self {
        Self::with_memory(within_memory(STREAMS_MAX * STREAM_BYTES))
    }
}

#[derive(Default)]
struct Kept {
    streams_max: usize,
    /// Commits so far that changed something of a kind that is kept.
    commits: u64,
    by_name: HashMap<BasinName, HashMap<StreamName, Arc<StreamRecord>>>,
    by_id: BTreeMap<StreamId, (BasinName, Arc<StreamRecord>)>,
    channels: Option<Arc<[ChannelRecord]>>,
    account: Option<Option<Arc<Account>>>,
    owned_basins: HashSet<BasinName>,
    basins: HashMap<BasinName, BasinRecord>,
    version: Option<Version>,
}

/// What a commit makes out of date.
#[derive(Default)]
pub struct Outdated {
    streams: Vec<StreamId>,
    channels: bool,
    /// The account, a basin or the version, which rarely change.
    settings: bool,
}

impl Outdated {
    pub fn by(changes: &Changes) -> Self {
        let mut outdated = Self::default();
        for ((family, key), row) in changes {
            match family {
                Family::Streams if row.is_none() && planted(Bug::NameKeptAfterPurge) => {}
                Family::Streams => outdated.streams.extend(Streams::parse_key(key).ok()),
                Family::Channels | Family::Epochs => outdated.channels = true,
                Family::System if key.starts_with(ACCOUNT) || key == VERSION => outdated.settings = true,
                Family::Basins => outdated.settings = true,
                _ => {}
            }
        }
        outdated
    }
}

impl Lookups {
    fn with_memory(bytes: usize) -> Self {
        Self(RwLock::new(Kept {
            streams_max: bytes / STREAM_BYTES,
            ..Kept::default()
        }))
    }

    pub fn stream(&self, basin: &BasinName, name: &StreamName) -> Option<Arc<StreamRecord>> {
        self.0.read().by_name.get(basin)?.get(name).cloned()
    }

    /// Reads a stream of this basin from the state, and keeps it.
    pub fn read_stream(
        &self,
        basin: &BasinName,
        read: impl FnOnce() -> Result<Option<StreamRecord>, StoreError>,
    ) -> Result<Option<Arc<StreamRecord>>, StoreError> {
        let commits = self.0.read().commits;
        let found = read()?.map(Arc::new);
        if let Some(stream) = &found {
            let mut kept = self.0.write();
            if kept.commits == commits {
                kept.add(basin, stream);
            }
        }
        Ok(found)
    }

    /// The channels, read from the state unless they are kept.
    pub fn channels(
        &self,
        read: impl FnOnce() -> Result<Vec<ChannelRecord>, StoreError>,
    ) -> Result<Arc<[ChannelRecord]>, StoreError> {
        self.cached(
            |kept| kept.channels.clone(),
            || Ok(read()?.into()),
            |kept, channels| kept.channels = Some(channels),
        )
    }

    /// The account, read from the state unless it is kept.
    pub fn account(
        &self,
        read: impl FnOnce() -> Result<Option<Account>, StoreError>,
    ) -> Result<Option<Arc<Account>>, StoreError> {
        self.cached(
            |kept| kept.account.clone(),
            || Ok(read()?.map(Arc::new)),
            |kept, account| kept.account = Some(account),
        )
    }

    /// Keeps only positive answers, so that unknown names take no memory.
    pub fn owns_basin(
        &self,
        name: &BasinName,
        read: impl FnOnce() -> Result<bool, StoreError>,
    ) -> Result<bool, StoreError> {
        self.cached_if(
            |kept| kept.owned_basins.contains(name).then_some(true),
            read,
            |kept, _| kept.owned_basins.extend([name.clone()]),
            |is_owned| *is_owned,
        )
    }

    /// Keeps only basins that exist.
    pub fn basin(
        &self,
        name: &BasinName,
        read: impl FnOnce() -> Result<Option<BasinRecord>, StoreError>,
    ) -> Result<Option<BasinRecord>, StoreError> {
        self.cached_if(
            |kept| kept.basins.get(name).cloned().map(Some),
            read,
            |kept, basin| basin.iter().for_each(|it| kept.add_basin(it)),
            Option::is_some,
        )
    }

    pub fn version(&self, read: impl FnOnce() -> Result<Version, StoreError>) -> Result<Version, StoreError> {
        self.cached(|kept| kept.version, read, |kept, it| kept.version = Some(it))
    }

    fn cached<T: Clone>(
        &self,
        get: impl FnOnce(&Kept) -> Option<T>,
        read: impl FnOnce() -> Result<T, StoreError>,
        keep: impl FnOnce(&mut Kept, T),
    ) -> Result<T, StoreError> {
        self.cached_if(get, read, keep, |_| true)
    }

    /// A value that is not to be kept takes no write lock.
    fn cached_if<T: Clone>(
        &self,
        get: impl FnOnce(&Kept) -> Option<T>,
        read: impl FnOnce() -> Result<T, StoreError>,
        keep: impl FnOnce(&mut Kept, T),
        should_keep: impl FnOnce(&T) -> bool,
    ) -> Result<T, StoreError> {
        let commits = {
            let kept = self.0.read();
            if let Some(value) = get(&kept) {
                return Ok(value);
            }
            kept.commits
        };
        let value = read()?;
        if should_keep(&value) {
            let mut kept = self.0.write();
            if kept.commits == commits {
                keep(&mut kept, value.clone());
            }
        }
        Ok(value)
    }

    /// To be called after the commit was written.
    pub fn forget(&self, outdated: Outdated) {
        if outdated.streams.is_empty() && !outdated.channels && !outdated.settings {
            return;
        }
        let mut kept = self.0.write();
        kept.commits += 1;
        if outdated.channels {
            kept.channels = None;
        }
        if outdated.settings {
            (kept.account, kept.owned_basins, kept.basins, kept.version) = Default::default();
        }
        for stream in outdated.streams {
            kept.remove(stream);
        }
    }
}

impl Kept {
    fn add_basin(&mut self, basin: &BasinRecord) {
        if self.basins.len() >= self.streams_max / STREAMS_PER_BASIN {
            let arbitrary = self.basins.keys().next().cloned();
            arbitrary.and_then(|name| self.basins.remove(&name));
        }
        self.basins.insert(basin.name.clone(), basin.clone());
    }

    fn add(&mut self, basin: &BasinName, stream: &Arc<StreamRecord>) {
        if self.by_id.len() >= self.streams_max {
            // The first byte of an ID is random, so the neighbor is an arbitrary stream.
            let next = self.by_id.range(stream.id..).next();
            let neighbor = next.or_else(|| self.by_id.first_key_value()).map(|(id, _)| *id);
            if let Some(neighbor) = neighbor {
                self.remove(neighbor);
            }
        }
        self.by_id.insert(stream.id, (basin.clone(), stream.clone()));
        let names = self.by_name.entry(basin.clone()).or_default();
        names.insert(stream.name.clone(), stream.clone());
    }

    fn remove(&mut self, id: StreamId) {
        let Some((basin, stream)) = self.by_id.remove(&id) else {
            return;
        };
        let Some(names) = self.by_name.get_mut(&basin) else {
            return;
        };
        names.remove(&stream.name);
        if names.is_empty() {
            self.by_name.remove(&basin);
        } else if names.len() * 8 < names.capacity() {
            names.shrink_to_fit();
        }
    }
}

#[cfg(test)]
mod tests {
    use millrace_metadata::version::VERSION_MAX;

    use super::*;
    use crate::testing::harness::{Model, basin_name, stream_name};

    fn change_of(stream: u128) -> Outdated {
        let key = (Family::Streams, Streams::key(&StreamId(stream)));
        Outdated::by(&Changes::from([(key, None)]))
    }

    #[test]
    fn a_commit_forgets_only_the_streams_that_it_changed() {
        let (model, lookups, basin) = (Model::with_active(&[1, 2]), Lookups::default(), basin_name());
        for id in [1, 2] {
            lookups.read_stream(&basin, || Ok(Some(model.by_id(id)))).unwrap();
        }
        lookups.forget(change_of(1));
        assert_eq!(lookups.stream(&basin, &stream_name("s1")), None);
        let other = lookups.stream(&basin, &stream_name("s2"));
        assert_eq!(other.as_deref(), Some(&model.by_id(2)));
    }

    #[test]
    fn a_basin_and_the_version_are_kept_until_their_rows_change() {
        let (model, lookups) = (Model::with_active(&[]), Lookups::default());
        let basin = model.view().basin(&basin_name()).unwrap().unwrap();
        for (family, key) in [(Family::Basins, &b"any"[..]), (Family::System, VERSION)] {
            lookups.basin(&basin.name, || Ok(Some(basin.clone()))).unwrap();
            lookups.version(|| Ok(Version::FIRST)).unwrap();
            lookups.forget(change_of(1));
            assert!(lookups.basin(&basin.name, || Ok(None)).unwrap().is_some());
            assert_eq!(lookups.version(|| Ok(VERSION_MAX)).unwrap(), Version::FIRST);
            lookups.forget(Outdated::by(&Changes::from([((family, key.to_vec()), None)])));
            assert_eq!(lookups.basin(&basin.name, || Ok(None)).unwrap(), None);
            assert_eq!(lookups.version(|| Ok(VERSION_MAX)).unwrap(), VERSION_MAX);
            lookups.forget(Outdated::by(&Changes::from([((family, key.to_vec()), None)])));
        }
    }

    #[test]
    fn a_row_read_during_a_commit_is_not_kept() {
        let (model, lookups, basin) = (Model::with_active(&[1]), Lookups::default(), basin_name());
        let overtaken = || {
            lookups.forget(change_of(1));
            Ok(Some(model.by_id(1)))
        };
        assert!(lookups.read_stream(&basin, overtaken).unwrap().is_some());
        assert_eq!(lookups.stream(&basin, &stream_name("s1")), None);
    }

    #[test]
    fn the_number_of_basins_follows_the_memory() {
        let model = Model::with_active(&[]);
        let lookups = Lookups::with_memory(3 * STREAMS_PER_BASIN * STREAM_BYTES);
        let mut basin = model.view().basin(&basin_name()).unwrap().unwrap();
        for number in 0..10 {
            basin.name = format!("basin-{number:04}").parse().unwrap();
            lookups.basin(&basin.name, || Ok(Some(basin.clone()))).unwrap();
        }
        assert_eq!(lookups.0.read().basins.len(), 3);
    }

    #[test]
    fn an_unknown_basin_takes_no_write_lock() {
        let (lookups, (done, ended)) = (Lookups::default(), std::sync::mpsc::channel());
        std::thread::scope(|scope| {
            let _reader = lookups.0.read();
            scope.spawn(|| {
                lookups.basin(&basin_name(), || Ok(None)).unwrap();
                lookups.owns_basin(&basin_name(), || Ok(false)).unwrap();
                done.send(()).unwrap();
            });
            ended.recv_timeout(millrace_testkit::wait::PATIENCE).unwrap();
        });
    }

    #[test]
    fn the_number_of_streams_is_bounded() {
        let (first, lookups, basin) = (
            Model::with_active(&[1]).by_id(1),
            Lookups::default(),
            basin_name(),
        );
        for id in 0..STREAMS_MAX as u128 + 10 {
            let stream = StreamRecord {
                id: StreamId(id),
                name: stream_name(&format!("s{id}")),
                ..first.clone()
            };
            lookups.read_stream(&basin, || Ok(Some(stream))).unwrap();
        }
        let kept = lookups.0.read();
        assert_eq!(kept.by_id.len(), STREAMS_MAX);
        assert_eq!(kept.by_name[&basin].len(), STREAMS_MAX);
    }
}
