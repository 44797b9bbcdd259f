//! One HTTP/2 connection: many requests at once.
//!
//! This uses h2 directly instead of through hyper. h2 keeps each unread DATA frame as an entry of about 256 bytes, and
//! closes the connection when there are too many. A session that waits with many small inputs would get there long before
//! its flow-control window is full. So the connection regularly moves unread frames into the compact buffers of their
//! [`request`] bodies, without reopening the window. hyper cannot do that: it reopens the window for every frame it takes.

mod backlog;
mod metered;
mod request;
mod response;
mod window;

use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use h2::server::{Builder, Connection};
use h2::{Ping, PingPong, Reason};
use millrace_relay::rare;
use millrace_server_base::memory::{Account, extra_head_bytes};
use millrace_server_service::clusters::CREDENTIAL;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::{sleep_until, timeout};

use self::backlog::Outgoing;
use self::metered::Meter;
use self::request::Bodies;
use self::window::Windows;
use super::gather::gather;
use super::peer::Peer;
use super::routes::Routes;
use super::stall::Congestion;
use crate::forward::outcome::overloaded;

/// Bytes a client may send on one stream before we have read them. More than the 5 MiB that SDKs let wait for
/// acknowledgement, so that their own bound decides and not ours; and 400 MiB/s over a round trip of 20 ms. Messages
/// of 1 MiB over one local connection were measured at 4.6 GB/s with these windows and frames, and at 1.7 GB/s with
/// the defaults of tonic.
const STREAM_WINDOW: u32 = 8 * 1024 * 1024;
/// The least for a narrow connection. A client may send the protocol's default before it has seen the settings.
const STREAM_WINDOW_MIN: u32 = 64 * 1024;
/// The window for all streams of a connection. Two appending sessions at full speed do not slow each other down, and a
/// client that sends and never reads answers holds no more than this.
const CONNECTION_WINDOW: u32 = 16 * 1024 * 1024;
/// Largest DATA frame, and so the most that a connection holds of an incomplete one. A batch of 1 MiB comes in one or
/// two pieces and is put together with one copy. Another stream waits for one such frame at most.
const FRAME_BYTES_MAX: u32 = 1024 * 1024;
/// Bytes of one stream that wait for the client's window: one full batch, so that the next is prepared meanwhile.
const SEND_BUFFER_BYTES_MAX: usize = 1024 * 1024;
/// Clients expect at least 100 and open further connections at about that many.
const CONCURRENT_STREAMS_MAX: u32 = 250;
/// All headers of a request together, as for HTTP/1.1.
const HEADER_LIST_BYTES_MAX: u32 = 64 * 1024;
/// A request with large headers counts as one more stream for each such amount of their memory.
const HEAD_BYTES_PER_STREAM: usize = 8 * 1024;
/// A client that vanished without closing is noticed after both times together.
const PING_INTERVAL: Duration = Duration::from_secs(20);
const PING_TIMEOUT: Duration = Duration::from_secs(20);
/// After GOAWAY, a connection without requests is closed even if the client has not confirmed it in this time.
const GOAWAY_TIMEOUT: Duration = Duration::from_secs(10);
/// Streams that a client may have reset by protocol errors before its connection is closed.
const ERROR_RESETS_MAX: usize = 1024;
/// Turns off h2's limit on small DATA frames. Compaction bounds their memory instead, and h2 would also charge for good
/// the frames that it discards, such as those that follow a refused input.
const DATA_FRAME_BUDGET: usize = usize::MAX;

type Error = Box<dyn std::error::Error + Send + Sync>;

/// What a node with a memory limit allows a connection.
#[derive(Default)]
pub(super) struct Allowance {
    /// Lowers the stream window, and the frame size with it. Small frames alone would not do: requests that wait for memory
    /// would fill their windows and pause the connection, ahead of the rest of those that have memory.
    pub narrow_window: Option<u32>,
    /// Lowers the connection window, as long as the requests read their bodies.
    pub in_flight: Option<u32>,
    /// The open streams of the client's address. A request takes memory before it is known whose it is.
    pub streams: Option<Account>,
}

