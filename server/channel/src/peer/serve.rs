//! Serves other nodes: their requests for channels of this node, and their heartbeats while it leads.
//!
//! `millrace.peer.v1.Peer` is served without generated code: see [`super::parts`].

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwapOption;
use async_trait::async_trait;
use axum::Router;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::response::Response;
use axum::routing::any;
use bytes::BytesMut;
use futures::FutureExt;
use futures::stream::{FuturesUnordered, StreamExt};
use millrace_api::id::{ChannelId, StreamId, StreamletId};
use millrace_metadata::version::Feature;
use millrace_raft::group::Meta;
use millrace_server_base::rpc::framing::put_message;
use millrace_server_base::rpc::incoming::Incoming;
use millrace_server_base::rpc::messages::MESSAGE_MAX;
use millrace_server_base::rpc::messages::Malformed;
use millrace_server_base::rpc::messages::Messages;
use millrace_server_base::rpc::output::{Broken, Output};
use millrace_server_base::rpc::reply::{self, Refusal as Refused};
use millrace_server_base::traces::{Trace, Tracer};
use tokio_util::sync::CancellationToken;
use tonic::Status;

use super::appends::Appends;
use super::codec;
use super::parts::reply_parts;
use super::pb::{self, link_reply::Reply, link_request};
use crate::admission::Admission;
use crate::handle::{ChannelHandle, REFRESH_TIMEOUT, ReadBounds};
use crate::message::{Refusal, SessionGate, Source};
use crate::peer::channels::Channels;

/// Requests of one link that are answered at a time. While there are as many, no more are read from it. As many as the
/// other node has under way, or its requests would time out behind reads that wait at the tail.
const ANSWERING_MAX: usize = super::link::PENDING_MAX;
/// Small answers that are ready at the same time are sent together, up to about this many bytes.
const JOINED_MAX: usize = 16 * 1024;
/// A read that waits at the tail is answered after this long, so that a requester that went away costs no more.
const WAIT_MAX: Duration = Duration::from_secs(10);

/// Answers heartbeats.
#[async_trait]
pub trait Heartbeats: Send + Sync + 'static {
    async fn heartbeat(&self, request: pb::HeartbeatRequest) -> pb::HeartbeatResponse;
}

/// What this node does for others of its cell, until `stop`. Connections may outlive that, but keep nothing of the node
/// alive.
#[derive(Clone)]
pub struct PeerService {
    node: Arc<ArcSwapOption<PeerParts>>,
    stop: CancellationToken,
}

/// What the service needs to answer.
pub struct PeerParts {
    pub meta: Meta,
    pub channels: Channels,
    /// Permits for appends that other nodes have sent here.
    pub admission: Admission,
    pub heartbeats: Arc<dyn Heartbeats>,
    pub tracer: Tracer,
}

impl PeerService {
    /// The routes of all calls.
    pub fn router(self) -> Router {
        Router::new()
            .route("/millrace.peer.v1.Peer/Heartbeat", any(heartbeat))
            .route("/millrace.peer.v1.Peer/Link", any(link))
            .fallback(unknown)
            .with_state(self)
    }

    pub fn new(parts: PeerParts, stop: CancellationToken) -> Self {
        let node = Arc::new(ArcSwapOption::from_pointee(parts));
        let (closing, stopped) = (node.clone(), stop.clone());
        tokio::spawn(async move {
            stopped.cancelled().await;
            closing.store(None);
        });
        Self { node, stop }
    }

    fn node(&self) -> Result<Arc<PeerParts>, Status> {
        self.node
            .load_full()
            .ok_or_else(|| Status::unavailable("this node is stopping"))
    }
}

async fn heartbeat(State(service): State<PeerService>, request: Request) -> Result<Response, Refused> {
    let request = Incoming::new(request, MESSAGE_MAX)?.only().await?;
    let answer = service.node()?.heartbeats.heartbeat(request).await;
    Ok(reply::message(&answer))
}

async fn link(State(service): State<PeerService>, request: Request) -> Result<Response, Refused> {
    let node = service.node()?;
    let link = Link {
        meta: node.meta.clone(),
        channels: node.channels.clone(),
        appends: Appends::new(node.admission.clone()),
        tracer: node.tracer.clone(),
    };
    let requests = Messages::new(request.into_body());
    // The task that sends the answers also runs the link, so that they change hands once less.
    Ok(reply::stream(move |output| async move {
        tokio::select! {
            run = link.run(requests, output) => run?,
            () = service.stop.cancelled() => {}
        }
        Ok(Ok(()))
    }))
}

