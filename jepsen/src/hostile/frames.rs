//! HTTP/2 written by hand, for what the `h2` crate refuses to send. Each function gives the first bytes of a connection.

use super::request::Request;

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const WINDOW_UPDATE: u8 = 8;

const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;

const CANCEL: u32 = 8;
const INITIAL_WINDOW_SIZE: u16 = 4;
const WIDE_WINDOW: u32 = 1 << 30;

/// Half of the preface.
pub(super) fn half_preface(_: &Request) -> Vec<u8> {
    PREFACE[..PREFACE.len() / 2].to_vec()
}

/// The preface and the settings. The server's settings are never acknowledged.
pub(super) fn handshake(_: &Request) -> Vec<u8> {
    [PREFACE.to_vec(), frame(SETTINGS, 0, 0, &[])].concat()
}

/// A frame that lacks its last byte.
pub(super) fn unfinished_frame(request: &Request) -> Vec<u8> {
    let mut bytes = [handshake(request), get(request, 1)].concat();
    bytes.pop();
    bytes
}

/// Headers whose continuation never comes.
pub(super) fn unfinished_headers(request: &Request) -> Vec<u8> {
    [handshake(request), frame(HEADERS, 0, 1, &request.hpack())].concat()
}

/// Requests that are reset at once ("rapid reset").
pub(super) fn resets(request: &Request) -> Vec<u8> {
    let mut bytes = handshake(request);
    for stream in streams(100) {
        bytes.extend(get(request, stream));
        bytes.extend(frame(RST_STREAM, 0, stream, &CANCEL.to_be_bytes()));
    }
    bytes
}

/// Frames that each demand an acknowledgement.
pub(super) fn pings_and_settings(request: &Request) -> Vec<u8> {
    let pair = [frame(PING, 0, 0, &[0; 8]), frame(SETTINGS, 0, 0, &[])].concat();
    [handshake(request), pair.repeat(500)].concat()
}

/// Requests with windows so wide that only TCP holds the responses back.
pub(super) fn wide_windows(request: &Request) -> Vec<u8> {
    let mut setting = INITIAL_WINDOW_SIZE.to_be_bytes().to_vec();
    setting.extend(WIDE_WINDOW.to_be_bytes());
    let mut bytes = PREFACE.to_vec();
    bytes.extend(frame(SETTINGS, 0, 0, &setting));
    bytes.extend(frame(WINDOW_UPDATE, 0, 0, &WIDE_WINDOW.to_be_bytes()));
    bytes.extend(streams(100).flat_map(|stream| get(request, stream)));
    bytes
}

/// The IDs of a client's first streams.
fn streams(count: usize) -> impl Iterator<Item = u32> {
    (1..).step_by(2).take(count)
}

fn get(request: &Request, stream: u32) -> Vec<u8> {
    frame(HEADERS, END_STREAM | END_HEADERS, stream, &request.hpack())
}

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let mut frame = (payload.len() as u32).to_be_bytes()[1..].to_vec();
    frame.extend([kind, flags]);
    frame.extend(stream.to_be_bytes());
    frame.extend(payload);
    frame
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt;

    use super::*;

    #[tokio::test]
    async fn a_server_understands_the_frames() {
        let token = "t".repeat(300);
        let bytes = wide_windows(&Request::get("/path?a=b").token(&token));
        let (mut client, server) = tokio::io::duplex(1 << 20);
        client.write_all(&bytes).await.unwrap();
        let mut server = h2::server::handshake(server).await.unwrap();
        for _ in 0..100 {
            let (request, _) = server.accept().await.unwrap().unwrap();
            assert_eq!(request.uri(), "http://node/path?a=b");
            assert_eq!(request.headers()["authorization"], format!("Bearer {token}"));
        }
    }
}
