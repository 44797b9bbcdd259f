use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use futures::{FutureExt, StreamExt, stream};
use millrace_api::limits::S2S_BODY_DECOMPRESSED_MAX;
use millrace_api::s2s::{Compression, Reconnect, encode_message};
use millrace_server_base::memory::Sizes;
use proptest::prelude::*;
use tokio::task::yield_now;
use tokio::time::{Instant, timeout};

use super::*;

const MIB: usize = 1024 * 1024;
const STREAM: Framing = Framing::GrpcStream { len_max: 2 * MIB };
const UNARY: Framing = Framing::GrpcUnary { len_max: 2 * MIB };

fn grpc(len: usize) -> Bytes {
    let mut message = vec![0];
    message.extend(u32::try_from(len).unwrap().to_be_bytes());
    message.resize(message.len() + len, 7);
    message.into()
}

fn s2s(len: usize, compression: Compression) -> Bytes {
    let parts = encode_message(&[vec![7; len].into()], compression, Reconnect::NotAdvised);
    parts.unwrap().concat().into()
}

/// A body of these pieces that then says nothing more.
fn stalling(pieces: Vec<Bytes>) -> Body {
    Body::from_stream(
        stream::iter(pieces)
            .chain(stream::pending())
            .map(Ok::<_, Infallible>),
    )
}

/// A body of one piece each second.
fn paced(bytes: &[u8], piece_len: usize) -> Body {
    let pieces: Vec<_> = bytes.chunks(piece_len).map(Bytes::copy_from_slice).collect();
    Body::from_stream(stream::iter(pieces).then(|piece| sleep(TICK).map(|()| Ok::<_, Infallible>(piece))))
}

fn messages(memory: &Memory, body: Body, framing: Framing) -> Messages {
    let budget = BodyBudget::new(memory, Client::Local, &Extensions::new());
    Messages::new(Intake::new(&budget, body), framing)
}

