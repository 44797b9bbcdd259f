//! Streams that are encrypted with the client's key.

use serde_json::json;

use super::append::with_headers;
use super::deletion::slow_to_delete;
use super::*;
use crate::http::support::{input, texts};
use crate::transport::Call::*;
use crate::transport::*;

const CIPHERS: [&str; 2] = ["aegis-256", "aes-256-gcm"];

/// An encrypted stream in a basin that creates streams automatically: without a key, and with two different ones.
async fn encrypted(api: &Caller, cipher: &str) -> [Caller; 3] {
    let config =
        json!({"stream_cipher": cipher, "create_stream_on_append": true, "create_stream_on_read": true});
    let api = api.new_basin(config).await;
    assert_eq!(api.ok(CreateStream(json!({}))).await["cipher"], cipher);
    [None, Some([1; 32]), Some([2; 32])].map(|key| api.with(|it| it.options.key = key))
}

#[tokio::test]
async fn only_the_first_key_appends_and_reads() {
    through(ALL, async |api| {
        for cipher in CIPHERS {
            let [_, right, wrong] = encrypted(&api, cipher).await;
            let mut first = with_headers(&[("n", "v"), ("n", "")], "first");
            first.timestamp = Some(5);
            right.append(batch([first.clone(), record("")])).await.unwrap();
            let read = right.read("seq_num=0").await.unwrap().records;
            assert_eq!((read[0].position(), &read[0].headers), (at(0, 5), &first.headers));
            assert_eq!(texts(&read), ["first", ""]);
            wrong.read("seq_num=0").await.refused("decryption_failed");

            wrong.append(input(&["other"])).await.refused("bad_header");
            right.write(&["third"]).await;
            for limit in ["count=2", "bytes=30"] {
                assert_eq!(right.bodies(&format!("seq_num=0&{limit}")).await, ["first", ""]);
            }
            assert_eq!(right.bodies("seq_num=0").await, ["first", "", "third"]);

            // Another stream of the basin has its own key.
            wrong.on("other").write(&["x"]).await;
            right
                .on("other")
                .append(input(&["y"]))
                .await
                .refused("bad_header");
        }
    })
    .await;
}

#[tokio::test]
async fn followers_with_different_keys_do_not_disturb_each_other() {
    through(READ_SESSIONS, async |api| {
        for cipher in CIPHERS {
            let [_, right, wrong] = encrypted(&api, cipher).await;
            let mut followers = [right.follow("").await.unwrap(), right.follow("").await.unwrap()];
            let mut other = wrong.follow("").await.unwrap();
            for body in ["a", "b"] {
                right.write(&[body]).await;
                for follower in &mut followers {
                    assert_eq!(follower.bodies(1).await, [body]);
                }
            }
            other.failure().await.refused("decryption_failed");
        }
    })
    .await;
}

#[tokio::test]
async fn a_missing_key_is_refused_before_anything_happens() {
    let node = slow_to_delete();
    let rule = async |api: Caller| {
        for cipher in CIPHERS {
            let [api, keyed, _] = encrypted(&api, cipher).await;
            let configured = api.with(|it| it.options.stream_config = Some(json!({})));
            for api in [
                api.clone(),
                api.on("new"),
                configured.clone(),
                configured.on("new"),
            ] {
                // S2's own tests look for the name of the cipher.
                let messages = api.refuses_records("bad_header").await;
                assert!(messages.iter().all(|it| it.contains(cipher)), "{messages:?}");
            }
            assert_eq!(listed(api.ok(ListStreams(List::default())).await), "s");

            keyed.write(&["x"]).await;
            api.ok(DeleteStream).await;
            api.refused_read("seq_num=0").await.refused("bad_header");
            keyed
                .refused_read("seq_num=0")
                .await
                .refused("stream_deletion_pending");
        }
    };
    Caller::at(node.addr).through(ALL, rule).await;
}

