//! A start that waits for its store says so, and why.

use std::time::Duration;

use millrace_server_node::config::Settings;
use millrace_wal::fault::{Fault, Faults, Op, Rule};

use crate::cell::{Running, eventually, stream, with_faults};

/// One thread, so that all tasks log to this test's subscriber.
#[tokio::test(start_paused = true)]
async fn a_start_whose_store_takes_no_seal_logs_the_error() {
    let dir = tempfile::tempdir().unwrap();
    let faults = Faults::new(1);
    let env = with_faults(&faults);
    let hasty = |settings: &mut Settings| settings.append_timeout = Some(Duration::from_millis(200));
    let node = Running::start_in(dir.path(), env.clone(), hasty).await;
    node.create(&stream("s")).await.unwrap();
    node.tail(&stream("s")).await;
    // A chunk that is never written leaves the epoch open, so that the next start has to seal it.
    let chunks = Rule::new(Fault::FailBefore).op(Op::Create);
    faults.add(chunks.key(|key| key.starts_with("wal/")));
    node.append(&stream("s"), &[b"x"]).await.unwrap_err();
    node.stop().await;

    let log = tempfile::NamedTempFile::new().unwrap();
    let subscriber = tracing_subscriber::fmt()
        .with_max_level(tracing::Level::WARN)
        .with_writer(log.reopen().unwrap());
    let _logging = tracing::subscriber::set_default(subscriber.finish());
    let logged = async {
        let expected = [
            "waiting for the store to seal",
            "not serving yet: still taking over channels",
        ];
        eventually("both lines are logged", async || {
            let text = std::fs::read_to_string(log.path()).unwrap();
            expected
                .iter()
                .all(|line| text.contains(line))
                .then_some(())
                .ok_or(text)
        })
        .await;
        faults.heal();
    };
    let (node, ()) = tokio::join!(Running::start_in(dir.path(), env, |_| {}), logged);
    node.stop().await;
}
