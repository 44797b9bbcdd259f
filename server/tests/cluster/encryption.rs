//! Encrypted streams through nodes that do not own them.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use millrace_api::config::{BasinConfig, Cipher};
use millrace_api::error::ErrorCode;
use millrace_api::name::StreamName;
use millrace_api::proto;
use millrace_server_base::error::ServiceError;
use millrace_server_service::access::{Access, Entrance};
use millrace_server_service::auth::Auth;
use millrace_server_service::operations::types::CreateBasin;
use millrace_server_service::operations::{Rendering, Writer};

use crate::cell::{Cell, Submit, batch, decode, from_start, internal, stream};

/// A request to the node with a key of this byte.
async fn with_key(cell: &Cell, node: usize, byte: u8) -> Access {
    let request = http::Request::builder().header("s2-encryption-key", STANDARD.encode([byte; 32]));
    let (head, ()) = request.body(()).unwrap().into_parts();
    let entrance = Entrance::new(cell.node(node).clone(), Auth::Open);
    let mut access = entrance.authenticate(&head, None).await.unwrap();
    access.read_key(&head.headers).unwrap();
    access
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
