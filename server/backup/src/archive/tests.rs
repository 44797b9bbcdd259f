//! Writing, listing and pruning, with backups and prunes that are suspended at chosen requests.

use std::time::Duration;

use bytes::Bytes;
use millrace_api::id::{Epoch, FlushSeq};
use millrace_api::segment::{SegmentObjectId, SegmentOrigin};
use millrace_metadata::state::keys::Family;
use millrace_metadata::state::memory::MemoryState;
use millrace_metadata::state::txn::Changes;
use millrace_server_stores::fixture::{CHANNEL, batch};
use millrace_wal::fault::{Fault, FaultStore, Faults, Gate, Op, Rule};
use millrace_wal::{CreateOutcome, DeadKey, MemoryStore, SegmentObjectBuilder};
use tokio::task::JoinHandle;

use super::files::Files;
use super::*;
use crate::format::{Name, ObjectRef};
use crate::prune::{PruneOptions, Pruned, prune, release_unfinished};

const CELL: u128 = 7;
const DAY_MS: u64 = 24 * 3600 * 1000;

pub struct Target {
    pub store: Arc<MemoryStore>,
    pub archive: Archive,
}

impl Target {
    pub fn new() -> Self {
        let store = Arc::new(MemoryStore::new());
        let archive = Archive::new(store.clone(), &Env::system());
        Self { store, archive }
    }

    pub async fn keys(&self, prefix: &str) -> Vec<String> {
        self.store.list(prefix, None, usize::MAX).await.unwrap()
    }

    pub async fn damage(&self, key: &str) {
        let mut bytes = self
            .store
            .get(key, ReadRange::Full)
            .await
            .unwrap()
            .unwrap()
            .to_vec();
        let middle = bytes.len() / 2;
        bytes[middle] ^= 1;
        self.store.delete(&millrace_wal::unproven(key)).await.unwrap();
        self.store
            .create(key, &Payload::from(Bytes::from(bytes)))
            .await
            .unwrap();
    }

    fn written_by(&self, writer: Writer) -> Self {
        Self {
            store: self.store.clone(),
            archive: self.archive.clone().written_by(writer),
        }
    }

    /// Whether every file of the backup has an intact copy.
    async fn is_intact(&self, backup: &Manifest) -> bool {
        let files = files::Files::list(&self.archive).await.unwrap();
        let Ok(objects) = files.listed(backup.object_parts.clone()).await else {
            return false;
        };
        let objects = futures::future::try_join_all(objects.into_iter().map(|object| files.object(object)));
        objects.await.is_ok() && files.part(backup.row_parts[0]).await.is_ok()
    }

    /// The same target, as another process reaches it.
    fn through(&self, faults: &Faults) -> Archive {
        let store = FaultStore::new(self.store.clone(), faults.clone());
        Archive::new(Arc::new(store), &Env::system())
    }

    pub async fn backup(&self, began_ms: u64, objects: &[u64]) -> Manifest {
        let draft = self.archive.begin(CELL, began_ms).await.unwrap();
        finish(draft, objects).await.unwrap()
    }

    pub async fn prune(&self, keep_ms: u64, now_ms: u64) -> Pruned {
        prune(&self.archive, options(keep_ms, now_ms)).await.unwrap()
    }

    /// A prune that is suspended before the first request that the rule matches.
    async fn suspended_prune(&self, rule: Rule) -> (Gate, JoinHandle<Pruned>) {
        let faults = Faults::new(1);
        let (gate, archive) = (faults.stall(rule, false), self.through(&faults));
        let pruning = tokio::spawn(async move { prune(&archive, options(0, 1000)).await.unwrap() });
        gate.reached(1).await;
        (gate, pruning)
    }

    /// Asserts that every backup has all of its files, and returns when they began.
    async fn whole(&self) -> Vec<u64> {
        let backups = self.archive.list().await.unwrap().backups;
        for backup in &backups {
            let files = Files::list(&self.archive).await.unwrap();
            let objects = files.listed(backup.object_parts.clone()).await.unwrap();
            let parts = backup.row_parts.iter().copied().map(Name::Part);
            for name in parts.chain(objects.into_iter().map(Name::Object)) {
                assert!(!files.copies(name).is_empty(), "{} lacks {name:?}", backup.id);
            }
        }
        backups.iter().map(|backup| backup.began_ms).collect()
    }
}

