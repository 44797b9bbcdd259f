//! The list of a watch while the owner of a stream is silent.

use millrace_api::durable::{ContentType, Tags};
use millrace_api::id::StreamId;
use millrace_api::json::WatchSpec;
use millrace_metadata::command::{CreateDurableStream, CreateMode, CreateStream};
use millrace_metadata::record::DurableSettings;
use millrace_metadata::record::watch::Watch;
use millrace_server_service::watches::Watches;

use crate::cell::{Cell, eventually, internal, stream};

#[tokio::test(start_paused = true)]
async fn a_list_uses_flushed_tails_but_fails_if_only_the_silent_owner_knows_whether_a_stream_exists() {
    let cell = Cell::start().await;
    cell.finalize().await;
    let (names, watch) = (cell.stream_per_owner().await, stream("the-watch"));
    let created = Watches::of(cell.node(0)).ensure(
        internal(),
        &cell.basin,
        watch.clone(),
        Default::default(),
        Watch::requested(Some(WatchSpec::new("")), None).unwrap().unwrap(),
    );
    created.await.unwrap();
    let near = eventually("the watch is active", async || cell.owner(0, &watch)).await;
    let far = (near + 1) % 3;
    let listed = async || {
        let page =
            Watches::of(cell.node(near)).list(internal(), &cell.basin, &watch, Default::default(), None);
        page.await
            .map(|page| Vec::from_iter(page.streams.into_iter().map(|it| it.stream)))
    };
    let before = listed().await.unwrap();
    assert!(before.contains(&names[far]));

    cell.cut_forward_port(far);
    assert_eq!(listed().await.unwrap(), before);
    let (id, now_ms) = (StreamId(77), cell.record(0, &watch).created_at_ms);
    let creation = CreateDurableStream {
        create: CreateStream {
            basin: cell.basin.clone(),
            name: stream("new"),
            id,
            config: Default::default(),
            class_name: None,
            mode: CreateMode::CreateOnly { request_key: None },
            now_ms,
        },
        settings: DurableSettings {
            content_type: ContentType::default(),
            expiry: None,
            tags: Tags::of(id),
            fork: None,
            has_first_append: true,
        },
        channel: cell.channel_of(&names[far]),
        cipher: None,
        start: 0,
        most: None,
        replaces: None,
    };
    cell.meta(near).propose(creation).await.unwrap();
    let error = listed().await.unwrap_err().to_string();
    assert!(
        error.contains("the owner of a new stream did not answer"),
        "{error}"
    );
    cell.stop_all().await;
}
