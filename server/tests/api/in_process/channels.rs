//! Channels that exist are served, whatever number of them is asked for.

use millrace_metadata::command::CloseChannel;
use millrace_metadata::query::ChannelPhase;

use crate::cell::{Running, stream};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn streams_of_a_dropped_channel_are_served_and_appended_to() {
    // Enough that some are on every channel.
    let names: Vec<_> = (0..32).map(|number| stream(format!("s/{number}"))).collect();
    let dir = tempfile::tempdir().unwrap();
    // Down, and up beyond what there was.
    for (life, channels) in [4, 1, 6].into_iter().enumerate() {
        let node = Running::start(dir.path(), |settings| settings.channels = Some(channels)).await;
        for name in &names {
            if life == 0 {
                node.create(name).await.unwrap();
            } else {
                assert_eq!(node.count(name).await, life, "{name} with {channels} channels");
            }
            let ack = node.append(name, &[b"x"]).await;
            let ack = ack.unwrap_or_else(|error| panic!("{name} with {channels} channels: {error}"));
            assert_eq!(ack.start.seq_num, life as u64);
        }
        let fresh = stream(format!("fresh/{life}"));
        node.create(&fresh).await.unwrap();
        node.append(&fresh, &[b"x"]).await.unwrap();
        node.delete(&fresh).await;
        node.stop().await;
    }
}

/// As when a cluster has shrunk to one node, which is restarted as standalone before its surplus channels have retired.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_channel_that_was_left_closing_is_reopened_and_serves_its_streams() {
    let (dir, name) = (tempfile::tempdir().unwrap(), stream("left"));
    let node = Running::start(dir.path(), |settings| settings.channels = Some(2)).await;
    node.meta.finalize().await.unwrap();
    node.create(&name).await.unwrap();
    node.append(&name, &[b"x"]).await.unwrap();
    let channel = node.record(&name).open.expect("it is active").channel;
    let pinned = false;
    node.meta.propose(CloseChannel { channel, pinned }).await.unwrap();
    node.stop().await;

    // The other channel is all that it asks for.
    let node = Running::start(dir.path(), |settings| settings.channels = Some(1)).await;
    let phase = node.meta.state().channel_phase(channel).unwrap();
    assert_eq!(phase, Some(ChannelPhase::Open));
    assert_eq!(node.count(&name).await, 1);
    assert_eq!(node.append(&name, &[b"y"]).await.unwrap().start.seq_num, 1);
    node.stop().await;
}
