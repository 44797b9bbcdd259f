//! The consumer's loop. `process/watches.rs` takes it through kills and restores.

use std::time::Duration;

use futures::{StreamExt, stream};
use millrace_client::*;
use millrace_testkit::wait::eventually;

use super::{client, stream_of};
use crate::node::TestNode;
use crate::sdk::fixture::soon;

#[tokio::test]
async fn expired_events_cause_a_new_list_of_all_pages_and_a_deletion_ends_the_loop() {
    let node = TestNode::start(|settings| {
        let short = Some(Duration::from_millis(200));
        (
            settings.flush_interval,
            settings.housekeeping_interval,
            settings.reader_grace,
        ) = (short, short, short);
    });
    let client = client(&node);
    let basin = &client.basin(stream_of(&client).await.basin()).unwrap();
    let watch = basin.stream("watch").unwrap();
    let config = StreamConfig {
        retention: Some(RetentionPolicy::Age(1)),
        ..StreamConfig::default()
    };
    watch.create_watch("x", config).await.unwrap();
    let mut updates = watch.follow_watch();
    let mut next = async || soon(updates.next()).await.unwrap();
    assert_eq!(
        [next().await.unwrap(), next().await.unwrap()],
        [WatchUpdate::Reset, WatchUpdate::Listed]
    );

    let names: Vec<_> = (0..1001).map(|number| format!("x{number:04}")).collect();
    let create = |name| async move {
        basin
            .stream(name)
            .unwrap()
            .create(StreamConfig::default())
            .await
            .unwrap();
    };
    stream::iter(&names).for_each_concurrent(64, create).await;
    eventually("all events are written", async || {
        watch.check_tail().await.unwrap().seq_num > 1001
    })
    .await;
    let has_events = async || {
        watch
            .read(ReadOptions::from_seq_num(0))
            .await
            .is_ok_and(|it| !it.is_empty())
    };
    eventually("they expire", async || !has_events().await).await;

    assert_eq!(next().await.unwrap(), WatchUpdate::Reset);
    let mut listed = Vec::new();
    while let WatchUpdate::Stream(stream) = next().await.unwrap() {
        listed.push(stream.name);
    }
    assert_eq!(listed, names);
    watch.delete().await.unwrap();
    let error = next().await.unwrap_err();
    assert!(
        matches!(error.code(), Some("stream_deletion_pending" | "stream_not_found")),
        "{error}"
    );
}
