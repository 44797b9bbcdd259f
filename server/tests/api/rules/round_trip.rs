//! What any transport appends, every transport reads.

use bytes::Bytes;
use millrace_api::batch::AppendBatch;
use millrace_api::proto::{AppendInput, AppendRecord, Header, ReadBatch};
use proptest::prelude::*;
use prost::Message;

use super::append::with_headers;
use super::batch;
use crate::transport::{ALL, through};

fn bytes(len: std::ops::Range<usize>) -> impl Strategy<Value = Bytes> {
    prop::collection::vec(any::<u8>(), len).prop_map(Bytes::from)
}

fn inputs() -> impl Strategy<Value = Vec<AppendInput>> {
    let header = (bytes(1..20), bytes(0..20)).prop_map(|(name, value)| Header { name, value });
    let timestamp = prop::option::of(0..2_000_000_000_000u64);
    let record = (timestamp, prop::collection::vec(header, 0..3), bytes(0..3000));
    let record = record.prop_map(|(timestamp, headers, body)| AppendRecord {
        timestamp,
        headers,
        body,
    });
    prop::collection::vec(prop::collection::vec(record, 1..20).prop_map(batch), 1..6)
}

async fn round_trip(inputs: &[AppendInput]) {
    through(ALL, async |writer| {
        for input in inputs {
            writer.append(input.clone()).await.unwrap();
        }
        let records = writer.read("seq_num=0").await.unwrap().records;
        assert_eq!(writer.tail().await.seq_num, records.len() as u64);
        let appended = inputs.iter().flat_map(|input| &input.records);
        let expected = appended
            .zip(0..)
            .map(|(it, seq_num)| (seq_num, &it.headers, &it.body));
        assert!(
            records
                .iter()
                .map(|it| (it.seq_num, &it.headers, &it.body))
                .eq(expected)
        );
        for reader in ALL {
            let read = writer.over(*reader).read("seq_num=0").await.unwrap();
            assert!(read.records == records, "read through {reader:?}");
        }

        // The bytes are those that a batch encodes for itself.
        let (mut encoded, mut stored) = (Vec::new(), records.iter());
        for input in inputs {
            let batch = AppendBatch::from_proto(input.clone()).unwrap();
            for (index, it) in (0..batch.len()).zip(&mut stored) {
                batch.encode_record(index, it.seq_num, it.timestamp, &mut encoded);
            }
        }
        assert!(ReadBatch { records, tail: None }.encode_to_vec() == encoded);
    })
    .await;
}

#[tokio::test]
async fn repeated_headers_empty_parts_and_any_bytes_round_trip() {
    let repeated = with_headers(&[("b", "1"), ("a", ""), ("b", "2")], "");
    let mut binary = with_headers(&[], &b"\0\xff\"\n"[..]);
    binary.headers.push(Header {
        name: b"\xff\0"[..].into(),
        value: b"\0\xff"[..].into(),
    });
    round_trip(&[batch([repeated, AppendRecord::default(), binary])]).await;
}

proptest! {
    // Each case has every pair of transports.
    #![proptest_config(ProptestConfig { cases: 3, ..ProptestConfig::default() })]

    #[test]
    fn random_records_round_trip(inputs in inputs()) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        runtime.unwrap().block_on(round_trip(&inputs));
    }
}
