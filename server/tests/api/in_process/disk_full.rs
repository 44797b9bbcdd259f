//! A node on a small volume: it refuses appends in time, and can be emptied through the API.
//!
//! The volume is simulated. It holds the files of the store, and whatever the test says that others have put there.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::Duration;

use millrace_api::error::ErrorCode;
use millrace_api::id::{ChannelId, Epoch, FlushSeq};
use millrace_api::json::WatchSpec;
use millrace_api::name::StreamName;
use millrace_api::segment::{SegmentObjectId, SegmentOrigin};
use millrace_metadata::record::watch::Watch;
use millrace_server_base::env::{Ambient, Disk, Env};
use millrace_server_base::space::BALLAST_FILE;
use millrace_server_node::config::Settings;
use millrace_server_service::context::RequestContext;
use millrace_server_service::watches::Watches;
use tokio::io::AsyncWriteExt;
use tokio::time::sleep;

use super::{durable, queues};
use crate::cell::{PATIENCE, Running, env, eventually, internal, stream, with_files};

const MIB: u64 = 1 << 20;
const VOLUME_BYTES: u64 = 80 * MIB;
/// The default for so small a volume.
const RESERVE_BYTES: u64 = 32 * MIB;
static RECORD: [u8; 250_000] = [7; 250_000];

struct Volume {
    system: Env,
    store: PathBuf,
    foreign_bytes: AtomicU64,
    least_free_bytes: AtomicU64,
}

impl Volume {
    fn at(dir: &Path) -> Arc<Self> {
        Arc::new(Self {
            system: env(),
            store: dir.join("store"),
            foreign_bytes: AtomicU64::new(0),
            least_free_bytes: AtomicU64::new(u64::MAX),
        })
    }

    async fn start(self: &Arc<Self>, flush_interval: Duration) -> Running {
        let env = Env {
            ambient: self.clone(),
            ..with_files()
        };
        let hasty = |settings: &mut Settings| {
            settings.flush_interval = Some(flush_interval);
            settings.reader_grace = Some(Duration::from_millis(200));
            settings.housekeeping_interval = Some(Duration::from_millis(200));
            settings.stop_timeout = Some(PATIENCE * 5);
        };
        Running::start_in(self.store.parent().unwrap(), env, hasty).await
    }

    fn bytes_in(&self, part: &str) -> u64 {
        bytes_below(&self.store.join(part))
    }

    fn ballast_bytes(&self) -> u64 {
        let ballast = self.store.with_file_name(BALLAST_FILE).metadata();
        ballast.map_or(0, |file| file.blocks() * 512)
    }
}

impl Ambient for Volume {
    fn now_ms(&self) -> u64 {
        self.system.now_ms()
    }

    fn boot(&self) -> Duration {
        self.system.boot()
    }

    fn random_u128(&self) -> u128 {
        self.system.random_u128()
    }

    fn disk(&self, _: &Path) -> Option<Disk> {
        let free_bytes =
            VOLUME_BYTES.saturating_sub(bytes_below(&self.store) + self.foreign_bytes.load(SeqCst));
        self.least_free_bytes.fetch_min(free_bytes, SeqCst);
        Some(Disk {
            id: 1,
            bytes: VOLUME_BYTES,
            free_bytes,
        })
    }
}

/// Files may be deleted meanwhile.
fn bytes_below(dir: &Path) -> u64 {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    let bytes = entries.map(|entry| match entry.metadata() {
        Ok(found) if found.is_dir() => bytes_below(&entry.path()),
        found => found.map_or(0, |file| file.len()),
    });
    bytes.sum()
}

/// Whether the record was taken. The only refusal is that of a full disk.
async fn takes(node: &Running, name: &StreamName) -> bool {
    let Err(error) = node.append(name, &[&RECORD]).await else {
        return true;
    };
    assert_eq!(error.kind(), "hot_server", "{error}");
    assert!(error.to_string().contains("disk full"), "{error}");
    false
}

fn is_refusing(node: &Running) -> bool {
    node.has_condition("disk_reserve_reached")
}

/// Appends to the streams in turn until the segments alone leave no room. Returns how many records each has taken.
async fn fill(node: &Running, volume: &Volume, names: &[StreamName]) -> Vec<u64> {
    let mut taken = vec![0; names.len()];
    for turn in (0..names.len()).cycle() {
        let bytes = taken.iter().sum::<u64>() * RECORD.len() as u64;
        assert!(
            bytes <= VOLUME_BYTES - RESERVE_BYTES,
            "appends go into the reserve"
        );
        if takes(node, &names[turn]).await {
            taken[turn] += 1;
        } else if volume.bytes_in("segments") > VOLUME_BYTES - RESERVE_BYTES - 4 * MIB {
            break;
        } else {
            sleep(Duration::from_millis(20)).await;
        }
    }
    taken
}

