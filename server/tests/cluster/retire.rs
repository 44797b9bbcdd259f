//! Channels that are spare, close, retire and open again while clients use the cell.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use bytesize::ByteSize;
use futures::future::{join, join_all, join3};
use millrace_api::config::StorageClass;
use millrace_api::id::{ChannelId, Epoch};
use millrace_api::segment::SegmentObjectId;
use millrace_metadata::query::ChannelRecord;
use millrace_server_base::env::Env;
use millrace_server_node::config::Settings;
use millrace_wal::ChunkId;
use millrace_wal::fault::{Fault, Rule};
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use crate::cell::{Cell, PATIENCE, Submit, batch, eventually, express, internal, stream};
use crate::moves::{follow, write, write_steadily};

fn records(cell: &Cell) -> Vec<ChannelRecord> {
    cell.meta(0).state().channels().expect("channels")
}

/// Three nodes at the newest version that serve one channel of each class.
async fn three_channels(change: fn(Settings) -> Settings) -> Cell {
    let cell = Cell::start_with(move |settings| Settings {
        channels: Some(1),
        ..change(settings)
    })
    .await;
    cell.finalize().await;
    cell
}

/// The spare channels, once every node has heard that there are so many.
async fn spare(cell: &Cell, count: usize) -> BTreeSet<ChannelId> {
    let mut agreed = BTreeSet::new();
    eventually("nodes agree on the spare channels", async || {
        let heard: BTreeSet<_> = cell
            .nodes
            .iter()
            .flatten()
            .map(|it| it.channels.spare())
            .collect();
        agreed = heard
            .first()
            .cloned()
            .flatten()
            .as_deref()
            .cloned()
            .unwrap_or_default();
        heard.len() == 1 && agreed.len() == count
    })
    .await;
    agreed
}

/// What `millrace cluster` says when it fails.
async fn refusal(cell: &Cell, args: &[&str]) -> String {
    let output = cell.command(0, &[&["cluster"], args].concat()).await;
    assert!(!output.status.success(), "{args:?}");
    String::from_utf8_lossy(&output.stderr).into_owned()
}

