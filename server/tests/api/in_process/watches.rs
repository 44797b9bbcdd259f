//! Prompt events that are overtaken by a deletion.

use std::sync::Arc;
use std::time::Duration;

use millrace_api::json::WatchSpec;
use millrace_metadata::record::watch::Watch;
use millrace_server_service::watches::Watches;
use millrace_wal::MemoryStore;
use millrace_wal::fault::{Fault, Faults, Op, Rule};
use tokio::time::sleep;

use crate::cell::{Running, internal, stream, with_store};

#[tokio::test(start_paused = true)]
async fn a_deletion_is_repeated_after_an_event_that_was_in_flight_and_an_event_that_waited_is_dropped() {
    // The second append's event is due a second after the first. Every write takes 400 ms.
    for (delete_after_ms, expected) in [(100, (0, 1)), (800, (1, 2))] {
        let faults = Faults::new(7);
        let env = with_store(Arc::new(MemoryStore::new()), &faults);
        let node = Running::in_memory(env, |it| it.flush_interval = Some(Duration::from_secs(3600))).await;
        let (name, watch) = (stream("s"), stream("w"));
        node.create(&name).await.unwrap();
        let created = Watches::of(&node.frontend).ensure(
            internal(),
            &node.basin,
            watch.clone(),
            Default::default(),
            Watch::requested(Some(WatchSpec::new("s")), None)
                .unwrap()
                .unwrap(),
        );
        created.await.unwrap();
        sleep(Duration::from_secs(5)).await;
        let [least, most] = [Duration::from_millis(400); 2];
        faults.add(Rule::new(Fault::Delay { least, most }).op(Op::Create));

        node.append(&name, &[b"1"]).await.unwrap();
        node.append(&name, &[b"2"]).await.unwrap();
        sleep(Duration::from_millis(delete_after_ms)).await;
        node.delete(&name).await;
        sleep(Duration::from_secs(5)).await;
        let events = node.all_bodies(&watch).await;
        let count = |text: &str| events.iter().filter(|it| it.contains(text)).count();
        let late = events
            .iter()
            .filter(|it| it.contains(r#""tail":2"#) && it.contains(r#""deleted":false"#));
        assert_eq!((late.count(), count(r#""deleted":true"#)), expected, "{events:?}");
        node.stop().await;
    }
}
