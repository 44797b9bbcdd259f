//! Encrypted streams through nodes that do not own them.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::{HeaderMap, HeaderValue};
use millrace_api::config::{BasinConfig, Cipher};
use millrace_api::error::ErrorCode;
use millrace_api::name::StreamName;
use millrace_api::proto;
use millrace_server_base::error::ServiceError;
use millrace_server_service::operations::Writer;
use millrace_server_service::operations::types::CreateBasin;

use crate::cell::{Cell, batch, decode, from_start, internal, stream};

fn key(byte: u8) -> RequestKey {
    let mut headers = HeaderMap::new();
    let text = STANDARD.encode([byte; 32]);
    headers.insert("s2-encryption-key", HeaderValue::from_str(&text).unwrap());
    RequestKey::of(&headers).unwrap()
}

async fn read(
    cell: &Cell,
    node: usize,
    name: &StreamName,
    key: &RequestKey,
) -> Result<Vec<String>, ServiceError> {
    let read = cell
        .node(node)
        .read_for(None, key, &cell.basin, name, from_start())
        .await?;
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
    let key = key(1);
    let resumed = cell
        .node(node)
        .resume_writer(internal(), &cell.basin, name, writer, &key);
    let session = resumed.await.unwrap();
    let mut starts = Vec::new();
    for number in numbers {
        let batch = batch(&format!("input {number}"));
        let ack = session.submit_numbered(&writer, batch, number, 0).await.unwrap();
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
        let (mut expected, right) = (Vec::new(), key(1));
        for node in 0..3 {
            let appended =
                cell.node(node)
                    .append_for(None, &right, &cell.basin, &name, batch(&format!("by {node}")));
            assert_eq!(appended.await.unwrap().start.seq_num, node as u64);
            expected.push(format!("by {node}"));
        }

        // Encrypted anew it is other bytes, under a number that the owner knows.
        let opened = cell
            .node(0)
            .open_writer(internal(), &cell.basin, &name, &right)
            .await;
        let writer = opened.unwrap().1;
        assert_eq!(send(&cell, 0, &name, writer, 1..=3).await, [3, 4, 5]);
        assert_eq!(send(&cell, 1, &name, writer, 2..=4).await, [4, 5, 6]);
        assert_eq!(send(&cell, 2, &name, writer, 1..=5).await, [3, 4, 5, 6, 7]);
        expected.extend((1..=5).map(|number| format!("input {number}")));

        let session = cell
            .node(2)
            .append_session(internal(), &cell.basin, &name, &right)
            .await;
        let ack = session.unwrap().submit(batch("own numbers")).await.unwrap();
        assert_eq!(ack.wait().await.unwrap().start.seq_num, 8);
        expected.push("own numbers".into());
        for node in 0..3 {
            assert_eq!(read(&cell, node, &name, &right).await.unwrap(), expected);
            let refused = read(&cell, node, &name, &key(2)).await.unwrap_err();
            let code = ErrorCode::DecryptionFailed;
            assert!(
                matches!(&refused, ServiceError::Code { code: is, .. } if *is == code),
                "{refused}"
            );
        }
    }
    cell.stop_all().await;
}
