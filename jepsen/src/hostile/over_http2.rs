//! One connection of an offender that speaks valid HTTP/2 and answers pings, and misbehaves on its streams.

use std::future::{pending, poll_fn};
use std::io;
use std::net::SocketAddr;

use bytes::Bytes;
use futures::future::join_all;
use h2::SendStream;
use h2::client::{Builder, ResponseFuture, SendRequest};
use tokio::time::sleep;

use super::kinds::{Reading, Then};
use super::offender::{DRIP, Offender, PIECE_LEN};
use crate::live::edge;

/// Runs until the node ends the connection, which is an error.
pub(super) async fn connection(offender: &Offender, node: SocketAddr) -> io::Result<()> {
    let socket = edge::connect(node).await?;
    offender.tally.lock().connections += 1;
    let mut builder = Builder::new();
    if offender.kind.reading != Reading::All {
        builder.initial_window_size(1);
    }
    let handshake = builder.handshake::<_, Bytes>(socket).await;
    let (sender, connection) = handshake.map_err(io::Error::other)?;
    let streams = (0..offender.kind.requests).map(|number| keep_requesting(offender, sender.clone(), number));
    tokio::select! {
        _ = connection => {}
        _ = join_all(streams) => {}
    }
    Err(io::ErrorKind::ConnectionAborted.into())
}

/// Sends one request after another, until the connection takes no more.
///
/// The first request of a connection has its turn already. Queued behind a crowd's other connections, it would come only
/// after the node has evicted its own.
async fn keep_requesting(
    offender: &Offender,
    mut sender: SendRequest<Bytes>,
    number: usize,
) -> io::Result<()> {
    let mut has_turn = number == 0;
    let mut request = offender.kind.request.clone();
    if let Some(secret) = offender.kind.secrets.get(number) {
        request = request.token(secret);
    }
    let has_body = request.method != "GET";
    loop {
        if !std::mem::take(&mut has_turn) {
            offender.turn().await;
        }
        sender = sender.ready().await.map_err(io::Error::other)?;
        let sent = sender.send_request(request.http2()?, !has_body);
        let (response, mut body) = sent.map_err(io::Error::other)?;
        offender.tally.lock().requests += 1;
        let sending = async {
            if has_body {
                // The response tells why a stream takes no more.
                let _ = send(offender, &mut body).await;
            }
            pending::<Result<(), h2::Error>>().await
        };
        let ended = tokio::select! {
            ended = sending => ended,
            ended = receive(offender, response) => ended,
        };
        drop(body);
        if ended.is_err() {
            offender.tally.lock().cut += 1;
        }
        offender.rest(offender.kind.pause).await;
    }
}

/// `None` if the stream was closed first.
async fn send(offender: &Offender, stream: &mut SendStream<Bytes>) -> Option<()> {
    let mut rest = offender.kind.request.body.clone();
    // The first piece shares the turn of the request.
    while !rest.is_empty() {
        send_piece(offender, stream, rest.split_to(rest.len().min(PIECE_LEN))).await?;
        if !rest.is_empty() {
            offender.turn().await;
        }
    }
    match offender.kind.then {
        Then::Finish | Then::Wait | Then::Leave => stream.send_data(Bytes::new(), true).ok(),
        Then::Stall => Some(()),
        Then::Drip => loop {
            sleep(DRIP).await;
            offender.turn().await;
            send_piece(offender, stream, Bytes::from_static(b"x")).await?;
        },
    }
}

/// Sends only what the node's window admits, so that the tally counts no bytes that wait here.
async fn send_piece(offender: &Offender, stream: &mut SendStream<Bytes>, mut piece: Bytes) -> Option<()> {
    while !piece.is_empty() {
        stream.reserve_capacity(piece.len());
        while stream.capacity() == 0 {
            poll_fn(|cx| stream.poll_capacity(cx)).await?.ok()?;
        }
        let len = stream.capacity().min(piece.len());
        stream.send_data(piece.split_to(len), false).ok()?;
        offender.tally.lock().bytes += len as u64;
    }
    Some(())
}

async fn receive(offender: &Offender, response: ResponseFuture) -> Result<(), h2::Error> {
    let (head, mut body) = response.await?.into_parts();
    let status = match head
        .headers
        .get("grpc-status")
        .and_then(|code| code.to_str().ok())
    {
        Some(code) => format!("grpc-{code}"),
        None => head.status.as_str().to_owned(),
    };
    offender.tally.lock().respond(&status);
    while let Some(data) = body.data().await {
        let len = data?.len();
        match offender.kind.reading {
            Reading::All => {}
            Reading::Slowly => sleep(DRIP).await,
            Reading::Never => continue,
        }
        body.flow_control().release_capacity(len)?;
    }
    Ok(())
}
