//! The ways in which an HTTP/2 server can fail a request, and what each proves about it.

use std::time::Duration;

use h2::Reason;
use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const GOAWAY: u8 = 7;
/// A client's first request.
const STREAM: u32 = 1;

fn frame(kind: u8, stream: u32, words: &[u32]) -> Vec<u8> {
    let head = [0, 0, 4 * words.len() as u8, kind, 0];
    let words = std::iter::once(&stream).chain(words);
    head.into_iter()
        .chain(words.flat_map(|it| it.to_be_bytes()))
        .collect()
}

/// A description, the client's error, and whether the request is certain not to have been applied. Needs a paused clock.
pub async fn failures() -> Vec<(&'static str, h2::Error, bool)> {
    let reset = |reason: Reason| frame(RST_STREAM, STREAM, &[reason.into()]);
    let go_away = |last, reason: Reason| frame(GOAWAY, 0, &[last, reason.into()]);
    let mut failures = vec![
        ("a local reset", Reason::REFUSED_STREAM.into(), false),
        ("a local NO_ERROR", Reason::NO_ERROR.into(), false),
    ];
    for (what, sent, is_not_applied) in [
        (
            "a graceful GOAWAY that excludes it",
            go_away(0, Reason::NO_ERROR),
            true,
        ),
        (
            "a graceful GOAWAY that includes it",
            go_away(STREAM, Reason::NO_ERROR),
            false,
        ),
        (
            "a GOAWAY with an error",
            go_away(0, Reason::INTERNAL_ERROR),
            false,
        ),
        (
            "a GOAWAY with REFUSED_STREAM",
            go_away(0, Reason::REFUSED_STREAM),
            false,
        ),
        // A proxy may send this after it has passed the request on.
        ("REFUSED_STREAM", reset(Reason::REFUSED_STREAM), false),
        ("a reset with NO_ERROR", reset(Reason::NO_ERROR), false),
        ("CANCEL", reset(Reason::CANCEL), false),
        ("INTERNAL_ERROR", reset(Reason::INTERNAL_ERROR), false),
        ("a malformed frame", frame(RST_STREAM, 0, &[0]), false),
        ("a closed connection", Vec::new(), false),
    ] {
        failures.push((what, failure(&sent).await, is_not_applied));
    }
    failures
}

/// The error of a request whose server sends these bytes and then closes the connection.
async fn failure(sent: &[u8]) -> h2::Error {
    let (near, mut far) = duplex(1 << 16);
    let (mut sender, connection) = h2::client::handshake(near).await.expect("a connection");
    tokio::spawn(connection);
    let request = hyper::Request::post("http://server/")
        .body(())
        .expect("a request");
    let (response, _) = sender.send_request(request, true).expect("a stream");
    // A paused clock advances only when the connection has written everything.
    tokio::time::sleep(Duration::from_secs(1)).await;
    let sent = [&frame(SETTINGS, 0, &[]), sent].concat();
    far.write_all(&sent).await.expect("room");
    far.shutdown().await.expect("it is open");
    tokio::spawn(async move { far.read_to_end(&mut Vec::new()).await });
    response.await.expect_err("no response")
}