fn options(keep_ms: u64, now_ms: u64) -> PruneOptions {
    PruneOptions {
        keep: Duration::from_millis(keep_ms),
        now_ms,
        dry_run: false,
        is_target_full: false,
    }
}

fn object(number: u64) -> (ObjectRef, Bytes) {
    let id = SegmentObjectId {
        channel: CHANNEL,
        epoch: Epoch(1),
        origin: SegmentOrigin::Flush,
        seq: FlushSeq(number),
        part: 0,
    };
    let mut builder = SegmentObjectBuilder::new(id);
    builder.push(&batch(number, 1));
    let bytes = builder.finish().payload.to_bytes();
    let object = ObjectRef {
        id,
        len: bytes.len() as u64,
        committed_at_ms: 1,
    };
    (object, bytes)
}

fn state() -> MemoryState {
    let mut state = MemoryState::default();
    state.commit(Changes::from([(
        (Family::Basins, b"key".to_vec()),
        Some(b"row".to_vec()),
    )]));
    state
}

async fn finish(draft: Draft, numbers: &[u64]) -> Result<Manifest, ArchiveError> {
    let mut objects = BTreeSet::new();
    for number in numbers {
        let (object, bytes) = object(*number);
        if !draft.has(&object) {
            draft.put(&object, bytes).await?;
        }
        objects.insert(object);
    }
    let rows = draft.put_rows(&state()).await?;
    draft.commit(rows, objects, 0).await
}

fn on(op: Op, part_of_key: &'static str) -> Rule {
    Rule::default().op(op).key(move |key| key.contains(part_of_key))
}

#[tokio::test]
async fn a_second_backup_of_the_same_cell_writes_only_its_manifest() {
    let target = Target::new();
    let first = target.backup(1, &[1, 2]).await;
    let before = target.keys("").await;
    let second = target.backup(2, &[1, 2]).await;
    let mut new = target.keys("").await;
    new.retain(|key| !before.contains(key));
    assert_eq!(new, [Control::Manifest(second.id).to_string()]);
    assert_eq!(target.archive.list().await.unwrap().backups, [first, second]);
}

#[tokio::test]
async fn a_reused_key_is_another_object_and_bad_or_absent_ones_are_refused() {
    let target = Target::new();
    target.backup(1, &[1]).await;
    let draft = target.archive.begin(CELL, 2).await.unwrap();
    let (known, bytes) = object(1);
    let reused = ObjectRef {
        committed_at_ms: 2,
        ..known
    };
    assert!(draft.has(&known) && !draft.has(&reused));
    for bad in [bytes.slice(1..), object(2).1] {
        let refused = draft.put(&reused, bad).await;
        assert!(
            matches!(refused, Err(ArchiveError::BadSource { .. })),
            "{refused:?}"
        );
    }
    let rows = draft.put_rows(&state()).await.unwrap();
    let refused = draft.commit(rows, BTreeSet::from([reused]), 2).await;
    assert!(
        matches!(refused, Err(ArchiveError::Missing { .. })),
        "{refused:?}"
    );
    assert_eq!(target.whole().await, [1]);
}

#[tokio::test]
async fn a_target_belongs_to_one_cell_and_must_begin_empty() {
    let target = Target::new();
    target.backup(1, &[1]).await;
    for _ in ["with the marker", "without it"] {
        let refused = target.archive.begin(CELL + 1, 2).await;
        assert!(matches!(
            refused,
            Err(ArchiveError::OtherCell { found: CELL, .. })
        ));
        target
            .store
            .delete(&millrace_wal::unproven("cell"))
            .await
            .unwrap();
    }
    target.backup(2, &[1]).await;

    let used = Target::new();
    used.store
        .create("zone", &Payload::from(Bytes::new()))
        .await
        .unwrap();
    assert!(matches!(
        used.archive.begin(CELL, 1).await,
        Err(ArchiveError::NotEmpty { .. })
    ));
    assert_eq!(used.keys("").await, ["zone"]);
}

