//! A node with the least memory, whose budget for responses has room for one fetch at a time.

use bytesize::ByteSize;
use futures::StreamExt;
use futures::future::{join, join_all};
use millrace_client::{BasinConfig, Batch, Client, ReadOptions, StreamConfig};
use millrace_server_node::config::MEMORY_MIN;

use crate::node::TestNode;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn readers_take_turns_to_fetch_the_largest_records() {
    const RECORDS: u8 = 4;
    let body = |seq_num: u8| vec![seq_num; (1 << 20) - 8];
    let dir = tempfile::tempdir().unwrap();
    let node = TestNode::start_in(dir.path(), |settings| {
        settings.memory = Some(ByteSize::b(MEMORY_MIN));
        settings.recent_bytes = Some(ByteSize::b(0));
    });
    let client = Client::builder().endpoints([node.url()]).build().unwrap();
    let basin = client.basin("little-memory").unwrap();
    basin.ensure(BasinConfig::default()).await.unwrap();
    let stream = &basin.stream("large").unwrap();
    stream.ensure(StreamConfig::default()).await.unwrap();
    for seq_num in 0..RECORDS {
        stream.append(Batch::new([body(seq_num)]).unwrap()).await.unwrap();
    }
    let sessions = (0..8).map(|_| async move {
        let mut session = stream.read_session(ReadOptions::from_seq_num(0).count(RECORDS.into()));
        for seq_num in 0..RECORDS {
            let batch = session.next().await.unwrap().unwrap();
            assert!(batch.records()[0].body == body(seq_num), "record {seq_num}");
        }
    });
    let unary = (0..RECORDS).map(|seq_num| async move {
        let batch = stream
            .read(ReadOptions::from_seq_num(seq_num.into()))
            .await
            .unwrap();
        assert!(batch.records()[0].body == body(seq_num), "record {seq_num}");
    });
    join(join_all(sessions), join_all(unary)).await;
    node.stop().await;
}
