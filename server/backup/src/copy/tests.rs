use std::sync::Arc;

use millrace_api::id::{FlushSeq, StreamId};
use millrace_metadata::command::{DropSegments, ForgetObjects};
use millrace_server_base::env::Env;
use millrace_server_segments::SegmentTarget;
use millrace_server_segments::compactor::{Compactor, MergeName};
use millrace_server_stores::fixture::{Fixture, STREAM};
use millrace_wal::fault::{Fault, FaultStore, Faults, Op, Rule};
use millrace_wal::probe::check_object;
use millrace_wal::{MemoryStore, ZoneStore};

use super::*;
use crate::archive::Archive;
use crate::create::live_objects;

type Ids = BTreeSet<SegmentObjectId>;

struct Copying {
    fixture: Fixture,
    draft: Draft,
    progress: watch::Sender<Progress>,
}

impl Copying {
    async fn new() -> Self {
        let archive = Archive::new(Arc::new(MemoryStore::new()), &Env::system());
        Self {
            fixture: Fixture::new().await,
            draft: archive.begin(7, 1).await.unwrap(),
            progress: watch::Sender::new(Progress::default()),
        }
    }

    async fn named(&self) -> BTreeSet<ObjectRef> {
        let state = self.fixture.cell.meta.state();
        let moment = state.moment();
        live_objects(&moment).await.unwrap()
    }

    async fn round(&self, objects: &mut BTreeSet<ObjectRef>, gone_before: &Ids) -> Result<Ids, BackupError> {
        let copier = Copier {
            cell: &self.fixture.cell,
            draft: &self.draft,
            blocking: Blocking::Inline,
            memory_mib: 136,
            progress: &self.progress,
            copied_bytes: &Counter::default(),
            gone_before,
        };
        copier.run(objects).await
    }

    async fn first_round(&self) -> Result<Ids, BackupError> {
        self.round(&mut self.named().await, &Ids::new()).await
    }

    async fn lose(&self, id: SegmentObjectId) {
        self.fixture
            .store
            .delete(&millrace_wal::unproven(&id.to_string()))
            .await
            .unwrap();
    }

    fn copied(&self) -> u64 {
        self.progress.borrow().objects
    }
}

fn names(error: &BackupError, id: SegmentObjectId) -> bool {
    matches!(error, BackupError::Damaged { object, .. } if *object == id)
}

#[tokio::test]
async fn objects_that_only_a_chain_index_names_are_copied_once_and_dead_ones_not_at_all() {
    let it = Copying::new().await;
    it.fixture.flush_and_trim(1, 1).await;
    let mut expected = Ids::new();
    for slot in 2..5 {
        expected.insert(it.fixture.flush(1, slot).await);
    }
    expected.insert(it.fixture.pack(1, 2).await);
    let mut objects = it.named().await;
    assert_eq!(objects.len(), 2, "the packed objects have no rows");
    assert_eq!(it.round(&mut objects, &Ids::new()).await.unwrap(), Ids::new());
    assert_eq!(objects.iter().map(|object| object.id).collect::<Ids>(), expected);
    assert!(objects.iter().all(|object| it.draft.has(object)));
    it.first_round().await.unwrap();
    let progress = *it.progress.borrow();
    assert_eq!((progress.objects, progress.objects_total), (4, 4));
    assert_eq!(progress.bytes, progress.bytes_total);
}

#[tokio::test]
async fn an_object_that_was_deleted_meanwhile_is_reported_and_the_rest_is_copied() {
    for is_forgotten in [false, true] {
        let it = Copying::new().await;
        let trimmed = it.fixture.flush_a_trim(1, 1).await;
        it.fixture.flush(1, 2).await;
        let mut objects = it.named().await;
        let meta = &it.fixture.cell.meta;
        let dropped = DropSegments {
            stream: STREAM,
            limit: 0,
            now_ms: 2,
        };
        meta.propose(dropped).await.unwrap();
        it.lose(trimmed).await;
        if is_forgotten {
            let objects = vec![trimmed];
            meta.propose(ForgetObjects { objects }).await.unwrap();
        }
        let gone = it.round(&mut objects, &Ids::new()).await.unwrap();
        assert_eq!((&gone, it.copied()), (&Ids::from([trimmed]), 1));
        assert_eq!(it.round(&mut it.named().await, &gone).await.unwrap(), Ids::new());
    }
}

#[tokio::test]
async fn a_lost_object_is_named() {
    let it = Copying::new().await;
    let lost = it.fixture.flush(1, 1).await;
    it.lose(lost).await;
    let error = it.first_round().await.unwrap_err();
    assert!(names(&error, lost), "{error}");
}

