use bytes::{Buf, Bytes, BytesMut};
use millrace_testkit::codecs::{Codecs, Rules, Sample, Value};
use proptest::prelude::*;
use prost::Message;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::*;
use crate::access::Operation;
use crate::batch::AppendBatch;
use crate::config::{self, Named, Patch, RetentionPolicy};
use crate::name::{BasinName, StreamName};
use crate::position::StreamPosition;
use crate::test_data::{encode_records, number, sequenced_records, valid_input};
use crate::{json, proto, read};

/// `ReadResponse` and `AppendRequest` as a plain generator has them.
#[derive(Clone, PartialEq, Message)]
struct PlainReadResponse {
    #[prost(message, optional, tag = "1")]
    batch: Option<proto::ReadBatch>,
}

#[derive(Clone, PartialEq, Message)]
struct PlainAppendRequest {
    #[prost(string, tag = "1")]
    basin: String,
    #[prost(string, tag = "2")]
    stream: String,
    #[prost(message, optional, tag = "3")]
    input: Option<proto::AppendInput>,
}

fn tail() -> impl Strategy<Value = Option<StreamPosition>> {
    let position =
        (number(), number()).prop_map(|(seq_num, timestamp)| StreamPosition::new(seq_num, timestamp));
    proptest::option::of(position)
}

/// `encoded` in pieces that are cut anywhere.
fn pieces(encoded: &Bytes, cuts: &[prop::sample::Index]) -> Vec<Bytes> {
    let mut at: Vec<_> = cuts.iter().map(|cut| cut.index(encoded.len() + 1)).collect();
    at.extend([0, encoded.len()]);
    at.sort_unstable();
    at.windows(2)
        .map(|pair| encoded.slice(pair[0]..pair[1]))
        .collect()
}

#[test]
fn a_decoded_batch_is_a_slice_of_the_received_buffer() {
    let records = Bytes::from(vec![7; 100]);
    let encoded = Bytes::from(ReadResponse::new(vec![records], None).encode_to_vec());
    let within = encoded.as_ptr_range();
    let batch = ReadResponse::decode(encoded.clone()).unwrap().into_batch_bytes();
    assert!(within.contains(&batch.as_ptr()));
    assert_eq!(batch.len(), 100);
}

#[test]
fn a_heartbeat_has_an_empty_batch_and_not_none() {
    let encoded = ReadResponse::default().encode_to_vec();
    let plain = PlainReadResponse::decode(&encoded[..]).unwrap();
    assert_eq!(plain.batch, Some(proto::ReadBatch::default()));
    assert_eq!(ReadResponse::decode(&[][..]).unwrap(), ReadResponse::default());
}

#[test]
fn a_batch_that_comes_in_two_fields_is_merged() {
    let one = |seq_num| {
        let record = proto::SequencedRecord {
            seq_num,
            ..Default::default()
        };
        ReadResponse::new(vec![encode_records(&[record]).into()], None).encode_to_vec()
    };
    let both = [one(1), one(2)].concat();
    let batch = ReadResponse::decode(&both[..]).unwrap().decode_batch().unwrap();
    let plain = PlainReadResponse::decode(&both[..]).unwrap().batch.unwrap();
    assert_eq!(batch, plain);
    assert_eq!(batch.records.len(), 2);
}

#[test]
fn descriptors_are_those_of_the_proto_files() {
    let files = file_names(FILE_DESCRIPTOR_SET);
    for name in [
        "s2/v1/s2.proto",
        "millrace/v1/stream.proto",
        "millrace/v1/account.proto",
    ] {
        assert!(files.iter().any(|file| file == name), "{name} in {files:?}");
    }
    let text = String::from_utf8_lossy(FILE_DESCRIPTOR_SET);
    assert!(text.contains(".s2.v1.AppendInput") && text.contains(".s2.v1.ReadBatch"));
}

