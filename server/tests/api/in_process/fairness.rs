//! What a quiet stream waits for beside a busy one, counted in chunks.

use bytesize::ByteSize;
use millrace_api::config::StorageClass;
use millrace_server_service::operations::SessionInput;
use millrace_wal::fault::{Gate, Op, Rule};
use tokio::time::timeout;

use crate::cell::{PATIENCE, Running, Submit, batch_of, env, internal, stream};
use crate::in_process::zones::Zones;

const CHUNK_BYTES: usize = 128 << 10;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_quiet_stream_waits_for_one_chunk_of_busy_ones_and_none_overtakes_itself() {
    let zones = Zones::new();
    let node = zones
        .start(|settings| {
            settings.chunk_bytes = Some(ByteSize(CHUNK_BYTES as u64));
            settings.inflight_chunks = Some(2);
        })
        .await;
    let session = async |name| {
        let name = stream(name);
        node.create_as(&name, StorageClass::Express).await;
        node.append(&name, &[b"opens it"]).await.unwrap();
        node.frontend
            .append_session(internal(), &node.basin, &name)
            .await
            .unwrap()
    };
    let (busy, mixed, quiet) = (
        session("busy").await,
        session("mixed").await,
        session("quiet").await,
    );
    // The claim has slot 0, and each stream has had one.
    let stall = |slots: std::ops::Range<u64>| {
        [1, 2, 3].map(|zone| {
            let slots = slots.clone();
            let slot =
                |key: &str| u64::from_str_radix(key.strip_prefix("wal/")?.rsplit('/').next()?, 16).ok();
            let rule = Rule::default()
                .op(Op::Create)
                .key(move |key| slot(key).is_some_and(|slot| slots.contains(&slot)));
            zones.zone(zone).faults.stall(rule, false)
        })
    };
    let (first, after_the_second) = (stall(4..5), stall(6..u64::MAX));

    let (large, small) = (batch_of(&[&[0; CHUNK_BYTES]]), batch_of(&[b"small"]));
    let mut others = Vec::new();
    for (session, batch) in [
        (&busy, &large),
        (&busy, &large),
        (&busy, &large),
        (&mixed, &large),
        (&mixed, &small),
    ] {
        others.push(session.submit(batch.clone()).await.unwrap());
    }
    let pending = quiet.submit(small).await.unwrap();
    first[0].reached(1).await;
    // Answered when the channel has seen all of them.
    assert_eq!(node.count(&stream("quiet")).await, 1);
    first.iter().for_each(Gate::open);
    timeout(PATIENCE, pending.wait()).await.unwrap().unwrap();

    after_the_second.iter().for_each(Gate::open);
    for (pending, due) in others.into_iter().zip([1, 2, 3, 1, 2]) {
        assert_eq!(pending.wait().await.unwrap().start.seq_num, due);
    }
}

#[tokio::test(start_paused = true)]
async fn a_session_submits_at_most_32_kib_as_one_group() {
    let node = Running::in_memory(env(), |_| {}).await;
    let name = stream("s");
    node.create(&name).await.unwrap();
    let session = node
        .frontend
        .append_session(internal(), &node.basin, &name)
        .await
        .unwrap();
    let input = |_| SessionInput {
        batch: batch_of(&[&[0; 1024]]),
        number: None,
    };
    let group = session
        .submit_group(&mut (0..64).map(input).collect())
        .await
        .unwrap();
    assert!((2..32).contains(&group.len()), "{}", group.len());
}