fn states(listed: &Value) -> Vec<&str> {
    let channels = listed.as_array().expect("a list").iter();
    channels
        .map(|it| it["state"].as_str().expect("a state"))
        .collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_channel_retires_and_reopens_under_a_session() {
    let cell = three_channels(|settings| settings).await;
    let name = stream("busy");
    cell.create(0, &name).await;
    let (stop, written) = (AtomicBool::new(false), OnceLock::new());
    let writing = async {
        written.set(write(&cell, &name, &stop).await).expect("once");
    };
    let operating = async {
        let channel = eventually("the stream is active", async || cell.channel_of(&name)).await;
        let record = || records(&cell).remove(channel.0 as usize - 1);
        let (number, epoch) = (channel.to_string(), record().epoch);
        let retired = cell.admin(&["retire", &number]).await;
        assert_eq!(retired, json!({"channel": channel.0, "state": "retired"}));
        eventually("this replica has it", async || record().phase.is_retired()).await;
        assert_ne!(cell.channel_of(&name), Some(channel));
        let chunks = ChunkId::epoch_prefix(channel, epoch);
        eventually("its chunks are deleted", async || {
            cell.store()
                .list(&chunks, None, 1)
                .await
                .expect("a listing")
                .is_empty()
        })
        .await;

        assert_eq!(states(&cell.admin(&["channels"]).await), ["open", "open"]);
        let all = cell.admin(&["channels", "--all"]).await;
        assert_eq!(states(&all)[channel.0 as usize - 1], "retired");
        assert_eq!(states(&all).len(), 3, "nothing has replaced it");
        assert_eq!(cell.admin(&["retire", &number]).await, retired);
        let moving: [&str; 4] = ["move", cell.basin.as_ref(), name.as_ref(), &number];
        let said = refusal(&cell, &moving).await;
        assert!(said.contains(&format!("channel {number} is retired")), "{said}");

        assert_eq!(cell.admin(&["reopen", &number]).await["state"], "open");
        eventually("it is served in a new epoch", async || {
            let mut nodes = cell.nodes.iter().flatten();
            nodes.any(|it| it.channels.local(channel).is_some()) && record().epoch > Epoch(epoch.0 + 1)
        })
        .await;
        cell.admin(&moving).await;
        stop.store(true, Ordering::Relaxed);
    };
    let reading = follow(&cell, &name, || written.get().copied());
    let all = join3(writing, operating, reading);
    timeout(2 * PATIENCE, all).await.expect("all of it ends");
    cell.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_last_channel_stays_and_compacts_what_the_others_left() {
    let cell = three_channels(|settings| settings).await;
    let name = stream("slow");
    cell.create(0, &name).await;
    // Each append is flushed by itself, so that all objects are of one size.
    let append = async || {
        let end = cell.append(0, &name, "x").await.expect("an ack").end.seq_num;
        eventually("it is flushed", async || {
            cell.running(0).flushed_records(&name) == end
        })
        .await;
        end
    };
    append().await;
    let first = cell.channel_of(&name).expect("it is active");
    let others: Vec<_> = records(&cell)
        .iter()
        .map(|it| it.channel)
        .filter(|it| *it != first)
        .collect();
    // Long enough to count as idle.
    sleep(Duration::from_millis(2500)).await;
    for channel in [first, others[0]] {
        cell.admin(&["retire", &channel.to_string()]).await;
    }
    eventually("the idle stream rests", async || cell.channel_of(&name).is_none()).await;
    let said = refusal(&cell, &["retire", &others[1].to_string()]).await;
    assert!(
        said.contains("is the last open channel of the storage class standard"),
        "{said}"
    );
    let said = refusal(&cell, &["retire", "99"]).await;
    assert!(said.contains("channel 99 not found"), "{said}");

    let is_inherited = || {
        let objects = cell
            .meta(0)
            .state()
            .segment_objects(Some(first), None, 0)
            .unwrap();
        objects.iter().any(|it| it.dead_at_ms.is_none())
    };
    assert!(is_inherited());
    let mut count = 0;
    eventually("the heir compacts it", async || {
        count = append().await;
        !is_inherited()
    })
    .await;
    assert_eq!(cell.bodies(1, &name).await, vec!["x"; count as usize]);
    cell.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_express_channel_hands_its_stream_to_its_own_class_and_leaves_no_chunk_in_any_zone() {
    let cell = three_channels(express).await;
    let name = stream("fast");
    cell.create(0, &name).await;
    let home = async || {
        cell.meta(0).linearize().await.expect("a leader");
        let channel = cell.channel_of(&name).expect("it is active");
        let record = records(&cell).remove(channel.0 as usize - 1);
        assert_eq!(record.class, StorageClass::Express);
        record
    };
    // A stream with a writer is moved, however long it has been idle.
    let session = cell.node(0).append_session(internal(), &cell.basin, &name);
    let session = session.await.expect("a session");
    let append = async |body: &str| {
        let submitted = session.submit(batch(body)).await.expect("there is room");
        submitted.wait().await.expect("an ack");
    };
    append("before").await;
    let first = home().await;
    cell.admin(&["retire", &first.channel.to_string()]).await;
    append("after").await;
    assert_ne!(home().await.channel, first.channel);
    assert_eq!(cell.bodies(1, &name).await, ["before", "after"]);

    let chunks = ChunkId::epoch_prefix(first.channel, first.epoch);
    for url in cell.settings().express.expect("zones").split(',') {
        let zone = Env::system().stores.open(url).expect("a directory");
        eventually("the zone has no chunk of it", async || {
            zone.list(&chunks, None, 1).await.expect("a listing").is_empty()
        })
        .await;
    }
    // The third copy of the newest chunk may still be on its way.
    eventually("the stores verify", async || {
        cell.command(0, &["storage", "verify"]).await.status.success()
    })
    .await;
    drop(session);
    cell.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_channel_retires_when_a_node_is_removed() {
    let mut cell = three_channels(|settings| Settings {
        scale_down_after: Some(Duration::from_secs(2)),
        ..settings
    })
    .await;
    let names: Vec<_> = (0..12).map(|it| stream(format!("s/{it}"))).collect();
    for name in &names {
        cell.create(0, name).await;
        cell.append(0, name, "before").await.expect("an ack");
    }
    cell.stop(2).await;
    cell.admin(&["remove", "3"]).await;
    let retired = || records(&cell).iter().filter(|it| it.phase.is_retired()).count();
    eventually("one channel retires", async || retired() == 1).await;
    for name in &names {
        cell.append(1, name, "after").await.expect("an ack");
        assert_eq!(cell.bodies(0, name).await, ["before", "after"]);
    }
    assert_eq!(states(&cell.admin(&["channels"]).await), ["open", "open"]);
    cell.stop_all().await;
}

#[tokio::test(start_paused = true)]
async fn spare_channels_make_no_store_requests() {
    let cell = three_channels(|settings| Settings {
        channels_in_use_min: None,
        ..settings
    })
    .await;
    let spare = spare(&cell, 2).await;
    let keys = Arc::new(Mutex::new(Vec::new()));
    for node in 0..3 {
        let keys = keys.clone();
        cell.faults(node).add(Rule::new(Fault::None).key(move |key| {
            keys.lock().unwrap().push(key.to_owned());
            false
        }));
    }
    let requests = |channel: ChannelId| {
        let chunks = ChunkId::channel_prefix(channel);
        let is_its = |key: &&String| {
            key.starts_with(&chunks)
                || key
                    .parse::<SegmentObjectId>()
                    .is_ok_and(|id| id.channel == channel)
        };
        keys.lock().unwrap().iter().filter(is_its).count()
    };
    let names: Vec<_> = (0..20).map(|it| stream(format!("s/{it}"))).collect();
    for name in &names {
        cell.create(0, name).await;
    }
    // A takeover lists the channel's chunks once, a little later, so the first round may not be quiet.
    eventually(
        "a round passes without a request of a spare channel",
        async || {
            keys.lock().unwrap().clear();
            for (at, name) in names.iter().enumerate() {
                cell.append(at % 3, name, "x").await.expect("an ack");
                sleep(Duration::from_millis(60)).await;
            }
            spare.iter().all(|channel| requests(*channel) == 0)
        },
    )
    .await;
    let used = cell.channel_of(&names[0]).expect("it is active");
    assert!(requests(used) >= names.len(), "requests are counted");
    cell.stop_all().await;
}

#[tokio::test(start_paused = true)]
async fn a_burst_spreads_to_spare_channels_which_are_spare_again_afterwards() {
    let cell = three_channels(|settings| Settings {
        channels_in_use_min: None,
        channels_max: Some(1),
        // Four small appends a second call for a further channel.
        channel_load: Some(ByteSize::kib(256)),
        scale_down_after: Some(Duration::from_secs(2)),
        idle_timeout: Some(Duration::from_millis(500)),
        ..settings
    })
    .await;
    spare(&cell, 2).await;
    let names: Vec<_> = (0..9).map(|it| stream(format!("s/{it}"))).collect();
    for name in &names {
        cell.create(0, name).await;
    }
    let channels = || {
        let channels = names.iter().filter_map(|name| cell.channel_of(name));
        channels.collect::<BTreeSet<_>>().len()
    };
    let stop = AtomicBool::new(false);
    let writing = join_all(names.iter().map(|name| write_steadily(&cell, name, &stop)));
    let spread = async {
        eventually("all channels have streams", async || channels() == 3).await;
        stop.store(true, Ordering::Relaxed);
    };
    let (written, ()) = join(writing, spread).await;
    spare(&cell, 2).await;
    for (name, count) in names.iter().zip(written) {
        let ack = cell.append(1, name, "later").await.expect("an ack");
        assert_eq!(ack.start.seq_num, count);
    }
    cell.stop_all().await;
}