#[tokio::test]
async fn a_backup_is_chosen_by_order_and_time_and_never_silently_past_a_damaged_one() {
    let target = Target::new();
    assert!(matches!(
        target.archive.choose(None).await,
        Err(ArchiveError::NoBackup)
    ));
    let mut last = None;
    // The clock was ahead for the second.
    for began_ms in [10, 9000, 30] {
        last = Some(target.backup(began_ms, &[]).await.id);
    }
    for (at_ms, began_ms) in [(None, 30), (Some(30), 30), (Some(29), 10)] {
        assert_eq!(target.archive.choose(at_ms).await.unwrap().began_ms, began_ms);
    }
    let refused = target.archive.choose(Some(9)).await;
    assert!(matches!(
        refused,
        Err(ArchiveError::NoBackupThen { oldest_ms: 10, .. })
    ));
    let key = Control::Manifest(last.unwrap()).to_string();
    target.damage(&key).await;
    assert!(
        target
            .archive
            .choose(None)
            .await
            .unwrap_err()
            .to_string()
            .contains(&key)
    );
    assert_eq!(target.archive.choose(Some(10)).await.unwrap().began_ms, 10);
}

#[tokio::test]
async fn prune_deletes_exactly_what_no_kept_backup_needs() {
    let target = Target::new();
    target.backup(10, &[1, 2]).await;
    target.backup(20, &[2, 3]).await;
    target.backup(30, &[3, 4]).await;
    let stray = "objects/not-ours";
    target
        .store
        .create(stray, &Payload::from(Bytes::new()))
        .await
        .unwrap();
    let before = target.keys("").await;
    let dry_run = PruneOptions {
        dry_run: true,
        ..options(10, 30)
    };
    let planned = prune(&target.archive, dry_run).await.unwrap();
    assert_eq!(target.keys("").await, before);
    // A clock that is far ahead removes no more.
    let pruned = target.prune(10, 1000 * DAY_MS).await;
    for it in [planned, pruned] {
        // Object 1, and the first backup's list of objects.
        assert_eq!(
            (it.removed.len(), it.kept, it.files, it.object_bytes),
            (1, 2, 2, object(1).0.len)
        );
    }
    assert_eq!(target.whole().await, [20, 30]);
    target.prune(0, 1000 * DAY_MS).await;
    assert_eq!(target.whole().await, [30]);
    assert_eq!(target.keys("objects/").await.len(), 3, "two objects and {stray}");
    assert_eq!(target.keys("backups/").await.len(), 1);
}

#[tokio::test]
async fn prune_keeps_the_newest_backup_even_if_its_clock_was_behind() {
    let target = Target::new();
    target.backup(500, &[1]).await;
    target.backup(5, &[2]).await;
    target.prune(0, 1000).await;
    assert_eq!(target.whole().await, [500, 5]);
}

#[tokio::test]
async fn prune_counts_the_age_of_a_backup_from_its_end() {
    let target = Target::new();
    let draft = target.archive.begin(CELL, 5).await.unwrap();
    let rows = draft.put_rows(&state()).await.unwrap();
    draft.commit(rows, BTreeSet::new(), 490).await.unwrap();
    target.backup(500, &[1]).await;
    target.prune(100, 500).await;
    assert_eq!(target.whole().await, [5, 500]);
}

#[tokio::test]
async fn prune_changes_nothing_if_it_cannot_tell_what_a_backup_needs() {
    for damages_manifest in [true, false] {
        let target = Target::new();
        target.backup(10, &[1]).await;
        let newest = target.backup(20, &[2]).await;
        let start = if damages_manifest {
            Control::Manifest(newest.id).to_string()
        } else {
            crate::format::Name::Part(newest.object_parts[0]).to_string()
        };
        let before = target.keys("").await;
        let key = before.iter().find(|key| key.starts_with(&start)).unwrap();
        target.damage(key).await;
        let refused = prune(&target.archive, options(0, 30)).await.unwrap_err();
        assert!(refused.to_string().contains(key), "{refused}");
        assert_eq!(target.keys("").await, before);
    }
}

#[tokio::test]
async fn prune_spares_what_a_backup_counts_on_that_began_before_the_files_were_condemned() {
    for completes_first in [false, true] {
        let target = Target::new();
        target.backup(10, &[1]).await;
        target.backup(20, &[2]).await;
        let (gate, pruning) = target.suspended_prune(on(Op::Create, ".prune")).await;
        let draft = target.archive.begin(CELL, 30).await.unwrap();
        assert!(draft.has(&object(1).0));
        if completes_first {
            finish(draft, &[1]).await.unwrap();
            gate.open();
            pruning.await.unwrap();
        } else {
            gate.open();
            assert_eq!(pruning.await.unwrap().waits_for, Some(draft.id()));
            finish(draft, &[1]).await.unwrap();
        }
        assert_eq!(target.whole().await, [20, 30]);
    }
}

