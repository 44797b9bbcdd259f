//! Streams that their first append creates.

use std::time::Duration;

use millrace_api::config::{BasinReconfiguration, Named, StorageClass, StreamConfig};
use millrace_api::id::StreamId;
use millrace_metadata::command::{CreateActiveStream, CreateMode, CreateStream};
use millrace_server_node::config::Settings;

use crate::cell::{Cell, eventually, internal, stream};

fn applied(cell: &Cell, command: &str) -> u64 {
    let costs = cell.meta(0).apply_costs();
    costs.commands.get(command).map_or(0, |cost| cost.entries)
}

#[tokio::test(start_paused = true)]
async fn a_first_append_takes_one_entry() {
    let cell = Cell::start().await;
    let change = Named {
        config: BasinReconfiguration {
            create_stream_on_append: Some(true),
            ..BasinReconfiguration::default()
        },
        class_name: None,
    };
    cell.node(0)
        .reconfigure_basin(internal(), &cell.basin, change)
        .await
        .unwrap();
    let name = stream("new");
    cell.append(0, &name, "first").await.unwrap();
    cell.meta(0).linearize().await.unwrap();
    let entries = ["CreateActiveStream", "CreateStream", "ActivateStream"].map(|it| applied(&cell, it));
    assert_eq!(entries, [1, 0, 0]);
    assert_eq!(cell.bodies(1, &name).await, ["first"]);
    cell.stop_all().await;
}

#[tokio::test(start_paused = true)]
async fn a_new_stream_whose_append_never_arrives_becomes_dormant() {
    let cell = Cell::start_with(|settings| Settings {
        idle_timeout: Some(Duration::from_millis(100)),
        ..settings
    })
    .await;
    let used = stream("used");
    cell.create(0, &used).await;
    cell.append(0, &used, "first").await.unwrap();
    let meta = cell.meta(0);
    let channels = meta.state().channels().unwrap();
    let channel = channels.iter().find(|it| it.owner.is_some()).unwrap().channel;
    // The owner may find the first by its initial scan, but must be told of the second.
    for id in [StreamId(1), StreamId(2)] {
        let command = CreateActiveStream {
            create: CreateStream {
                basin: cell.basin.clone(),
                name: stream(id.0),
                id,
                config: StreamConfig::default(),
                class_name: None,
                mode: CreateMode::Auto,
                now_ms: 1,
            },
            most: None,
            channel,
            class: StorageClass::Express,
        };
        assert!(meta.propose(command).await.unwrap().stream.open.is_some());
        let is_dormant = || meta.state().stream_by_id(id).unwrap().unwrap().open.is_none();
        eventually("the stream is dormant", async || is_dormant()).await;
    }
    assert_eq!(applied(&cell, "DeactivateStream"), 0, "they go in groups");
    cell.stop_all().await;
}