async fn unknown() -> Refused {
    Status::unimplemented("unknown inter-node method").into()
}

/// One link from another node.
struct Link {
    meta: Meta,
    channels: Channels,
    appends: Appends,
    tracer: Tracer,
}

impl Link {
    /// Ends when the other node has ended the link and everything is answered, or when that node is gone.
    async fn run(
        mut self,
        mut requests: Messages<Body, pb::LinkRequest>,
        output: Output,
    ) -> Result<(), Broken> {
        let mut answering = FuturesUnordered::new();
        let mut open = true;
        while open || !answering.is_empty() {
            tokio::select! {
                Some(answer) = answering.next() => {
                    let mut answers = Answers::new(&output);
                    answers.add(answer).await?;
                    while let Some(Some(answer)) = answering.next().now_or_never() {
                        answers.add(answer).await?;
                    }
                    answers.send().await?;
                }
                request = requests.next(), if open && answering.len() < ANSWERING_MAX && self.appends.may_come() => match request {
                    Ok(mut next @ Some(_)) => while let Some(request) = next.take() {
                        let id = request.id;
                        let answer = self.take(request).await.unwrap_or_else(|malformed| {
                            let refused = Refusal::Invalid(malformed.to_string());
                            now(codec::refusal_reply(refused, 0))
                        });
                        answering.push(answer.map(move |reply| pb::LinkReply { id, reply: Some(reply) }));
                        if answering.len() < ANSWERING_MAX && self.appends.may_come() {
                            next = requests.decode().map_err(|_| Broken)?;
                        }
                    },
                    Ok(None) => open = false,
                    // Nobody is left to be answered.
                    Err(_) => return Err(Broken),
                },
            }
        }
        Ok(())
    }

    /// Hands the request to its channel before the next one is read, unless it is an append that has to wait. The answer
    /// comes later.
    async fn take(&mut self, request: pb::LinkRequest) -> Result<Later, Malformed> {
        let stream = codec::stream_id(&request.stream)?;
        let Some(channel) = self.channels.local(ChannelId(request.channel)) else {
            let applied = self.meta.applied_index();
            return Ok(now(codec::refusal_reply(Refusal::NotHere { applied }, applied)));
        };
        let channel = channel.known_at(request.known_at);
        let trace = request.trace.as_ref();
        let trace = trace.and_then(|trace| codec::from_trace(trace, &self.tracer));
        match request
            .request
            .ok_or(Malformed("unknown request type, possibly from a newer release"))?
        {
            link_request::Request::Append(append) => self.append(channel, stream, append, trace),
            link_request::Request::Read(read) => self.read(channel, stream, &read, trace).await,
            link_request::Request::CheckTail(asked) => Ok(self.check_tail(channel, stream, asked.flush)),
            link_request::Request::Refresh(refresh) => Ok(self.refresh(channel, stream, refresh)),
            link_request::Request::MoveTo(order) => Ok(self.hand_over(channel, stream, &order)),
            link_request::Request::Offer(offer) => self.offer(channel, stream, offer),
        }
    }

    fn append(
        &mut self,
        channel: ChannelHandle,
        stream: StreamId,
        append: pb::Append,
        trace: Option<Trace>,
    ) -> Result<Later, Malformed> {
        let batch = codec::batch(&append)?;
        let source = match append.writer {
            // A gate of its own: inputs after a refused one leave a gap in the numbers, and are refused for that.
            Some(input) => Source::Writer(SessionGate::default(), codec::writer_input(input)),
            None => Source::Unary,
        };
        let handed_over = self.appends.hand_over(channel, stream, batch, source, trace);
        let meta = self.meta.clone();
        Ok(Box::pin(async move {
            // Nothing was applied if there was no room in time.
            let Some(pending) = handed_over.await else {
                return Reply::Refusal(pb::Refusal {
                    refusal: Some(pb::refusal::Refusal::Busy(true)),
                });
            };
            let answer = pending.await.unwrap_or(Err(Refusal::Unknown));
            codec::ack_reply(answer, meta.applied_index())
        }))
    }