#[tokio::test]
async fn a_backup_copies_again_what_a_suspended_prune_has_condemned() {
    let target = Target::new();
    target.backup(10, &[1]).await;
    target.backup(20, &[2]).await;
    let (gate, pruning) = target.suspended_prune(on(Op::Delete, "objects/")).await;
    target.backup(30, &[1]).await;
    // Another prune must leave the first one's list in place.
    target.prune(0, 1000).await;
    assert!(
        target
            .keys("backups/")
            .await
            .iter()
            .any(|key| key.ends_with(".prune"))
    );
    target.backup(40, &[1]).await;
    gate.open();
    pruning.await.unwrap();
    assert_eq!(target.whole().await, [30, 40]);
}

#[tokio::test]
async fn the_next_prune_finishes_one_that_died() {
    let target = Target::new();
    target.backup(10, &[1]).await;
    target.backup(20, &[2]).await;
    let (_gate, pruning) = target.suspended_prune(on(Op::Delete, "objects/")).await;
    pruning.abort();
    assert_eq!(target.whole().await, [20]);
    target.prune(0, 1000).await;
    assert_eq!(target.keys("objects/").await.len(), 1);
    assert_eq!(target.keys("backups/").await.len(), 1);
}

#[tokio::test]
async fn a_backup_that_was_given_up_cannot_complete() {
    for is_overtaken in [true, false] {
        let target = Target::new();
        target.backup(10, &[1]).await;
        let suspended = target.archive.begin(CELL, 20).await.unwrap();
        let (left, bytes) = object(2);
        suspended.put(&left, bytes).await.unwrap();
        assert_eq!(target.prune(0, 30).await.waits_for, Some(suspended.id()));
        let now_ms = if is_overtaken {
            target.backup(30, &[1]).await;
            40
        } else {
            8 * DAY_MS
        };
        assert_eq!(target.prune(0, now_ms).await.object_bytes, left.len);
        let refused = finish(suspended, &[2]).await;
        assert!(matches!(refused, Err(ArchiveError::Abandoned)), "{refused:?}");
        assert_eq!(target.whole().await.len(), 1);
        assert!(target.archive.list().await.unwrap().unfinished.is_empty());
    }
}

#[tokio::test]
async fn a_manifest_that_may_arrive_again_leaves_a_tombstone_when_it_is_pruned() {
    let target = Target::new();
    let faults = Faults::new(1);
    let lost_answer = Rule::new(Fault::FailAfter).op(Op::Create);
    faults.add(lost_answer.key(|key| key.ends_with(".manifest")).times(1));
    let draft = target.through(&faults).begin(CELL, 10).await.unwrap();
    let first = finish(draft, &[1]).await.unwrap();
    target.backup(20, &[2]).await;
    target.prune(0, 30).await;
    let key = Control::Manifest(first.id).to_string();
    target
        .archive
        .create(&key, Content::Manifest(first))
        .await
        .unwrap();
    assert_eq!(target.whole().await, [20]);
}

#[tokio::test]
async fn a_file_of_the_wrong_size_is_copied_again() {
    for prefix in ["objects/", "parts/"] {
        // The damaged copies stay beside the new ones.
        let target = with(&Target::new(), Defect::NoDeletes);
        let first = target.backup(1, &[1, 2, 3, 4, 5, 6]).await;
        for key in target.keys(prefix).await {
            target.store.overwrite(&key, Bytes::new());
        }
        assert!(!target.is_intact(&first).await);
        let second = target.backup(2, &[1, 2, 3, 4, 5, 6]).await;
        assert!(target.is_intact(&first).await && target.is_intact(&second).await);
    }
}