/// Serves requests until the client leaves. Once the connection is closing, or has had no request for `idle_timeout`,
/// sends GOAWAY and answers the requests that the client sent before it saw that.
pub(super) async fn serve<T>(
    io: T,
    routes: Routes,
    peer: Arc<Peer>,
    idle_timeout: Duration,
    Allowance {
        narrow_window,
        in_flight,
        streams,
    }: Allowance,
) -> Result<(), Error>
where
    T: AsyncRead + AsyncWrite + Send + Unpin + 'static,
{
    let (io, writes) = gather(io);
    let meter = Meter::new();
    let window = narrow_window.map_or(STREAM_WINDOW, |bytes| {
        bytes.clamp(STREAM_WINDOW_MIN, STREAM_WINDOW)
    });
    let in_flight = in_flight.map_or(CONNECTION_WINDOW, |bytes| {
        bytes.clamp(FRAME_BYTES_MAX, CONNECTION_WINDOW)
    });
    let handshake = Builder::new()
        .initial_window_size(window)
        .initial_connection_window_size(in_flight)
        .data_frame_budget(DATA_FRAME_BUDGET)
        .max_frame_size(FRAME_BYTES_MAX.min(window / 4))
        .max_send_buffer_size(SEND_BUFFER_BYTES_MAX)
        .max_concurrent_streams(CONCURRENT_STREAMS_MAX)
        // A proxy may cancel all its requests while this node is paused.
        .max_pending_accept_reset_streams(CONCURRENT_STREAMS_MAX as usize)
        .max_header_list_size(HEADER_LIST_BYTES_MAX)
        .max_local_error_reset_streams(Some(ERROR_RESETS_MAX))
        .handshake(meter.wrap(io));
    let mut connection = writes.drive(handshake).await?;
    let pings = connection.ping_pong().expect("it is taken once");
    let lost = pin!(keep_alive(pings, &meter, &peer.congestion));
    let mut lost = rare(lost);
    let closing = pin!(peer.closing.run_until_cancelled(peer.idle_for(idle_timeout)));
    let (mut bodies, mut window) = (Bodies::default(), Windows::new(window, in_flight));
    tokio::select! {
        biased;
        served = writes.drive(accept(&mut connection, &routes, &peer, &meter, &mut bodies, &mut window, streams.as_ref())) => return served,
        why = &mut lost => return Err(why),
        _ = rare(closing) => {}
    }
    connection.graceful_shutdown();
    tokio::select! {
        biased;
        served = writes.drive(accept(&mut connection, &routes, &peer, &meter, &mut bodies, &mut window, streams.as_ref())) => served,
        why = lost => Err(why),
        () = peer.idle_for(GOAWAY_TIMEOUT) => Ok(()),
    }
}

/// Drives the connection until it ends, and starts a task for each request. Cancel safe.
async fn accept<T: AsyncRead + AsyncWrite + Unpin>(
    connection: &mut Connection<T, Outgoing>,
    routes: &Routes,
    peer: &Arc<Peer>,
    meter: &Meter,
    bodies: &mut Bodies,
    window: &mut Windows,
    streams: Option<&Account>,
) -> Result<(), Error> {
    poll_fn(|cx| {
        loop {
            match connection.poll_accept(cx)? {
                Poll::Ready(Some((request, mut respond))) => {
                    let weight =
                        || 1 + extra_head_bytes(request.uri(), request.headers()) / HEAD_BYTES_PER_STREAM;
                    let is_forwarded = routes.is_from_cluster(request.headers());
                    // Another cluster sends the requests of many clients, which count by their tokens.
                    let streams = streams.filter(|_| !is_forwarded);
                    let Ok(counted) = streams.map(|streams| streams.lease_now(weight())).transpose() else {
                        if request.headers().contains_key(CREDENTIAL) {
                            // It fails only if the client has reset the stream.
                            let _ = respond.send_response(overloaded(), true);
                        } else {
                            respond.send_reset(Reason::REFUSED_STREAM);
                        }
                        continue;
                    };
                    let request = bodies.open(request);
                    millrace_relay::spawn(response::answer(
                        routes,
                        peer,
                        request,
                        respond,
                        counted,
                        is_forwarded,
                    ));
                }
                Poll::Ready(None) => return Poll::Ready(Ok(())),
                Poll::Pending if window.adjust(connection, bodies) => {}
                Poll::Pending if meter.is_round_over() && bodies.compact(cx) => meter.next_round(),
                Poll::Pending => {
                    bodies.set_received(meter.total());
                    return Poll::Pending;
                }
            }
        }
    })
    .await
}

/// Pings a silent client. Returns only if it does not answer.
///
/// The ping waits behind responses on a slow link, and its answer behind requests that this node does not read yet. So it
/// times out only if nothing came and no write had to wait. Writes that wait have a deadline of their own.
async fn keep_alive(mut pings: PingPong, meter: &Meter, congestion: &Congestion) -> Error {
    loop {
        let last_read = meter.last_read();
        sleep_until(last_read + PING_INTERVAL).await;
        if meter.last_read() > last_read {
            continue;
        }
        let mut pong = pin!(pings.ping(Ping::opaque()));
        loop {
            let before = (meter.last_read(), congestion.total());
            match timeout(PING_TIMEOUT, &mut pong).await {
                Ok(Ok(_)) => break,
                // The connection is closing, and reports why.
                Ok(Err(_)) => return std::future::pending().await,
                Err(_) if (meter.last_read(), congestion.total()) != before => {}
                Err(_) => return io::Error::new(io::ErrorKind::TimedOut, "HTTP/2 ping timed out").into(),
            }
        }
    }
}

#[cfg(test)]
mod tests;
