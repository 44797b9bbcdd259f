//! Commands and their answers arrive unchanged at other members.

use std::time::Duration;

use millrace_api::id::*;
use millrace_metadata::command::{DeleteStream, PurgeStream};
use millrace_metadata::error::StoreError;
use millrace_metadata::refused::Refused;
use millrace_metadata::version::Version;
use proptest::prelude::*;

use crate::codec::forward::*;
use crate::error::MetaError;
use crate::group::{Meta, MetaOptions};
use crate::network::Call;
use crate::outcome::Decided;
use crate::outcome::Undone;
use crate::testing::harness::{Model, create_basin, create_stream, delete_stream, stream_name};
use crate::testing::random::{command, commands, steer};

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn answers_of_the_log_arrive_as_they_were(commands in commands(60)) {
        let mut model = Model::default();
        let mut answers = Vec::new();
        for command in commands {
            let command = steer(&mut model, command);
            let answer = model.run(command);
            answers.push(Ok(Decided { answer, index: model.index }));
        }
        let arrived = decode_answers(&encode_answers(&answers)).unwrap();
        prop_assert_eq!(format!("{arrived:?}"), format!("{answers:?}"));
    }

    #[test]
    fn commands_arrive_as_they_were(batch in proptest::collection::vec(command(), 0..20), ms in 0u64..100_000) {
        let budget = Duration::from_millis(ms);
        let bytes = encode_propose(batch.iter(), budget);
        prop_assert_eq!(decode_propose(&bytes).unwrap(), (batch, budget));
    }

    #[test]
    fn damaged_answers_never_panic(
        commands in commands(20), at in any::<proptest::sample::Index>(), flip in 1u8..=255,
    ) {
        let mut model = Model::default();
        let answers: Vec<_> = commands
            .into_iter()
            .map(|command| Ok(Decided { answer: model.run(command), index: 1 }))
            .collect();
        let mut bytes = encode_answers(&answers);
        let at = at.index(bytes.len());
        let _ = decode_answers(&bytes[..at]);
        bytes[at] ^= flip;
        let _ = decode_answers(&bytes);
        let _ = (decode_propose(&bytes), decode_change(&bytes), decode_introduction(&bytes));
        let _ = (decode_index(&bytes), decode_changed(&bytes), decode_read_index(&bytes));
    }
}

#[test]
fn errors_of_the_leader_itself_arrive_as_unknown_outcomes() {
    let store = MetaError::Store(StoreError::corrupt("state", "torn"));
    let arrived = decode_answers(&encode_answers(&[Err(Undone::Error(store))])).unwrap();
    assert!(
        matches!(&arrived[..], [Err(Undone::Error(MetaError::Unknown(why)))] if why.contains("torn")),
        "{arrived:?}"
    );
    let closed = Undone::Error(MetaError::Closed("c".into())).told_by_leader();
    assert!(
        matches!(closed, Undone::Error(MetaError::Unknown(_))),
        "its end is not ours"
    );
}

#[test]
fn empty_messages_mean_success_and_the_first_release() {
    decode_changed(&encode_changed(&Ok(()))).unwrap().unwrap();
    let introduction = decode_introduction(&[]).unwrap();
    assert_eq!(introduction.release.version_max, Version::FIRST);
}

/// Replicas of the release before would delete the successor: they go by the name.
#[tokio::test(flavor = "multi_thread")]
async fn a_deletion_that_was_held_up_until_its_stream_is_gone_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let meta = Meta::open(MetaOptions::new(dir.path().join("meta"), NodeId(1))).await;
    let meta = meta.unwrap();
    meta.propose(create_basin(Default::default())).await.unwrap();
    meta.propose(create_stream("s", 1)).await.unwrap();
    let delete = |id| {
        let delete = DeleteStream {
            id: Some(StreamId(id)),
            ..delete_stream("s")
        };
        encode_propose([delete.into()].iter(), Duration::from_secs(5))
    };
    let held_up = delete(1);
    meta.propose(delete_stream("s")).await.unwrap();
    meta.propose(PurgeStream { stream: StreamId(1) }).await.unwrap();
    meta.propose(create_stream("s", 2)).await.unwrap();
    let answer = async |request| {
        let answers = meta.serve(Call::Propose, request).await.unwrap();
        decode_answers(&answers).unwrap().remove(0).unwrap().answer
    };
    let refused = answer(&held_up).await.unwrap_err();
    assert_eq!(refused, Refused::StreamNotFound(stream_name("s")));
    answer(&delete(2)).await.unwrap();
    meta.shutdown().await;
}