/// Names of the files in an encoded `FileDescriptorSet`.
fn file_names(set: &[u8]) -> Vec<String> {
    #[derive(Clone, PartialEq, Message)]
    struct Set {
        #[prost(message, repeated, tag = "1")]
        file: Vec<File>,
    }
    #[derive(Clone, PartialEq, Message)]
    struct File {
        #[prost(string, tag = "1")]
        name: String,
    }
    let set = Set::decode(set).unwrap();
    set.file.into_iter().map(|file| file.name).collect()
}

#[test]
fn values_that_no_enum_has_are_refused() {
    for number in [0, -1, 99] {
        let class = StreamConfig {
            storage_class: Some(number),
            ..Default::default()
        };
        assert!(config::StreamConfig::try_from(class).is_err(), "{number}");
        let mode = StreamConfig {
            timestamping_mode: Some(number),
            ..Default::default()
        };
        assert!(config::StreamConfig::try_from(mode).is_err(), "{number}");
        let cleared = StreamReconfiguration {
            set: None,
            clear: vec![number],
        };
        assert!(
            config::StreamReconfiguration::try_from(cleared).is_err(),
            "{number}"
        );
        let basin = BasinConfig {
            stream_cipher: Some(number),
            ..Default::default()
        };
        assert!(config::BasinConfig::try_from(basin).is_err(), "{number}");
    }
}

#[test]
fn a_field_both_set_and_cleared_is_refused() {
    let all = config::StreamConfig {
        storage_class: Some(config::StorageClass::Standard),
        retention: Some(RetentionPolicy::Infinite),
        timestamping_mode: Some(config::TimestampingMode::Arrival),
        timestamping_uncapped: Some(true),
        delete_on_empty_min_age_secs: Some(0),
    };
    for number in 1..=5 {
        let change = StreamReconfiguration {
            set: Some(all.into()),
            clear: vec![number],
        };
        let refused = config::StreamReconfiguration::try_from(change).unwrap_err();
        assert!(refused.to_string().contains("both set and cleared"), "{refused}");
    }
    let twice = StreamReconfiguration {
        set: None,
        clear: vec![1, 1],
    };
    let change = config::StreamReconfiguration::try_from(twice).unwrap();
    assert_eq!(change.storage_class, Patch::Clear);
}

#[test]
fn any_name_of_a_storage_class_is_taken_and_given_back() {
    let asked = |name: &str| StreamConfig {
        storage_class: Some(StorageClass::Standard.into()),
        storage_class_name: Some(name.into()),
        ..Default::default()
    };
    let decode = |name| Named::<config::StreamConfig>::try_from(asked(name));
    let express = decode("express").unwrap();
    assert_eq!(express.config.storage_class, Some(config::StorageClass::Express));
    assert_eq!(express.class_name, None);
    let cold = decode("cold").unwrap();
    assert_eq!(cold.config, config::StreamConfig::default());
    assert!(decode("").is_err() && decode(&"x".repeat(65)).is_err());

    let served = StreamConfig::from(Named {
        config: config::ResolvedStreamConfig::default(),
        class_name: cold.class_name.clone(),
    });
    assert_eq!(served.storage_class(), StorageClass::Express);
    assert_eq!(served.class_name().as_deref(), Some("cold"));
    assert_eq!(StreamConfig::default().class_name(), None);

    let change = |clear| StreamReconfiguration {
        set: Some(asked("cold")),
        clear,
    };
    let basin = BasinReconfiguration {
        default_stream_config: Some(change(vec![])),
        ..Default::default()
    };
    let changed = Named::<config::BasinReconfiguration>::try_from(basin).unwrap();
    let cleared = config::StreamReconfiguration {
        storage_class: Patch::Clear,
        ..Default::default()
    };
    assert_eq!(changed.config.default_stream_config, Patch::Set(cleared));
    assert_eq!(changed.class_name, cold.class_name);
    let refused = Named::<config::StreamReconfiguration>::try_from(change(vec![1])).unwrap_err();
    assert!(refused.to_string().contains("both set and cleared"), "{refused}");

    let basin = BasinConfig::from(Named {
        config: config::BasinConfig::default(),
        class_name: cold.class_name.clone(),
    });
    let read = Named::<config::BasinConfig>::try_from(basin).unwrap();
    assert_eq!(read.class_name, cold.class_name);
}

