//! The flush of a moving stream leaves its neighbors in chunks, where the channel's next owner finds them.

use std::time::Duration;

use bytesize::ByteSize;
use millrace_api::name::StreamName;
use millrace_metadata::query::StreamRecord;
use millrace_server_node::config::Settings;

use crate::cell::{Cell, stream};

async fn record(cell: &Cell, name: &StreamName) -> StreamRecord {
    cell.meta(0).linearize().await.unwrap();
    cell.record(0, name)
}

#[tokio::test(start_paused = true)]
async fn an_owner_that_ends_between_an_own_flush_and_an_ordinary_one_loses_nothing() {
    let mut cell = Cell::start_with(|settings| Settings {
        flush_interval: Some(Duration::from_secs(3600)),
        flush_bytes: Some(ByteSize::mib(64)),
        ..settings
    })
    .await;
    let (hot, neighbor) = (stream("hot"), stream("neighbor"));
    for name in [&hot, &neighbor] {
        cell.create(0, name).await;
        cell.append(0, name, "first").await.unwrap();
    }
    let from = record(&cell, &hot).await.open.expect("it is in use").channel;
    cell.move_stream(&neighbor, from).await;
    let neighbor_flushed = record(&cell, &neighbor).await.tail.seq_num;
    // More than one object of an own flush.
    let large = |number: u64| number.to_string().repeat(600 << 10);
    for number in 1..=5 {
        cell.append(0, &hot, &large(number)).await.unwrap();
        cell.append(0, &neighbor, &number.to_string()).await.unwrap();
    }
    let channels = cell.meta(0).state().channels().unwrap();
    let before = channels
        .iter()
        .find(|it| it.channel == from)
        .expect("its channel");
    let to = channels
        .iter()
        .find(|it| it.channel != from)
        .expect("another one");
    cell.move_stream(&hot, to.channel).await;

    assert_eq!(record(&cell, &hot).await.tail.seq_num, 6);
    assert_eq!(record(&cell, &neighbor).await.tail.seq_num, neighbor_flushed);
    let after = cell.meta(0).state().channel(from).unwrap().expect("its channel");
    assert_eq!(after.checkpoint, before.checkpoint);
    assert!(after.flush_seq > before.flush_seq);

    // A node that stops flushes nothing, so its successor replays what it would after a crash.
    let owner = cell.owner(0, &neighbor).expect("it is in use");
    cell.stop(owner).await;
    let other = (owner + 1) % 3;
    assert_eq!(cell.append(other, &neighbor, "6").await.unwrap().start.seq_num, 6);
    assert_eq!(
        cell.bodies(other, &neighbor).await,
        ["first", "1", "2", "3", "4", "5", "6"]
    );
    assert_eq!(cell.append(other, &hot, "6").await.unwrap().start.seq_num, 6);
    for number in 1..=5 {
        assert!(cell.bodies_from(other, &hot, number).await[0] == large(number));
    }
    cell.stop_all().await;
}
