//! Prompt events: their memory, and deletions that overtake them.

use std::sync::Arc;
use std::time::Duration;

use bytesize::ByteSize;
use millrace_api::id::StreamId;
use millrace_api::json::WatchSpec;
use millrace_metadata::record::watch::{Event, Watch};
use millrace_server_service::watches::Watches;
use millrace_wal::MemoryStore;
use millrace_wal::fault::{Fault, Faults, Op, Rule};
use tokio::time::sleep;

use crate::cell::{Running, env, internal, stream, with_store};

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

#[tokio::test(start_paused = true)]
async fn a_node_with_less_memory_has_fewer_slots_for_events() {
    for (mib, drops) in [(256, true), (1024, false)] {
        let node = Running::in_memory(env(), |it| it.memory = Some(ByteSize::mib(mib))).await;
        let queues = &node.channels.prompt_events().queues;
        for id in 1..5000 {
            let event = Event {
                name: stream("s"),
                tag: 1,
                tail: 1,
                closed_at: None,
                offset_tag: 1,
                deleted: false,
            };
            queues.lock().push((StreamId(0), [0, 1, 2]), StreamId(id), event);
        }
        let dropped = queues.lock().dropped;
        assert_eq!(dropped > 0, drops, "{mib} MiB");
        node.stop().await;
    }
}