#[test]
fn a_detail_is_found_among_others_and_its_absence_is_none() {
    let detail = ErrorDetail {
        code: "stream_not_found".into(),
        reason: Some(error_detail::Reason::SeqNumMismatch(0)),
        ..Default::default()
    };
    let bytes = encode_status_details(5, "no such stream", &detail);
    assert_eq!(decode_status_details(&bytes), Some(detail));
    assert_eq!(decode_status_details(b""), None);
    assert_eq!(decode_status_details(b"\xff\xff"), None);
}

const RULES: Rules = Rules {
    package: "millrace.v1",
    valid_forms,
    never_empty: &[
        "AccessTokenInfo.scope",
        "AccessTokenScope.op_groups",
        "AccessTokenScope.op_groups.*",
        "BasinConfig.default_stream_config",
        "BasinReconfiguration.clear_stream_cipher",
        "StreamConfig.retention_infinite",
        "StreamReconfiguration.set",
    ],
    renamed: &[
        ("BasinReconfiguration.clear_stream_cipher", "clear"),
        ("ReadRequest.basin", ""),
        ("ReadRequest.stream", ""),
        ("ReadRequest.wait_ms", "wait"),
    ],
};

fn valid_forms(sample: Sample) -> Vec<Sample> {
    let text = |text: &str| Value::String(text.into());
    match sample.name().as_str() {
        "StreamConfig" => vec![sample.without(&["storage_class_name"])],
        "BasinConfig" => {
            let mut named = sample.get("default_stream_config");
            let default = named.as_message_mut().unwrap();
            default.clear_field_by_name("storage_class");
            default.set_field_by_name("storage_class_name", text("cold"));
            vec![sample.with("default_stream_config", named), sample]
        }
        "StreamReconfiguration" => {
            let empty = sample.only(&[]).get("set");
            let mut cleared = sample.get("clear").as_list().unwrap().to_vec();
            let one = Value::List(cleared[..1].to_vec());
            cleared.sort_by_key(Value::as_enum_number);
            cleared.dedup();
            let clear = |fields| sample.with("set", empty.clone()).with("clear", fields);
            vec![
                sample.without(&["clear"]),
                clear(one),
                clear(Value::List(cleared)),
            ]
        }
        "AccessTokenInfo" => vec![sample.with("expires_at", text("2030-01-02T03:04:05.000000006Z"))],
        "AccessTokenScope" => {
            let operations = Operation::ALL.iter().map(|operation| text(operation.as_str()));
            vec![sample.with("ops", Value::List(operations.collect()))]
        }
        _ => vec![sample],
    }
}

/// The value after it was written as JSON and read again.
fn through_json<T: Serialize + DeserializeOwned>(value: T) -> T {
    json::parse(&json::to_vec(&value)).unwrap()
}