#[tokio::test]
async fn the_backups_of_one_period_share_the_reading_and_replace_every_damaged_file() {
    let every = Duration::from_millis(10);
    let schedule = Some(Schedule {
        url: String::new(),
        every,
        keep: every,
        verify_every: 4 * every,
    });
    let target = Target::new().written_by(Writer {
        schedule,
        ..Writer::default()
    });
    let all = Vec::from_iter(1..=30);
    let first = target.backup(0, &all).await;
    for key in [target.keys("objects/").await, target.keys("parts/").await].concat() {
        target.damage(&key).await;
    }
    target.backup(10, &all).await;
    assert!(!target.is_intact(&first).await);
    for began_ms in [20, 40] {
        target.backup(began_ms, &all).await;
    }
    assert!(target.is_intact(&first).await);
    assert_eq!(target.archive.begin(CELL, 80).await.unwrap().unrepaired(), None);
    assert_eq!(target.keys("objects/").await.len(), all.len());
    for key in &target.keys("objects/").await[..2] {
        target.store.overwrite(key, Bytes::new());
    }
    assert!(
        target
            .archive
            .begin(CELL, 80)
            .await
            .unwrap()
            .unrepaired()
            .is_some()
    );
}

#[tokio::test]
async fn backups_without_a_schedule_replace_a_damaged_file_within_the_default_period() {
    let target = Target::new();
    let first = target.backup(0, &[1, 2, 3]).await;
    for key in target.keys("objects/").await {
        target.damage(&key).await;
    }
    let period_ms = crate::Schedule::VERIFY_EVERY_DEFAULT.as_millis() as u64;
    for began_ms in [period_ms / 2, period_ms] {
        target.backup(began_ms, &[1, 2, 3]).await;
    }
    assert!(target.is_intact(&first).await);
}

#[tokio::test(start_paused = true)]
async fn an_unreadable_file_is_copied_again_and_stops_no_backup() {
    let (target, faults) = (Target::new(), Faults::new(1));
    target.backup(0, &[1]).await;
    let unreadable = target.keys("objects/").await;
    let old = unreadable.clone();
    // This store lists a file's size by reading it.
    let reads = Rule::new(Fault::FailBefore).op(Op::Get).skip(1);
    faults.add(reads.key(move |key| key == old[0]));
    let period_ms = crate::Schedule::VERIFY_EVERY_DEFAULT.as_millis() as u64;
    let archive = target.through(&faults);
    let backup = finish(archive.begin(CELL, period_ms).await.unwrap(), &[1]).await;
    assert!(target.is_intact(&backup.unwrap()).await);
    assert_ne!(target.keys("objects/").await, unreadable);
}

#[tokio::test]
async fn lost_nodes_are_refused_once_the_recovered_cluster_has_begun_a_backup() {
    let target = Target::new();
    let without = |nodes: &[u64]| {
        target.written_by(Writer {
            fenced: nodes.iter().copied().map(NodeId).collect(),
            ..Writer::default()
        })
    };
    let late = target.archive.begin(CELL, 1).await.unwrap();
    let recovered = without(&[2, 3]).backup(2, &[1]).await;
    finish(late, &[2]).await.unwrap();
    for loser in [without(&[]), without(&[1, 3])] {
        assert!(matches!(
            loser.archive.begin(CELL, 3).await,
            Err(ArchiveError::Fenced(NodeId(2)))
        ));
    }
    assert_eq!(target.archive.choose(None).await.unwrap(), recovered);
    // Recovered once more.
    without(&[2, 3, 4]).backup(4, &[1]).await;
}

/// A store with one defect.
#[derive(Debug)]
struct Defective(Arc<MemoryStore>, Defect);

#[derive(Debug, PartialEq)]
enum Defect {
    NoDeletes,
    Hides(String),
    RoomFor(u64),
    FilesMax(usize),
}

#[async_trait::async_trait]
impl ZoneStore for Defective {
    async fn create(&self, key: &str, payload: &Payload) -> Result<CreateOutcome, StoreError> {
        match self.1 {
            Defect::RoomFor(bytes) if payload.len() > bytes => Err(StoreError::Full("test".into())),
            Defect::FilesMax(files) if self.0.object_count() >= files => Err(StoreError::Full("test".into())),
            _ => self.0.create(key, payload).await,
        }
    }

    async fn get(&self, key: &str, range: ReadRange) -> Result<Option<Bytes>, StoreError> {
        Ok(self
            .0
            .get(key, range)
            .await?
            .filter(|_| self.1 != Defect::Hides(key.into())))
    }