#[tokio::test(start_paused = true)]
async fn deleting_one_of_two_streams_that_share_objects_lets_appends_resume() {
    let dir = tempfile::tempdir().unwrap();
    let volume = Volume::at(dir.path());
    let node = volume.start(Duration::from_millis(100)).await;
    let names = [stream("kept"), stream("deleted")];
    for name in &names {
        node.create(name).await.unwrap();
    }
    let taken = fill(&node, &volume, &names).await;
    eventually("the condition", async || is_refusing(&node)).await;
    assert!(node.frontend.lifecycle().is_ready(), "deletions have to reach it");
    node.stop().await;

    let node = volume.start(Duration::from_millis(100)).await;
    assert!(!takes(&node, &names[0]).await);
    for (name, taken) in names.iter().zip(&taken) {
        assert_eq!(node.tail(name).await, *taken, "no refused append was applied");
        assert!(node.count(name).await > 0);
    }
    // Half of each object stays live, which is too much for ordinary compaction.
    node.delete(&names[1]).await;
    eventually("room", async || volume.bytes_in("segments") < 36 * MIB).await;
    eventually("an append", async || takes(&node, &names[0]).await).await;
    eventually("the condition ends", async || !is_refusing(&node)).await;
    assert_eq!(node.tail(&names[0]).await, taken[0] + 1);
    assert!(volume.least_free_bytes.load(SeqCst) >= RESERVE_BYTES / 2 - MIB);
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_trim_is_accepted_on_a_full_disk_and_makes_room() {
    let dir = tempfile::tempdir().unwrap();
    let volume = Volume::at(dir.path());
    let node = volume.start(Duration::from_millis(100)).await;
    let name = stream("trimmed");
    node.create(&name).await.unwrap();
    let taken = fill(&node, &volume, std::slice::from_ref(&name)).await[0];
    eventually("the condition", async || is_refusing(&node)).await;
    node.trim(&name, taken).await;
    eventually("room", async || volume.bytes_in("segments") < MIB).await;
    eventually("an append", async || takes(&node, &name).await).await;
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn when_another_program_fills_the_volume_deleting_a_stream_frees_its_unflushed_chunks() {
    let dir = tempfile::tempdir().unwrap();
    let volume = Volume::at(dir.path());
    let node = volume.start(Duration::from_secs(3600)).await;
    let (small, large) = (stream("small"), stream("large"));
    for name in [&small, &large] {
        node.create(name).await.unwrap();
    }
    node.append(&small, &[b"kept"]).await.unwrap();
    for _ in 0..32 {
        assert!(takes(&node, &large).await);
    }
    eventually("ballast", async || volume.ballast_bytes() >= 8 * MIB).await;

    volume.foreign_bytes.store(VOLUME_BYTES, SeqCst);
    eventually("the ballast is released", async || volume.ballast_bytes() == 0).await;
    // The refusal begins a flush, for which there is no room.
    assert!(!takes(&node, &large).await);
    let refused = node.create(&stream("another")).await.unwrap_err();
    assert!(refused.to_string().contains("disk full"), "{refused}");
    node.delete(&large).await;
    let recreated = durable::create(&node, "large", durable::put("")).await;
    assert_eq!(recreated, Err(Some(ErrorCode::QuotaExhausted)));
    eventually("the chunks are gone", async || {
        assert!(
            volume.bytes_in("segments") < MIB,
            "a flush has written without room"
        );
        volume.bytes_in("wal") < MIB
    })
    .await;
    assert_eq!(node.count(&small).await, 1);

    volume.foreign_bytes.store(0, SeqCst);
    eventually("an append", async || takes(&node, &small).await).await;
    eventually("ballast again", async || volume.ballast_bytes() >= 8 * MIB).await;
    node.stop().await;
    let node = volume.start(Duration::from_secs(3600)).await;
    assert_eq!(node.count(&small).await, 2);
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn an_orphan_that_fills_the_disk_goes_long_before_the_next_regular_sweep() {
    let dir = tempfile::tempdir().unwrap();
    let volume = Volume::at(dir.path());
    let name = stream("s");
    let node = volume.start(Duration::from_secs(3600)).await;
    node.create(&name).await.unwrap();
    assert!(takes(&node, &name).await);
    node.stop().await;
    // What a crash leaves between the upload and the commit of a flush.
    let orphan = SegmentObjectId {
        channel: ChannelId(1),
        epoch: Epoch(1),
        origin: SegmentOrigin::Flush,
        seq: FlushSeq(1),
        part: 0,
    };
    let path = volume.store.join(orphan.to_string());
    std::fs::create_dir_all(path.parent().unwrap()).unwrap();
    std::fs::File::create_new(&path)
        .unwrap()
        .set_len(50 * MIB)
        .unwrap();

    let node = volume.start(Duration::from_secs(3600)).await;
    eventually("an append", async || takes(&node, &name).await).await;
    assert!(!path.exists());
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn watches_delay_no_deletion_and_then_catch_up_or_change_their_epoch() {
    let dir = tempfile::tempdir().unwrap();
    let volume = Volume::at(dir.path());
    let node = volume.start(Duration::from_millis(100)).await;
    let (names, basin) = (["a", "b", "c"].map(stream), node.basin.clone());
    for name in &names {
        node.create(name).await.unwrap();
    }
    for (name, outbox_bytes) in [("large", None), ("small", Some(40))] {
        let (ctx, watch) = (
            RequestContext::internal(),
            Watch {
                outbox_bytes,
                creator: Some(Default::default()),
                ..Watch::default()
            },
        );
        Watches::of(&node.frontend)
            .create(ctx, &basin, stream(name), Default::default(), watch)
            .await
            .unwrap();
        eventually("the first epoch", async || node.tail(&stream(name)).await == 1).await;
    }
    volume
        .foreign_bytes
        .store(VOLUME_BYTES - RESERVE_BYTES + 4 * MIB, SeqCst);
    eventually("the disk is full", async || is_refusing(&node)).await;
    for name in &names {
        node.delete(name).await;
    }
    eventually("the overflow", async || node.has_condition("watch_overflow")).await;
    assert_eq!(node.metric("millrace_watch_outbox_bytes").await, Some(4 * 33));

    volume.foreign_bytes.store(0, SeqCst);
    eventually("the outboxes drain", async || {
        node.metric("millrace_watch_outbox_bytes").await == Some(0)
    })
    .await;
    for (name, expected) in [("large", (1, 3)), ("small", (2, 0))] {
        let mut bodies = node.all_bodies(&stream(name)).await;
        bodies.dedup();
        let deletions = bodies
            .iter()
            .filter(|it| it.contains(r#""deleted":true"#))
            .count();
        assert_eq!((bodies.len() - deletions, deletions), expected, "{bodies:?}");
    }
    node.stop().await;
}

/// The clock is real, because connections in memory end with their listener.
#[tokio::test]
async fn a_node_that_waits_for_its_clients_at_a_stop_still_publishes_events_and_measures_its_disk() {
    let dir = tempfile::tempdir().unwrap();
    let volume = Volume::at(dir.path());
    let mut node = volume.start(Duration::from_millis(100)).await;
    let (name, watch) = (stream("s"), stream("w"));
    node.create(&name).await.unwrap();
    let spec = Watch::requested(Some(WatchSpec::new("s")), None)
        .unwrap()
        .unwrap();
    Watches::of(&node.frontend)
        .ensure(internal(), &node.basin, watch.clone(), Default::default(), spec)
        .await
        .unwrap();
    eventually("the first epoch", async || node.tail(&watch).await > 0).await;
    let mut client = volume
        .system
        .network
        .connect(&node.http.to_string())
        .await
        .unwrap();
    client.write_all(b"GET /unfinished").await.unwrap();
    node.begin_stop();
    node.lifecycle.drained().await;

    assert!(takes(&node, &name).await);
    eventually("the event", async || {
        node.all_bodies(&watch).await.concat().contains(r#""tail":1"#)
    })
    .await;
    volume.foreign_bytes.store(VOLUME_BYTES, SeqCst);
    eventually("a refusal", async || !takes(&node, &name).await).await;
    volume.foreign_bytes.store(0, SeqCst);
    eventually("an append", async || takes(&node, &name).await).await;
    drop(client);
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn workers_drain_a_queue_on_a_full_disk_but_no_queue_is_created() {
    let dir = tempfile::tempdir().unwrap();
    let volume = Volume::at(dir.path());
    let (node, name) = (volume.start(Duration::from_secs(3600)).await, stream("s"));
    node.create(&name).await.unwrap();
    queues::create(&node, "q").await.unwrap();
    node.append(&name, &[b"a"]).await.unwrap();
    volume.foreign_bytes.store(VOLUME_BYTES, SeqCst);
    eventually("the disk is full", async || is_refusing(&node)).await;
    let refused = queues::create(&node, "another").await.unwrap_err();
    assert!(refused.to_string().contains("disk full"), "{refused}");
    let job = queues::claim(&node).await;
    assert_eq!(job.next, 1);
    queues::ack(&node, job).await;
    node.stop().await;
}