#[tokio::test]
async fn a_lost_object_in_a_chain_index_is_named_by_the_second_round() {
    let it = Copying::new().await;
    let lost = it.fixture.flush(1, 1).await;
    it.fixture.flush(1, 2).await;
    it.fixture.pack(0, 2).await;
    it.lose(lost).await;
    let gone = it.first_round().await.unwrap();
    assert_eq!(gone, Ids::from([lost]));
    let error = it.round(&mut it.named().await, &gone).await.unwrap_err();
    assert!(names(&error, lost), "{error}");
}

#[tokio::test]
async fn a_damaged_object_is_named_and_not_stored() {
    let it = Copying::new().await;
    let id = it.fixture.flush(1, 1).await;
    let (store, key) = (&it.fixture.store, id.to_string());
    let mut bytes = store.get(&key, ReadRange::Full).await.unwrap().unwrap().to_vec();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    store.overwrite(&key, bytes.into());
    let error = it.first_round().await.unwrap_err();
    assert!(names(&error, id), "{error}");
    assert!(it.named().await.iter().all(|object| !it.draft.has(object)));
}

#[tokio::test]
async fn a_bad_read_is_repeated() {
    let mut it = Copying::new().await;
    it.fixture.flush(1, 1).await;
    let faults = Faults::new(1);
    faults.add(Rule::new(Fault::Damage).op(Op::Get).times(2));
    it.fixture.cell.segments = Arc::new(FaultStore::new(it.fixture.store.clone(), faults.clone()));
    assert_eq!(it.first_round().await.unwrap(), Ids::new());
    assert_eq!((it.copied(), faults.calls()), (1, 3));
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Harm {
    None,
    FlippedBit,
    Truncated,
    /// Every checksum holds, but each stream's place has the other's records.
    SwappedRuns,
    OtherObject,
}

#[derive(Debug, Clone, Copy)]
enum CopyPath {
    Compaction,
    Erasure,
    Backup,
    /// The check of repairs, `storage verify --repair`, restores and recoveries.
    Probe,
}

/// Whether the copier accepts an object with records of two streams.
async fn is_copied(copier: CopyPath, harm: Harm) -> bool {
    let it = Copying::new().await;
    let (fixture, state) = (&it.fixture, it.fixture.cell.meta.state());
    let streams = fixture.create_streams(1..5, Default::default()).await;
    let object = fixture.flush_one_record_each(&streams[..2]).await;
    let other = fixture.flush_one_record_each(&streams[2..]).await;
    fixture.put(other.id, other.payload.to_bytes()).await;
    let mut bytes = object.payload.to_bytes().to_vec();
    let [first, second] = [0, 1].map(|run| object.runs[run].place);
    match harm {
        Harm::None => {}
        Harm::FlippedBit => bytes[first.index_offset() as usize - 1] ^= 1,
        Harm::Truncated => bytes.truncate(second.index_offset() as usize - 1),
        Harm::SwappedRuns => {
            bytes[first.offset as usize..second.end() as usize].rotate_left(first.bytes() as usize);
        }
        Harm::OtherObject => bytes = other.payload.to_bytes().to_vec(),
    }
    fixture.put(object.id, bytes.clone()).await;
    let compactor = Compactor {
        env: Env::system(),
        meta: fixture.cell.meta.clone(),
        to: SegmentTarget {
            store: fixture.store.clone(),
            object_bytes: 1 << 20,
            space: Default::default(),
        },
        cache: fixture.chains().cache,
        small_bytes: 1 << 20,
    };
    let name = MergeName {
        channel: object.id.channel,
        epoch: object.id.epoch,
        seq: FlushSeq(1),
        attempt: 0,
        read_at_ms: None,
    };
    let segment = |stream: &StreamId| state.chain(*stream, 0, 1).unwrap()[0].segment().unwrap().clone();
    let mut segments = streams[..2].iter().map(segment).collect();
    // Only the upload matters here, not the commit.
    match copier {
        CopyPath::Compaction => drop(compactor.merge(name, &[object.id]).await),
        CopyPath::Erasure => drop(compactor.rewrite(name, &mut segments, &Default::default()).await),
        CopyPath::Backup => return it.first_round().await.is_ok(),
        CopyPath::Probe => return check_object(object.id, &bytes.into()).is_ok(),
    }
    fixture.keys().await.len() > 2
}

#[tokio::test]
async fn no_copier_accepts_an_object_that_a_reader_refuses() {
    let mut wrong = Vec::new();
    for copier in [
        CopyPath::Compaction,
        CopyPath::Erasure,
        CopyPath::Backup,
        CopyPath::Probe,
    ] {
        for harm in [
            Harm::None,
            Harm::FlippedBit,
            Harm::Truncated,
            Harm::SwappedRuns,
            Harm::OtherObject,
        ] {
            if is_copied(copier, harm).await != (harm == Harm::None) {
                wrong.push((copier, harm));
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong:?}");
}