#[tokio::test]
async fn commands_stay_clear_and_need_no_key() {
    through(
        &[Transport::Json, Transport::Protobuf, Transport::S2Sdk],
        async |api| {
            let [api, keyed, other] = encrypted(&api, "aes-256-gcm").await;
            api.append(batch([fence("mine")])).await.unwrap();
            // This does not choose the stream's key.
            other.append(batch([trim(0)])).await.unwrap();
            assert_eq!(api.tail().await.seq_num, 2);

            let mut both = only_if(Some(2), Some("mine"), trim(0));
            both.records.push(record("data"));
            keyed.append(both.clone()).await.unwrap();
            assert_eq!(keyed.append(both).await, Err(Refusal::SeqNumMismatch(4)));
            assert_eq!(keyed.bodies("seq_num=0").await[0], "mine");
            assert_eq!(other.bodies("seq_num=0&count=3").await[0], "mine");
            for api in [api, other] {
                api.append(batch([fence("next")])).await.unwrap();
            }
        },
    )
    .await;
}

#[tokio::test]
async fn limits_count_the_plain_text() {
    through(&[Transport::Protobuf, Transport::Grpc], async |api| {
        let [_, api, _] = encrypted(&api, "aegis-256").await;
        let sized = |len| record(vec![b'x'; len]);
        api.append(batch([sized(BODY_MAX + 1)])).await.refused("invalid");
        // The headers are twice as long as they are metered.
        let headers = with_headers(&vec![("n", "v"); 260_000], "");
        let many = vec![sized((1 << 20) / 1000 - 8); 1000];
        for records in [
            vec![sized(BODY_MAX)],
            many,
            vec![headers],
            [2, 3, 4].map(sized).into(),
        ] {
            api.append(batch(records)).await.unwrap();
        }

        let mut follower = api.follow("seq_num=0&count=1002").await.unwrap();
        assert_eq!(follower.records(1).await[0].body.len(), BODY_MAX);
        assert_eq!(follower.records(1).await.len(), 1000);
        assert_eq!(follower.records(1).await[0].headers.len(), 260_000);
        for (limit, count) in [
            ("bytes=21", 2),
            ("bytes=20", 1),
            ("bytes=9", 0),
            ("count=1", 1),
            ("count=9", 3),
        ] {
            assert_eq!(
                api.bodies(&format!("seq_num=1002&{limit}")).await.len(),
                count,
                "{limit}"
            );
        }
    })
    .await;
}

#[tokio::test]
async fn a_stream_keeps_the_cipher_of_its_creation() {
    through(CONTROL, async |api| {
        let [_, api, _] = encrypted(&api, "aegis-256").await;
        api.write(&["a"]).await;
        for (change, expected) in [
            (
                ReconfigureBasin(json!({"stream_cipher": "aes-256-gcm"})),
                json!("aes-256-gcm"),
            ),
            (
                ReconfigureBasin(json!({"create_stream_on_read": false})),
                json!("aes-256-gcm"),
            ),
            (ReconfigureBasin(json!({"stream_cipher": null})), Value::Null),
            (
                EnsureBasin(json!({"stream_cipher": "aegis-256"})),
                json!("aegis-256"),
            ),
            (EnsureBasin(json!({})), json!("aegis-256")),
        ] {
            api.ok(change).await;
            assert_eq!(api.ok(GetBasin).await["stream_cipher"], expected);
            assert_eq!(
                stream_item(&api.new_stream(json!({})).await).await["cipher"],
                expected
            );
            assert_eq!(stream_item(&api).await["cipher"], "aegis-256");
        }
        assert_eq!(api.bodies("seq_num=0").await, ["a"]);
    })
    .await;
}

#[tokio::test]
async fn a_plain_stream_refuses_records_with_a_key() {
    through(ALL, async |api| {
        let api = api.new_basin(json!({"create_stream_on_append": true})).await;
        api.write(&["clear"]).await;
        let keyed = api.with(|it| it.options.key = Some([1; 32]));
        for keyed in [keyed.clone(), keyed.on("new")] {
            let message = keyed.append(input(&["secret"])).await.refused("bad_header");
            assert!(message.contains("has no cipher"), "{message}");
        }
        assert_eq!(
            listed(api.over(Transport::Json).ok(ListStreams(List::default())).await),
            "s"
        );
        assert_eq!(keyed.bodies("seq_num=0").await, ["clear"]);
        keyed
            .over(Transport::Json)
            .append(batch([fence("mine")]))
            .await
            .unwrap();
    })
    .await;
}