    async fn list(&self, prefix: &str, after: Option<&str>, limit: usize) -> Result<Vec<String>, StoreError> {
        self.0.list(prefix, after, limit).await
    }

    async fn delete(&self, key: &DeadKey) -> Result<(), StoreError> {
        match self.1 {
            Defect::NoDeletes => Err(StoreError::Denied("test".into())),
            _ => self.0.delete(key).await,
        }
    }
}

fn with(target: &Target, defect: Defect) -> Target {
    let store = target.store.clone();
    let archive = Archive::new(Arc::new(Defective(store.clone(), defect)), &Env::system());
    Target { store, archive }
}

#[tokio::test]
async fn an_older_backup_is_not_chosen_because_the_newest_reads_as_absent() {
    let target = Target::new();
    target.backup(1, &[1]).await;
    let newest = Control::Manifest(target.backup(2, &[1]).await.id).to_string();
    assert!(
        with(&target, Defect::Hides(newest))
            .archive
            .choose(None)
            .await
            .is_err()
    );
}

#[tokio::test]
async fn backups_need_no_deletes_and_another_process_prunes_them() {
    let target = Target::new();
    let limited = with(&target, Defect::NoDeletes);
    let (garbage, bytes) = object(9);
    limited
        .archive
        .begin(CELL, 5)
        .await
        .unwrap()
        .put(&garbage, bytes)
        .await
        .unwrap();
    limited.backup(10, &[1]).await;
    limited.backup(20, &[2]).await;
    let before = target.keys("").await;
    assert!(prune(&limited.archive, options(100, 30)).await.is_err());
    assert_eq!(target.keys("").await, before);
    target.prune(0, 30).await;
    assert_eq!(
        (target.whole().await, target.keys("objects/").await.len()),
        (vec![20], 1)
    );
}

#[tokio::test]
async fn a_full_target_is_freed_past_an_interrupted_backup_without_room_for_a_long_list() {
    let target = Target::new();
    target.backup(10, &[1, 2, 3, 4, 5, 6, 7]).await;
    target.backup(20, &[8]).await;
    let interrupted = target.archive.begin(CELL, 30).await.unwrap();
    assert_eq!(target.prune(50, 100).await.files, 0);
    let full = PruneOptions {
        is_target_full: true,
        ..options(50, 100)
    };
    let pruned = prune(&with(&target, Defect::RoomFor(300)).archive, full)
        .await
        .unwrap();
    assert_eq!((pruned.removed.len(), pruned.files), (1, 8));
    assert!(matches!(
        finish(interrupted, &[1]).await,
        Err(ArchiveError::Abandoned)
    ));
    assert_eq!(target.whole().await, [20]);
}

#[tokio::test]
async fn a_backup_fails_if_the_target_is_emptied_under_it() {
    let target = Target::new();
    target.backup(1, &[1]).await;
    let draft = target.archive.begin(CELL, 2).await.unwrap();
    for key in target.keys("").await {
        target.store.delete(&millrace_wal::unproven(&key)).await.unwrap();
    }
    assert!(matches!(finish(draft, &[1]).await, Err(ArchiveError::Vanished)));
}

#[tokio::test]
async fn releasing_unfinished_backups_needs_room_for_one_file_and_keeps_all_complete_ones() {
    let target = Target::new();
    for number in 1..=3 {
        target.backup(10 * number, &[number]).await;
    }
    let (failed, (copied, bytes)) = (target.archive.begin(CELL, 35).await.unwrap(), object(4));
    failed.put(&copied, bytes).await.unwrap();
    failed.abort().await;
    // The next backup can reuse that object.
    assert_eq!(release_unfinished(&target.archive).await.unwrap(), 0);
    let killed = target.archive.begin(CELL, 40).await.unwrap();
    assert_eq!(target.prune(10, 50).await.files, 0);
    let full = with(&target, Defect::FilesMax(target.store.object_count() + 1));
    // Objects 1 and 4, and the first backup's list of objects.
    assert_eq!(release_unfinished(&full.archive).await.unwrap(), 3);
    assert!(matches!(finish(killed, &[1]).await, Err(ArchiveError::Abandoned)));
    assert_eq!(target.whole().await, [20, 30]);
}
