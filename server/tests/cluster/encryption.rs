//! Encrypted streams through nodes that do not own them.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use millrace_api::config::{BasinConfig, BasinReconfiguration, Cipher, Patch};
use millrace_api::error::ErrorCode;
use millrace_api::name::StreamName;
use millrace_api::proto;
use millrace_server_base::error::ServiceError;
use millrace_server_service::access::{Access, Entrance};
use millrace_server_service::auth::Auth;
use millrace_server_service::operations::types::CreateBasin;
use millrace_server_service::operations::{Rendering, Writer};

use crate::cell::{Cell, Running, Submit, batch, decode, eventually, from_start, internal, stream};

/// A request to the node with a key of this byte.
async fn with_key(cell: &Cell, node: usize, byte: u8) -> Access {
    key_on(cell.running(node), byte).await
}

async fn key_on(node: &Running, byte: u8) -> Access {
    let request = http::Request::builder().header("s2-encryption-key", STANDARD.encode([byte; 32]));
    let (head, ()) = request.body(()).unwrap().into_parts();
    let entrance = Entrance::new(node.frontend.clone(), Auth::Open);
    let mut access = entrance.authenticate(&head, None).await.unwrap();
    access.read_key(&head.headers).unwrap();
    access
}

/// Gives the test's basin a cipher, and creates the stream with a record under key 1.
pub async fn begin_with_key(node: &Running, name: &StreamName) {
    let change = BasinReconfiguration {
        stream_cipher: Patch::Set(Cipher::Aegis256),
        ..Default::default()
    };
    node.frontend
        .reconfigure_basin(internal(), &node.basin, change.into())
        .await
        .unwrap();
    node.create(name).await.unwrap();
    key_on(node, 1)
        .await
        .append(&node.basin, name, batch("first"))
        .await
        .unwrap();
}

/// The wrong key comes first, because a stream that had lost its check value would take that one.
pub async fn assert_keeps_key(node: &Running, name: &StreamName) {
    let append = async |key| {
        key_on(node, key)
            .await
            .append(&node.basin, name, batch("x"))
            .await
    };
    let refused = append(2).await.unwrap_err();
    assert!(
        refused.to_string().contains("not the key of this stream"),
        "{refused}"
    );
    append(1).await.unwrap();
}

async fn read(cell: &Cell, node: usize, name: &StreamName, key: u8) -> Result<Vec<String>, ServiceError> {
    let access = with_key(cell, node, key).await;
    let mut memory = access.read_memory(Rendering::Protobuf);
    let read = access.read(&cell.basin, name, from_start(), &mut memory).await?;
    let records = decode(read.parts);
    let text = |record: proto::SequencedRecord| String::from_utf8(record.body.to_vec()).unwrap();
    Ok(records.into_iter().map(text).collect())
}

/// Where inputs `numbers` of the writer stand, in a new session through the node.
async fn send(
    cell: &Cell,
    node: usize,
    name: &StreamName,
    writer: Writer,
    numbers: std::ops::RangeInclusive<u64>,
) -> Vec<u64> {
    let access = with_key(cell, node, 1).await;
    let (session, _) = access.open_writer(&cell.basin, name, Some(writer)).await.unwrap();
    let mut starts = Vec::new();
    for number in numbers {
        let batch = batch(&format!("input {number}"));
        let ack = session.submit_numbered(&writer, batch, number).await.unwrap();
        starts.push(ack.wait().await.unwrap().start.seq_num);
    }
    starts
}

#[tokio::test(start_paused = true)]
async fn every_node_encrypts_for_every_owner_and_what_is_sent_again_is_applied_once() {
    let cell = Cell::start().await;
    for (cipher, name) in [
        (Cipher::Aegis256, stream("aegis")),
        (Cipher::Aes256Gcm, stream("aes")),
    ] {
        let config = BasinConfig {
            stream_cipher: Some(cipher),
            ..BasinConfig::default()
        };
        let request = CreateBasin {
            config: config.into(),
            ..CreateBasin::default()
        };
        let ensured = cell.node(0).ensure_basin(internal(), cell.basin.clone(), request);
        ensured.await.unwrap();
        cell.create(1, &name).await;
        let mut expected = Vec::new();
        for node in 0..3 {
            let access = with_key(&cell, node, 1).await;
            let appended = access.append(&cell.basin, &name, batch(&format!("by {node}")));
            assert_eq!(appended.await.unwrap().start.seq_num, node as u64);
            expected.push(format!("by {node}"));
        }

        // Encrypted anew it is other bytes, under a number that the owner knows.
        let access = with_key(&cell, 0, 1).await;
        let opened = access.open_writer(&cell.basin, &name, None).await;
        let writer = opened.unwrap().1;
        assert_eq!(send(&cell, 0, &name, writer, 1..=3).await, [3, 4, 5]);
        assert_eq!(send(&cell, 1, &name, writer, 2..=4).await, [4, 5, 6]);
        assert_eq!(send(&cell, 2, &name, writer, 1..=5).await, [3, 4, 5, 6, 7]);
        expected.extend((1..=5).map(|number| format!("input {number}")));

        let access = with_key(&cell, 2, 1).await;
        let session = access.append_session(&cell.basin, &name).await;
        let ack = session.unwrap().submit(batch("own numbers")).await.unwrap();
        assert_eq!(ack.wait().await.unwrap().start.seq_num, 8);
        expected.push("own numbers".into());
        for node in 0..3 {
            assert_eq!(read(&cell, node, &name, 1).await.unwrap(), expected);
            let refused = read(&cell, node, &name, 2).await.unwrap_err();
            let code = ErrorCode::DecryptionFailed;
            assert!(
                matches!(&refused, ServiceError::Code { code: is, .. } if *is == code),
                "{refused}"
            );
        }
    }
    cell.stop_all().await;
}

#[tokio::test(start_paused = true)]
async fn a_stream_keeps_its_key_through_a_move() {
    let (cell, name) = (Cell::start().await, stream("secret"));
    let others = cell.stream_per_owner().await;
    begin_with_key(cell.running(0), &name).await;
    let mut channels = others.iter().filter_map(|it| cell.channel_of(it));
    cell.meta(0).linearize().await.unwrap();
    let to = channels.find(|it| Some(*it) != cell.channel_of(&name)).unwrap();
    cell.move_stream(&name, to).await;
    for node in 0..3 {
        assert_keeps_key(cell.running(node), &name).await;
    }
    cell.stop_all().await;
}

#[tokio::test(start_paused = true)]
async fn a_takeover_finds_the_key_in_the_chunks() {
    let (mut cell, name) = (Cell::start().await, stream("secret"));
    begin_with_key(cell.running(0), &name).await;
    assert_eq!(cell.running(0).flushed_records(&name), 0);
    let owner = cell.owner(0, &name).unwrap();
    cell.nodes[owner].take().unwrap().kill().await;
    let other = cell.running((owner + 1) % 3);
    eventually("the stream is served again", async || {
        other
            .frontend
            .check_tail(internal(), &cell.basin, &name)
            .await
            .is_ok()
    })
    .await;
    assert_keeps_key(other, &name).await;
    cell.stop_all().await;
}
