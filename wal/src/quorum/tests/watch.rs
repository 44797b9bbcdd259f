//! What somebody who watches a chunk is told.

use std::time::Duration;

use parking_lot::Mutex;

use super::*;

#[tokio::test(start_paused = true)]
async fn who_watches_a_chunk_is_told_of_each_try_in_each_zone() {
    let cell = Cell::new(3, 2);
    cell.faults[0].add(Rule::new(Fault::FailBefore).op(Op::Create).times(1));
    let gate = cell.faults[2].stall(Rule::default().op(Op::Create), false);
    let (mut writer, mut events) = writer(&cell);
    let told = Arc::new(Mutex::new(Vec::new()));
    let into = told.clone();
    let watch: PutWatch = Box::new(move |put| {
        assert_eq!(put.key, id(0).key());
        into.lock()
            .push((put.zone, put.result.is_ok(), put.started.elapsed()));
    });
    writer.submit_watched(batch(0), Some(watch));
    durable(&mut events, 1).await;
    sleep(Duration::from_secs(1)).await;
    gate.open();
    settle().await;
    let mut told = std::mem::take(&mut *told.lock());
    let (zone, done, took) = told.pop().expect("the last one");
    assert_eq!(
        (zone, done),
        (3, true),
        "it comes when the chunk has long been durable"
    );
    assert!(took >= Duration::from_secs(1), "{took:?}");
    told.sort();
    let others: Vec<_> = told.iter().map(|(zone, done, _)| (*zone, *done)).collect();
    assert_eq!(others, [(1, false), (1, true), (2, true)]);
}
