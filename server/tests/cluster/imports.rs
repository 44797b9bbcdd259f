//! An import through every node of a cluster, while its stream moves and loses its owner.

use std::time::Duration;

use millrace_server_node::config::Settings;
use millrace_server_service::access::Entrance;
use millrace_server_service::auth::Auth;
use millrace_server_service::operations::types::ReadEvent;
use millrace_testkit::http_client;
use reqwest::Method;
use serde_json::{Value, json};

use crate::cell::{Cell, Submit, batch_with, eventually, from_start, internal, stream};

const START: u64 = 1 << 40;

/// Sends a request of the importer until its answer is final.
async fn ask(
    cell: &Cell,
    node: usize,
    id: Option<&str>,
    (method, path): (Method, &str),
    body: Value,
) -> (u16, Value) {
    let url = format!("http://{}/v1/streams/s/{path}", cell.http(node));
    eventually("the answer is final", async || {
        let mut request = http_client::new().request(method.clone(), &url);
        if let Some(id) = id {
            request = request.header("millrace-import", id);
        }
        let request = request.header("s2-basin", cell.basin.as_str()).json(&body);
        let response = request.send().await.expect("an answer");
        if response.status().is_server_error() {
            return None;
        }
        Some((
            response.status().as_u16(),
            response.json::<Value>().await.expect("JSON"),
        ))
    })
    .await
}

async fn append(cell: &Cell, node: usize, id: &str, number: u64) -> u16 {
    let record = json!({"timestamp": 5, "body": number.to_string()});
    let batch = json!({"records": [record], "match_seq_num": START + number});
    ask(cell, node, Some(id), (Method::POST, "records"), batch)
        .await
        .0
}

async fn end(cell: &Cell, node: usize, id: &str, records: u64) -> (u16, Value) {
    let body = json!({"tail": {"seq_num": START + records, "timestamp": 5}, "fencing_token": ""});
    ask(cell, node, Some(id), (Method::POST, "import/end"), body).await
}

async fn assert_shut_out(cell: &Cell, nodes: impl IntoIterator<Item = usize>) {
    let name = stream("s");
    for node in nodes {
        let appended = cell.append(node, &name, "early").await;
        assert!(appended.unwrap_err().is_importing());
        let tail = cell.node(node).check_tail(internal(), &cell.basin, &name).await;
        assert!(tail.unwrap_err().is_importing());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_import_stays_closed_across_a_move_and_a_takeover_and_ends_at_its_tail() {
    let mut cell = Cell::start_with(|settings| Settings {
        // The metadata keep the first tail until the import asks for a flush.
        flush_interval: Some(Duration::from_secs(600)),
        ..settings
    })
    .await;
    cell.finalize().await;
    let name = stream("s");
    let begin = json!({"origin": "source", "start": {"seq_num": START, "timestamp": 5}});
    let (_, begun) = ask(&cell, 0, None, (Method::PUT, "import"), begin).await;
    let id = begun["import"]["id"].as_str().expect("an ID");
    assert_shut_out(&cell, 0..3).await;
    for node in 0..3 {
        assert_eq!(append(&cell, node, id, node as u64).await, 200);
    }

    let channels = cell.meta(0).state().channels().expect("channels");
    for channel in &channels[..2] {
        cell.move_stream(&name, channel.channel).await;
    }
    assert_shut_out(&cell, 0..3).await;
    assert_eq!(append(&cell, 1, id, 3).await, 200);

    let owner = cell.owner(1, &name).expect("it is active");
    cell.stop(owner).await;
    let (one, other) = ((owner + 1) % 3, (owner + 2) % 3);
    assert_eq!(append(&cell, one, id, 4).await, 200);
    assert_shut_out(&cell, [one, other]).await;
    let mismatch = json!({"seq_num_mismatch": START + 5});
    assert_eq!(end(&cell, other, id, 0).await, (412, mismatch));
    assert_eq!(append(&cell, other, id, 5).await, 200);
    assert_eq!(end(&cell, one, id, 6).await.0, 200);

    cell.restart(owner).await;
    for node in 0..3 {
        assert_eq!(append(&cell, node, id, 6).await, 422);
        assert_eq!(cell.bodies(node, &name).await, ["0", "1", "2", "3", "4", "5"]);
    }
    let ack = cell.append(other, &name, "open").await.expect("it is open");
    assert_eq!(ack.start.seq_num, START + 6);
    cell.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_importers_sessions_follow_the_stream_to_other_channels() {
    let cell = Cell::start().await;
    cell.finalize().await;
    let name = stream("s");
    let begin = json!({"origin": "source", "start": {"seq_num": 0, "timestamp": 0}});
    let (_, begun) = ask(&cell, 0, None, (Method::PUT, "import"), begin).await;
    let id = begun["import"]["id"].as_str().unwrap().parse().unwrap();
    let (request, ()) = http::Request::new(()).into_parts();
    let entrance = Entrance::new(cell.node(0).clone(), Auth::Open);
    let importer = entrance
        .authenticate(&request, None)
        .await
        .unwrap()
        .importing(Some(id));
    let writer = importer.append_session(&cell.basin, &name).await.unwrap();
    let mut reader = importer
        .read_session(&cell.basin, &name, from_start())
        .await
        .unwrap();

    for (seq_num, channel) in (0..).zip(cell.meta(0).state().channels().unwrap()) {
        let batch = batch_with(|input| {
            input.match_seq_num = Some(seq_num);
            input.records[0].timestamp = Some(5);
        });
        let ack = writer.submit(batch).await.unwrap().wait().await.unwrap();
        assert_eq!(ack.start.seq_num, seq_num);
        let read = loop {
            if let ReadEvent::Batch(read) = reader.next().await.unwrap().unwrap() {
                break read;
            }
        };
        assert_eq!(read.last_seq_num, seq_num);
        cell.move_stream(&name, channel.channel).await;
    }
    drop((writer, reader, importer, entrance));
    cell.stop_all().await;
}
