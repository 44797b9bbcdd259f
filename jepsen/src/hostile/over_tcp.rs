//! One connection of an offender that writes to the socket itself: HTTP/1.1, and hand-written HTTP/2.

use std::future::pending;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use tokio::io::{AsyncReadExt, AsyncWriteExt, Interest};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::time::sleep;

use super::kinds::{Kind, Reading, Then, Wire};
use super::offender::{DRIP, Offender, PIECE_LEN};
use super::request::http1_status;
use crate::live::edge;

/// How long a client that leaves by itself stays.
const MOMENT: Duration = Duration::from_millis(100);

/// The bytes that this kind sends first on a connection.
pub(super) fn opening(kind: &Kind) -> Bytes {
    let request = &kind.request;
    match kind.wire {
        Wire::Http2 => Bytes::new(),
        Wire::Raw(bytes) => bytes(request).into(),
        Wire::Http1 if kind.then == Then::Finish => {
            let before = request.http1().repeat(kind.requests - 1);
            [before, request.http1_last()].concat().into()
        }
        Wire::Http1 => request.http1().repeat(kind.requests).into(),
    }
}

/// Runs until the connection ends. An error means that the node cut it.
pub(super) async fn connection(offender: &Offender, node: SocketAddr) -> io::Result<()> {
    let mut socket = match offender.kind.reading {
        Reading::All => edge::connect(node).await?,
        Reading::Slowly | Reading::Never => edge::connect_narrowly(node).await?,
    };
    {
        let mut tally = offender.tally.lock();
        tally.connections += 1;
        tally.requests += offender.kind.requests as u64;
    }
    let (input, output) = socket.split();
    let sending = async {
        if send(offender, output).await.is_err() {
            // A refusal may still be waiting to be read.
            pending::<()>().await;
        }
    };
    tokio::select! {
        biased;
        () = sending => Ok(()),
        received = receive(offender, input) => received,
    }
}

/// Returns without an error only if the client leaves.
async fn send(offender: &Offender, mut output: WriteHalf<'_>) -> io::Result<()> {
    for (number, piece) in offender.opening.chunks(PIECE_LEN).enumerate() {
        // The first piece shares the turn of the connection.
        if number > 0 {
            offender.turn().await;
        }
        output.write_all(piece).await?;
        offender.tally.lock().bytes += piece.len() as u64;
    }
    match offender.kind.then {
        Then::Finish | Then::Wait | Then::Stall => pending().await,
        Then::Leave => {
            sleep(MOMENT).await;
            Ok(())
        }
        Then::Drip => loop {
            sleep(DRIP).await;
            let piece = offender.kind.request.http1_piece(b"x");
            output.write_all(&piece).await?;
            offender.tally.lock().bytes += piece.len() as u64;
        },
    }
}

async fn receive(offender: &Offender, mut input: ReadHalf<'_>) -> io::Result<()> {
    let mut start = [0_u8; 12];
    let len = input.peek(&mut start).await?;
    let status = http1_status(&start[..len]);
    if let Some(status) = status {
        offender.tally.lock().respond(status);
    }
    match offender.kind.reading {
        Reading::All => {
            tokio::io::copy(&mut input, &mut tokio::io::sink()).await?;
        }
        reading => {
            while !input.ready(Interest::READABLE).await?.is_read_closed() {
                if reading == Reading::Slowly {
                    input.read_u8().await?;
                }
                sleep(DRIP).await;
            }
        }
    }
    if status.is_some() && offender.kind.then == Then::Finish {
        Ok(())
    } else {
        Err(io::ErrorKind::ConnectionAborted.into())
    }
}
