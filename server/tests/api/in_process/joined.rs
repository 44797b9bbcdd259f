//! Inputs of a session that arrive together share a frame, and a client cannot tell.

use millrace_api::batch::AppendBatch;
use millrace_api::command::Command;
use millrace_api::position::StreamPosition;
use millrace_api::proto::AppendInput;
use millrace_server_service::operations::SessionInput;

use crate::cell::{Running, batch_of, batch_with, env, internal, stream};

/// Submits the batches in groups of this size. Returns their answers, the stored records and the counted appends, and the bytes of chunks.
async fn outcome(batches: &[AppendBatch], group: usize) -> (String, u64) {
    let (node, name) = (Running::in_memory(env(), |_| {}).await, stream("s"));
    node.create(&name).await.unwrap();
    let session = node
        .frontend
        .append_session(internal(), &node.basin, &name)
        .await
        .unwrap();
    let (mut pending, now_ms) = (Vec::new(), node.frontend.env.now_ms());
    for batches in batches.chunks(group) {
        let inputs = batches
            .iter()
            .cloned()
            .map(|batch| SessionInput { batch, number: None });
        let mut inputs = Vec::from_iter(inputs);
        while !inputs.is_empty() {
            pending.extend(session.submit_group(&mut inputs).await.unwrap());
        }
    }
    let mut seen = String::new();
    for ack in pending {
        let ack = ack.wait().await;
        let place = |at: StreamPosition| (at.seq_num, at.timestamp.abs_diff(now_ms));
        seen += &format!("{:?}\n", ack.as_ref().map(|it| [it.start, it.end].map(place)));
        if ack.is_err() {
            break;
        }
    }
    seen += &format!(
        "{:?} {:?}",
        node.read_all(&name).await,
        node.metric("millrace_channel_appends_total").await.unwrap()
    );
    let chunk_bytes = node
        .metric("millrace_wal_chunk_submitted_bytes_total")
        .await
        .unwrap();
    drop(session);
    node.stop().await;
    (seen, chunk_bytes)
}

#[tokio::test(start_paused = true)]
async fn inputs_get_the_same_answers_together_as_one_by_one() {
    let thirds: [fn(&mut AppendInput); 6] = [
        |_| {},
        |it| it.match_seq_num = Some(3),
        |it| it.match_seq_num = Some(0),
        |it| it.fencing_token = Some("other".into()),
        |it| it.records[0].timestamp = Some(1),
        |it| it.records[0] = Command::Trim(1).to_record(),
    ];
    for third in thirds {
        let batches = [
            batch_of(&[b"a", b"b"]),
            batch_of(&[b"c"]),
            batch_with(third),
            batch_of(&[b"d"]),
        ];
        let (apart, together) = (outcome(&batches, 1).await, outcome(&batches, 4).await);
        assert_eq!(apart.0, together.0);
        assert!(together.1 < apart.1);
    }
}