#[test]
fn every_field_survives_its_message_and_its_json() {
    let mut codecs = Codecs::new(env!("CARGO_MANIFEST_DIR"), RULES);
    codecs.check_message(
        "BasinConfig",
        |message: BasinConfig| Named::<config::BasinConfig>::try_from(message),
        |named| Named::<config::BasinConfig>::from(through_json(json::BasinConfig::from(named))).into(),
    );
    codecs.check_message(
        "StreamReconfiguration",
        |message: StreamReconfiguration| Named::<config::StreamReconfiguration>::try_from(message),
        |named| {
            let json = through_json(json::StreamReconfiguration::from(named));
            Named::<config::StreamReconfiguration>::from(json).config.into()
        },
    );
    codecs.check_message(
        "BasinReconfiguration",
        |message: BasinReconfiguration| config::BasinReconfiguration::try_from(message),
        Into::into,
    );
    codecs.check_message(
        "AccessTokenInfo",
        |message: AccessTokenInfo| {
            let issuers = message
                .issuers
                .iter()
                .map(|id| id.parse())
                .collect::<Result<_, _>>()?;
            let request = through_json(json::IssueAccessTokenRequest::try_from(message)?);
            Ok::<_, InvalidMessage>(json::AccessTokenInfo {
                id: request.id,
                expires_at: request.expires_at,
                auto_prefix_streams: request.auto_prefix_streams.unwrap(),
                scope: request.scope,
                issuers,
            })
        },
        |info| through_json(info).into(),
    );
    codecs.check_message(
        "ReadRequest",
        |message: ReadRequest| {
            let names = (BasinName::new(&message.basin)?, StreamName::new(&message.stream)?);
            read::ReadRequest::try_from(&message).map(|request| (names, request))
        },
        |((basin, stream), request)| ReadRequest::new(&basin, &stream, &request),
    );
    codecs.check_message(
        "ErrorDetail",
        |detail: ErrorDetail| decode_status_details(&encode_status_details(5, "text", &detail)).ok_or("lost"),
        |detail| detail,
    );
    codecs.finish(&[]);
}

#[test]
fn clearing_the_default_stream_config_is_sent_as_clearing_each_field() {
    let change = config::BasinReconfiguration {
        default_stream_config: Patch::Clear,
        ..Default::default()
    };
    let decoded = config::BasinReconfiguration::try_from(BasinReconfiguration::from(change)).unwrap();
    for sample in Codecs::new(env!("CARGO_MANIFEST_DIR"), RULES).samples("BasinConfig") {
        let current = config::BasinConfig::try_from(sample.transcode_to::<BasinConfig>().unwrap()).unwrap();
        assert_eq!(decoded.apply(&current), change.apply(&current));
    }
}

proptest! {
    #[test]
    fn read_responses_are_those_of_a_plain_encoder(
        records in sequenced_records(),
        tail in tail(),
        cuts in prop::collection::vec(any::<prop::sample::Index>(), 0..5),
    ) {
        let parts = pieces(&encode_records(&records).into(), &cuts);
        let response = ReadResponse::new(parts, tail);
        let plain = PlainReadResponse {
            batch: Some(proto::ReadBatch { records, tail: tail.map(Into::into) }),
        };
        let encoded = Bytes::from(response.encode_to_vec());
        prop_assert_eq!(response.encoded_len(), encoded.remaining());
        prop_assert_eq!(&encoded, &plain.encode_to_vec());
        let pieces = response.clone().into_parts(BytesMut::from("prefix"));
        prop_assert_eq!(pieces.concat(), [b"prefix", &encoded[..]].concat());
        let decoded = ReadResponse::decode(encoded).unwrap();
        prop_assert_eq!(&decoded, &response);
        prop_assert_eq!(Some(decoded.decode_batch().unwrap()), plain.batch);
    }

    #[test]
    fn append_inputs_are_on_the_wire_as_declared(input in valid_input()) {
        let plain = PlainAppendRequest {
            basin: "b".into(),
            stream: "s".into(),
            input: Some(input.clone()),
        };
        let request = AppendRequest {
            basin: "b".into(),
            stream: "s".into(),
            input: input.encode_to_vec().into(),
        };
        prop_assert_eq!(request.encode_to_vec(), plain.encode_to_vec());
        let decoded = AppendRequest::decode(Bytes::from(plain.encode_to_vec())).unwrap();
        let batch = AppendBatch::decode(decoded.input).unwrap();
        prop_assert_eq!(batch.len(), input.records.len());
    }

    #[test]
    fn damaged_read_responses_are_read_or_refused(
        records in sequenced_records(),
        at: prop::sample::Index,
        byte: u8,
    ) {
        let mut encoded = ReadResponse::new(vec![encode_records(&records).into()], None).encode_to_vec();
        let at = at.index(encoded.len());
        encoded[at] = byte;
        if let Ok(response) = ReadResponse::decode(Bytes::from(encoded)) {
            let _ = response.decode_batch();
        }
    }
}