fn code(result: Result<Option<Bytes>, Unreceived>) -> &'static str {
    match result {
        Err(Unreceived::Refused(error)) => error.kind(),
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn memory_is_reserved_as_bytes_arrive_and_not_as_announced() {
    for (message, framing) in [
        (grpc(MIB), STREAM),
        (grpc(MIB), UNARY),
        (s2s(MIB, Compression::None), Framing::S2s),
    ] {
        let memory = Memory::default();
        let mut begun = messages(&memory, stalling(vec![message.slice(..5000)]), framing);
        assert!(begun.next().now_or_never().is_none());
        assert_eq!(memory.requests.used(), GROWTH * 5000);
        drop(begun);
        assert_eq!(memory.requests.used(), 0);
    }
}

#[tokio::test]
async fn an_input_counts_until_the_next_is_asked_for_and_a_unary_message_while_it_lives() {
    let (memory, message) = (Memory::default(), grpc(5000));
    let body = || stalling(vec![message.slice(..100), message.slice(100..)]);
    for (framing, later) in [(STREAM, 0), (UNARY, message.len())] {
        let mut messages = messages(&memory, body(), framing);
        let received = messages.next().await.unwrap().unwrap();
        assert_eq!((&received, memory.requests.used()), (&message, message.len()));
        assert!(messages.next().now_or_never().is_none());
        assert_eq!(memory.requests.used(), later);
    }
    assert_eq!(memory.requests.used(), 0);
}

#[tokio::test]
async fn a_compressed_frame_counts_for_what_it_may_become() {
    for compression in [Compression::Zstd, Compression::Gzip] {
        let memory = Memory::default();
        let mut frames = messages(&memory, stalling(vec![s2s(MIB, compression)]), Framing::S2s);
        frames.next().await.unwrap();
        assert_eq!(memory.requests.used(), S2S_BODY_DECOMPRESSED_MAX);
    }
}

fn compressed_grpc(len: usize, compression: Compression) -> Bytes {
    let body = millrace_api::s2s::encode::compress(&[vec![7; len].into()], len, compression).unwrap();
    [&[1][..], &u32::try_from(body.len()).unwrap().to_be_bytes(), &body]
        .concat()
        .into()
}

#[tokio::test]
async fn compressed_grpc_messages_come_one_by_one_at_any_cut_and_count_in_full() {
    for compression in [Compression::Zstd, Compression::Gzip] {
        let all = Bytes::from(
            [
                compressed_grpc(9000, compression),
                grpc(3),
                compressed_grpc(8000, compression),
            ]
            .concat(),
        );
        for cut in 1..all.len() {
            let memory = Memory::default();
            let body = stalling(vec![all.slice(..cut), all.slice(cut..)]);
            let mut messages = messages(&memory, body, STREAM).decompressing(compression);
            for len in [9000, 3, 8000] {
                assert_eq!(messages.next().await.unwrap().unwrap(), grpc(len));
            }
            assert_eq!(memory.requests.used(), grpc(8000).len());
        }
    }
}

#[tokio::test]
async fn a_compressed_grpc_message_that_is_too_large_truncated_or_damaged_is_refused() {
    for compression in [Compression::Zstd, Compression::Gzip] {
        let whole = compressed_grpc(9000, compression);
        let damaged = Bytes::from_static(&[1, 0, 0, 0, 2, 7, 7]);
        for bad in [
            compressed_grpc(16 * MIB, compression),
            compressed_grpc(9001, compression),
            whole.slice(..3),
            whole.slice(..9),
            damaged,
        ] {
            let mut messages = messages(
                &Memory::default(),
                bad.into(),
                Framing::GrpcUnary { len_max: 9000 },
            )
            .decompressing(compression);
            assert_eq!(code(messages.next().await), "bad_proto");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn more_messages_than_fit_take_turns_without_deadlock() {
    let memory = Memory::new(Sizes {
        requests: 8 * MIB,
        ..Sizes::default()
    });
    let message = grpc(MIB);
    let receive = async |_: usize| {
        let pieces = stream::iter(
            message
                .chunks(64 * 1024)
                .map(Bytes::copy_from_slice)
                .collect::<Vec<_>>(),
        );
        let body = Body::from_stream(pieces.then(|piece| yield_now().map(|()| Ok::<_, Infallible>(piece))));
        let mut messages = messages(&memory, body, STREAM);
        let received = messages.next().await.unwrap();
        assert!(memory.requests.used() <= 5 * MIB);
        received.unwrap().len()
    };
    let lens = futures::future::join_all((0..40).map(receive)).await;
    assert_eq!(lens, [message.len(); 40]);
}

#[tokio::test(start_paused = true)]
async fn a_message_that_stalls_or_trickles_is_cut() {
    let memory = Memory::default();
    for (body, framing) in [
        (stalling(vec![grpc(9).slice(..1)]), STREAM),
        (stalling(vec![s2s(9, Compression::None).slice(..7)]), Framing::S2s),
        (stalling(Vec::new()), UNARY),
        (paced(&grpc(1000), 1), STREAM),
    ] {
        let start = Instant::now();
        assert_eq!(
            code(messages(&memory, body, framing).next().await),
            "request_timeout"
        );
        assert!((PATIENCE..2 * PATIENCE).contains(&start.elapsed()));
    }
}

#[tokio::test(start_paused = true)]
async fn a_slow_link_and_a_session_at_rest_are_not_cut() {
    let (memory, message) = (Memory::default(), grpc(MIB));
    let mut slow = messages(&memory, paced(&message, 2000), UNARY);
    assert_eq!(slow.next().await.unwrap().unwrap().len(), message.len());
    let mut resting = messages(&memory, stalling(vec![grpc(3)]), STREAM);
    resting.next().await.unwrap();
    assert!(timeout(10 * PATIENCE, resting.next()).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn time_in_which_the_connection_holds_the_client_back_does_not_count() {
    let (backlog, mut request) = (Arc::new(Backlog::default()), Extensions::new());
    request.insert(Inflow::new(backlog.clone(), MIB));
    let budget = BodyBudget::new(&Memory::default(), Client::Local, &request);
    let mut intake = Intake::new(&budget, stalling(Vec::new()));
    backlog.bytes.store(MIB, Relaxed);
    assert!(timeout(10 * PATIENCE, intake.chunk(true)).await.is_err());
    backlog.bytes.store(0, Relaxed);
    assert_eq!(code(intake.chunk(true).await), "request_timeout");
}

#[tokio::test(start_paused = true)]
async fn a_request_waits_for_a_long_frame_on_a_slow_connection_but_not_beyond_a_window() {
    let (backlog, mut request) = (Arc::new(Backlog::default()), Extensions::new());
    request.insert(Inflow::new(backlog.clone(), MIB));
    let budget = BodyBudget::new(&Memory::default(), Client::Local, &request);
    let mut intake = Intake::new(&budget, stalling(Vec::new()));
    let began = Instant::now();
    let link = async {
        loop {
            sleep(TICK).await;
            backlog.received.fetch_add(MIB / 128, Relaxed);
        }
    };
    tokio::select! {
        chunk = intake.chunk(true) => assert_eq!(code(chunk), "request_timeout"),
        () = link => {}
    }
    assert!(began.elapsed() > 128 * TICK, "{:?}", began.elapsed());
}

#[tokio::test]
async fn the_head_of_a_message_that_is_too_long_reaches_its_decoder_at_once() {
    for (head, framing) in [(&[0, 255, 0, 0, 0][..], STREAM), (&[255, 0, 0][..], Framing::S2s)] {
        let pieces = head.chunks(1).map(Bytes::copy_from_slice).collect();
        let mut messages = messages(&Memory::default(), stalling(pieces), framing);
        assert_eq!(messages.next().await.unwrap().unwrap(), head);
    }
}

proptest! {
    #[test]
    fn messages_come_out_whole_however_they_are_cut(
        lens in prop::collection::vec(0..50usize, 0..10),
        cuts in prop::collection::vec(any::<prop::sample::Index>(), 0..10),
        is_grpc: bool,
    ) {
        let framed = |len: &usize| if is_grpc { grpc(*len) } else { s2s(*len, Compression::None) };
        let each: Vec<_> = lens.iter().map(framed).collect();
        let ends: Vec<_> = each.iter().scan(0, |end, one| { *end += one.len(); Some(*end) }).collect();
        let all = Bytes::from(each.concat());
        let mut at: Vec<_> = cuts.iter().map(|cut| cut.index(all.len() + 1)).collect();
        at.extend([0, all.len()]);
        at.sort_unstable();
        let pieces: Vec<_> = at.windows(2).map(|pair| Ok::<_, Infallible>(all.slice(pair[0]..pair[1]))).collect();
        let framing = if is_grpc { STREAM } else { Framing::S2s };
        let mut messages = messages(&Memory::default(), Body::from_stream(stream::iter(pieces)), framing);
        let mut seen = Vec::new();
        while let Some(whole) = messages.next().now_or_never().unwrap().unwrap() {
            seen.extend_from_slice(&whole);
            prop_assert!(ends.contains(&seen.len()));
        }
        prop_assert_eq!(&seen[..], &all[..]);
    }
}