    async fn read(
        &self,
        channel: ChannelHandle,
        stream: StreamId,
        read: &pb::Read,
        trace: Option<Trace>,
    ) -> Result<Later, Malformed> {
        let (seek, bounds) = codec::seek_and_bounds(read)?;
        let pending = channel.read_traced(stream, seek, bounds, trace).await;
        let meta = self.meta.clone();
        Ok(Box::pin(async move {
            let answer = match tokio::time::timeout(WAIT_MAX, pending).await {
                Ok(answer) => answer,
                Err(_) => {
                    let at_once = ReadBounds {
                        wait: false,
                        ..bounds
                    };
                    channel.read(stream, seek, at_once).await.await
                }
            };
            let omits_tag = meta.version().is_ok_and(|it| !it.has(Feature::TakeoverLosses));
            codec::read_reply(
                answer.unwrap_or(Err(Refusal::Stopped)),
                meta.applied_index(),
                omits_tag,
            )
        }))
    }

    fn check_tail(&self, channel: ChannelHandle, stream: StreamId, flush: bool) -> Later {
        let meta = self.meta.clone();
        Box::pin(async move {
            let tail = if flush {
                channel.flush(stream).await
            } else {
                channel.check_tail(stream).await
            };
            match tail {
                Ok(tail) => Reply::Tail(codec::position(tail)),
                Err(refused) => codec::refusal_reply(refused, meta.applied_index()),
            }
        })
    }

    fn hand_over(&self, channel: ChannelHandle, stream: StreamId, order: &pb::Move) -> Later {
        let (meta, to) = (self.meta.clone(), ChannelId(order.channel));
        Box::pin(async move {
            match channel.hand_over(stream, to).await {
                Ok(moved) => Reply::Moved(codec::moved(moved)),
                Err(refused) => codec::refusal_reply(refused, meta.applied_index()),
            }
        })
    }

    fn offer(&self, channel: ChannelHandle, stream: StreamId, offer: pb::Offer) -> Result<Later, Malformed> {
        let (meta, streamlet) = (self.meta.clone(), StreamletId(offer.streamlet));
        let cut = offer.cut.map(codec::from_cut).transpose()?.map(Box::new);
        Ok(Box::pin(async move {
            match channel.offer(stream, streamlet, cut).await {
                Ok(()) => Reply::Accepted(pb::Accepted {}),
                Err(refused) => codec::refusal_reply(refused, meta.applied_index()),
            }
        }))
    }

    fn refresh(&self, channel: ChannelHandle, stream: StreamId, refresh: pb::Refresh) -> Later {
        let meta = self.meta.clone();
        Box::pin(async move {
            let caught_up = tokio::time::timeout(REFRESH_TIMEOUT, meta.wait_applied(refresh.applied_index));
            if !matches!(caught_up.await, Ok(Ok(_))) {
                return codec::refusal_reply(Refusal::Stopped, 0);
            }
            match channel.refresh(stream, refresh.applied_index).await {
                Ok(()) => Reply::Refreshed(pb::Refreshed {}),
                Err(refused) => codec::refusal_reply(refused, meta.applied_index()),
            }
        })
    }
}

/// Answers that are sent together.
struct Answers<'a> {
    output: &'a Output,
    /// Framed answers, none of them large.
    joined: BytesMut,
}

impl<'a> Answers<'a> {
    fn new(output: &'a Output) -> Self {
        let joined = BytesMut::new();
        Self { output, joined }
    }

    async fn add(&mut self, answer: pb::LinkReply) -> Result<(), Broken> {
        if let Some(Reply::Frames(_)) = answer.reply {
            self.send().await?;
            for part in reply_parts(answer) {
                self.output.send(part).await?;
            }
            return Ok(());
        }
        put_message(&answer, &mut self.joined);
        if self.joined.len() < JOINED_MAX {
            Ok(())
        } else {
            self.send().await
        }
    }

    async fn send(&mut self) -> Result<(), Broken> {
        self.output.send(self.joined.split().freeze()).await
    }
}

/// An answer that comes later.
type Later = Pin<Box<dyn Future<Output = Reply> + Send>>;

fn now(reply: Reply) -> Later {
    Box::pin(std::future::ready(reply))
}
