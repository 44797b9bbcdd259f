use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::*;

use super::*;
use crate::batch::AppendBatch;
use crate::command::close_record;
use crate::id::StreamId;
use crate::limits::{BATCH_METERED_BYTES_MAX, BATCH_RECORDS_MAX};
use crate::proto::{AppendInput, AppendRecord};

const JSON: &str = "Application/JSON; charset=utf-8";

fn parse(body: impl Into<Bytes>, content_type: &str) -> Result<Option<AppendBatch>, InvalidBody> {
    parse_body(
        &body.into(),
        &ContentType::new(content_type).unwrap(),
        false,
        Conditions::default(),
    )
}

fn bodies(batch: &AppendBatch) -> Vec<&str> {
    (0..batch.len())
        .map(|index| str::from_utf8(batch.body(index)).unwrap())
        .collect()
}

proptest! {
    #[test]
    fn offsets_round_trip_and_sort_like_their_positions(id: u128, a in 0..10u64.pow(16), b in 0..10u64.pow(16)) {
        let tags = Tags::of(StreamId(id));
        let (first, second) = (tags.offset(a).to_string(), tags.offset(b).to_string());
        prop_assert_eq!(first.cmp(&second), a.cmp(&b));
        prop_assert_eq!(Offset::parse(&first), Some(tags.offset(a)));
        prop_assert_eq!(Offset::parse(&format!("{}1", &first[..32])), Some(tags.offset(a)));
        prop_assert_eq!(Offset::parse(&format!("+{}", &first[1..])), None);
    }

    #[test]
    fn messages_keep_their_bytes(messages in vec(r#""[a-z,\]é]{0,5}"|1\.0{1,30}|\[ \[\] ,2\]|\{ "a" : 1e999 \}"#, 1..9)) {
        let batch = parse(format!("\n[ {} ]", messages.join(" ,\t")), JSON).unwrap().unwrap();
        prop_assert_eq!(bodies(&batch), messages);
    }

    #[test]
    fn exactly_the_valid_json_bodies_are_accepted(body in r#"[\[\]{}",:1 ]{1,7}"#) {
        let is_valid = serde_json::from_str::<serde_json::Value>(&body).is_ok();
        prop_assert_eq!(parse(body, JSON).is_ok(), is_valid);
    }
}

#[test]
fn tags_never_change_and_a_fork_shares_them_up_to_its_point() {
    let source = Tags::of(StreamId(1_000_000_000_041));
    assert_eq!(source.offset(7).to_string(), "0000000000000007_0000000000043000");
    let fork = Tags {
        inherited: source.inherited_through(5),
        own: 2,
    };
    let nested = Tags {
        inherited: fork.inherited_through(3),
        own: 3,
    };
    assert!(fork.accepts(source.offset(5)) && !fork.accepts(source.offset(6)));
    assert!(nested.accepts(source.offset(3)) && !nested.accepts(fork.offset(4)));
}

#[test]
fn a_loss_invalidates_exactly_the_positions_after_the_tail() {
    let original = Tags::of(StreamId(1));
    let first = original.after_loss(5, 2);
    let second = first.after_loss(8, 3);
    for at in 0..12 {
        for (old, kept) in [(&original, 5), (&first, 8), (&second, 12)] {
            assert_eq!(second.accepts(old.offset(at)), at <= kept);
            assert_eq!(second.continues(old.own, at), at <= kept);
        }
    }
}

#[test]
fn large_text_is_cut_between_characters_and_large_batches_into_parts() {
    let text = format!("x{}", "😀".repeat(600_000));
    let large = parse(text.clone(), "text/plain").unwrap().unwrap();
    assert!(bodies(&large).concat() == text);
    let many = parse(format!("[{}1]", "1,".repeat(2000)), JSON).unwrap().unwrap();
    for batch in [large, many] {
        assert_eq!(batch.parts().count(), 3);
        assert!(batch.parts().flat_map(|part| part.records).eq(0..batch.len()));
        for part in batch.parts() {
            assert!(part.records.len() <= BATCH_RECORDS_MAX && part.metered_bytes <= BATCH_METERED_BYTES_MAX);
            assert_eq!(
                part.metered_bytes,
                part.records
                    .map(|index| batch.record(index).metered_bytes())
                    .sum::<usize>()
            );
        }
    }
}

#[test]
fn json_beyond_a_limit_or_not_in_utf8_is_refused() {
    let ones = |count: usize| parse(format!("[{}1]", "1,".repeat(count - 1)), JSON);
    assert_eq!(ones(MESSAGES_MAX).unwrap().unwrap().len(), MESSAGES_MAX);
    assert_eq!(ones(MESSAGES_MAX + 1).unwrap_err(), InvalidBody::TooManyMessages);
    assert!(parse("1".repeat((1 << 20) - 8), JSON).is_ok());
    assert!(matches!(
        parse("1".repeat((1 << 20) - 7), JSON),
        Err(InvalidBody::MessageTooLarge(_))
    ));
    assert!(matches!(
        parse(&b"[\"\xff\"]"[..], JSON),
        Err(InvalidBody::Json(_))
    ));
    assert!(matches!(
        parse("[".repeat(1 << 20), JSON),
        Err(InvalidBody::Json(_))
    ));
}

#[test]
fn close_is_empty_and_ends_its_batch() {
    let batch = |records| {
        AppendBatch::from_proto(AppendInput {
            records,
            ..Default::default()
        })
    };
    assert!(
        batch(vec![AppendRecord::default(), close_record()])
            .unwrap()
            .closes()
    );
    assert!(batch(vec![close_record(), AppendRecord::default()]).is_err());
    assert!(
        batch(vec![AppendRecord {
            body: "x".into(),
            ..close_record()
        }])
        .is_err()
    );
}
