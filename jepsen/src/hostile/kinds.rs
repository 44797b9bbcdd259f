//! The kinds of misbehavior, as data.

use std::time::Duration;

use millrace_api::s2s::Compression;

use super::calls::{self, Append, Read, Wanted};
use super::request::Request;
use super::{CONNECTIONS_MAX, frames};

/// The name of every kind begins with one of these.
pub(super) const GROUPS: [&str; 5] = ["stall", "flood", "idle", "unread", "tokens"];

/// The requests that a client keeps open on an HTTP/2 connection, and the tokens of [`Token::Many`].
pub(super) const STREAMS: usize = 200;

/// More connections than a node admits.
const CROWD: usize = CONNECTIONS_MAX + CONNECTIONS_MAX / 4;
/// Enough of a large upload to be inside its record.
const BEGINNING: usize = 128;

const READS: [(&str, Wire, Read); 8] = [
    ("http1", Wire::Http1, Read::Json),
    ("http2", Wire::Http2, Read::Json),
    ("sse-http1", Wire::Http1, Read::Sse),
    ("sse-http2", Wire::Http2, Read::Sse),
    ("s2s-http1", Wire::Http1, Read::S2s),
    ("s2s-http2", Wire::Http2, Read::S2s),
    ("grpc", Wire::Http2, Read::Grpc),
    ("grpc-session", Wire::Http2, Read::GrpcSession),
];

const APPENDS: [(&str, Wire, Append); 6] = [
    ("http1", Wire::Http1, Append::Json),
    ("http2", Wire::Http2, Append::Json),
    ("s2s-http1", Wire::Http1, Append::S2s),
    ("s2s-http2", Wire::Http2, Append::S2s),
    ("grpc", Wire::Http2, Append::Grpc),
    ("grpc-session", Wire::Http2, Append::GrpcSession),
];

/// The token that a client shows. Each allows more than the one before.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Token {
    None,
    /// May read the team's basin.
    Reader,
    /// May also append to it.
    Writer,
    /// The same, with another token for each HTTP/2 stream. All have one issuer.
    Many,
}

/// How a request is sent.
#[derive(Debug, Clone, Copy)]
pub(super) enum Wire {
    Http1,
    Http2,
    /// As the bytes that the function returns.
    Raw(fn(&Request) -> Vec<u8>),
}

/// What follows the bytes of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Then {
    /// The request is complete, and the last on an HTTP/1.1 connection.
    Finish,
    /// The request is complete, and the connection stays open.
    Wait,
    /// The rest never comes.
    Stall,
    /// One more byte comes every second.
    Drip,
    /// The client closes the connection a moment later.
    Leave,
}

/// How responses are read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Reading {
    All,
    /// A byte every second.
    Slowly,
    Never,
}

/// The evidence that a kind of misbehavior took effect, on an otherwise idle node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Proof {
    Sent,
    Response,
    /// A successful response, or any response if the token does not allow the request.
    Success,
}

/// One way to misbehave.
#[derive(Debug, Clone)]
pub(super) struct Kind {
    pub name: String,
    /// The token that the request needs. The kind runs with it and with each weaker one.
    pub needs: Token,
    pub wire: Wire,
    pub request: Request,
    /// With [`Token::Many`], the secret for each HTTP/2 stream. `request` then has none.
    pub secrets: Vec<String>,
    pub then: Then,
    pub reading: Reading,
    pub proof: Proof,
    /// Connections to each node.
    pub connections: usize,
    /// Requests at once on a connection: HTTP/2 streams, or pipelined HTTP/1.1 requests.
    pub requests: usize,
    /// Mean pause before a request that has ended is sent again.
    pub pause: Duration,
}

impl Token {
    pub const ALL: [Self; 4] = [Self::None, Self::Reader, Self::Writer, Self::Many];

    pub fn name(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Reader => "reader",
            Self::Writer => "writer",
            Self::Many => "many",
        }
    }
}

impl Kind {
    /// Opens many requests and keeps them open.
    fn holding(name: impl Into<String>, needs: Token, wire: Wire, request: Request, then: Then) -> Self {
        let (connections, requests) = match wire {
            Wire::Http2 => (1, STREAMS),
            Wire::Http1 | Wire::Raw(_) => (8, 1),
        };
        Self {
            name: name.into(),
            needs,
            wire,
            request,
            secrets: Vec::new(),
            then,
            reading: Reading::All,
            proof: Proof::Sent,
            connections,
            requests,
            pause: Duration::from_secs(5),
        }
    }

    /// Sends complete requests again and again.
    fn flooding(name: impl Into<String>, needs: Token, wire: Wire, request: Request) -> Self {
        Self {
            proof: Proof::Response,
            connections: 2,
            requests: 1,
            pause: Duration::from_millis(500),
            ..Self::holding(name, needs, wire, request, Then::Finish)
        }
    }

    fn connections(self, connections: usize) -> Self {
        Self { connections, ..self }
    }

    fn requests(self, requests: usize) -> Self {
        Self { requests, ..self }
    }

    fn pause(self, pause: Duration) -> Self {
        Self { pause, ..self }
    }

    fn then(self, then: Then) -> Self {
        Self { then, ..self }
    }

    fn reading(self, reading: Reading) -> Self {
        Self { reading, ..self }
    }

    fn proof(self, proof: Proof) -> Self {
        Self { proof, ..self }
    }
}

pub(super) fn all() -> Vec<Kind> {
    [stalls(), floods(), idlers(), unread(), many_tokens()].concat()
}

fn stalls() -> Vec<Kind> {
    let raw = |name: &str, needs: Token, bytes: fn(&Request) -> Vec<u8>, then: Then| {
        Kind::holding(name, needs, Wire::Raw(bytes), calls::tail(), then)
    };
    let mut kinds = vec![
        raw("stall-preface", Token::None, frames::half_preface, Then::Stall),
        raw("stall-handshake", Token::None, frames::handshake, Then::Stall),
        raw(
            "stall-frame",
            Token::Reader,
            frames::unfinished_frame,
            Then::Stall,
        ),
        raw(
            "stall-head-http2",
            Token::Reader,
            frames::unfinished_headers,
            Then::Stall,
        ),
        raw(
            "stall-head-http1",
            Token::Reader,
            Request::http1_head,
            Then::Stall,
        ),
        raw("stall-head-drip", Token::Reader, Request::http1_head, Then::Drip),
    ];
    for (protocol, wire, append) in APPENDS {
        let large = append.large();
        for (how, len, then) in [
            ("body-start", BEGINNING, Then::Stall),
            ("body-end", large.body.len() - 1, Then::Stall),
            ("body-drip", BEGINNING, Then::Drip),
        ] {
            let name = format!("stall-{how}-{protocol}");
            kinds.push(Kind::holding(
                name,
                Token::Writer,
                wire,
                large.truncated(len),
                then,
            ));
        }
    }
    kinds
}

fn floods() -> Vec<Kind> {
    let raw = |name: &str, needs: Token, bytes: fn(&Request) -> Vec<u8>, request: Request| {
        let kind = Kind::flooding(name, needs, Wire::Raw(bytes), request);
        kind.then(Then::Leave).proof(Proof::Sent)
    };
    let upload =
        |name: &str, wire: Wire, request: Request| Kind::flooding(name, Token::Writer, wire, request);
    let brief = Duration::from_millis(50);
    let gzip = calls::compressed_json(Compression::Gzip, "gzip");
    let zstd = calls::compressed_json(Compression::Zstd, "zstd");
    let mut kinds = vec![
        raw("flood-connections", Token::None, |_| Vec::new(), calls::tail())
            .connections(32)
            .pause(brief),
        raw(
            "flood-pings",
            Token::None,
            frames::pings_and_settings,
            calls::tail(),
        ),
        raw(
            "flood-resets",
            Token::Reader,
            frames::resets,
            Read::Json.of(Wanted::Backlog),
        ),
        Kind::flooding("flood-pipelined", Token::Reader, Wire::Http1, calls::tail()).requests(50),
        Kind::flooding(
            "flood-metrics",
            Token::None,
            Wire::Http2,
            Request::get("/metrics"),
        )
        .requests(8),
        Kind::flooding(
            "flood-long-header",
            Token::Reader,
            Wire::Http1,
            calls::long_header(),
        ),
        Kind::flooding("flood-watched", Token::Reader, Wire::Http2, calls::watched()).requests(8),
        Kind::flooding("flood-queued", Token::Reader, Wire::Http2, calls::queued()).requests(8),
        Kind::flooding("flood-claims", Token::Writer, Wire::Http2, calls::claim(0))
            .requests(16)
            .proof(Proof::Success),
        Kind::flooding("flood-acks", Token::Writer, Wire::Http2, calls::ack()).requests(16),
        upload("flood-long-scope", Wire::Http1, calls::long_scope()),
        upload("flood-compressed-http1", Wire::Http1, gzip),
        upload("flood-compressed-http2", Wire::Http2, zstd).requests(4),
        upload("flood-compressed-s2s", Wire::Http2, calls::compressed_s2s()).requests(4),
    ];
    for (protocol, wire, read) in READS {
        let name = format!("flood-reads-{protocol}");
        let kind = Kind::flooding(name, Token::Reader, wire, read.of(Wanted::Record));
        let kind = kind.pause(brief).proof(Proof::Success);
        kinds.push(match wire {
            Wire::Http2 => kind.requests(16),
            Wire::Http1 | Wire::Raw(_) => kind,
        });
    }
    for (protocol, wire, append) in APPENDS {
        kinds.push(upload(&format!("flood-large-{protocol}"), wire, append.large()));
        kinds.push(upload(&format!("flood-long-list-{protocol}"), wire, append.long_list()).connections(1));
    }
    kinds
}

fn idlers() -> Vec<Kind> {
    let idle = |name: &str, needs: Token, wire: Wire, request: Request| {
        Kind::holding(name, needs, wire, request, Then::Wait).proof(Proof::Success)
    };
    let crowd = |kind: Kind| {
        kind.connections(CROWD)
            .requests(1)
            .pause(Duration::from_secs(3600))
    };
    let silent = idle(
        "idle-crowd-silent",
        Token::None,
        Wire::Raw(|_| Vec::new()),
        calls::tail(),
    );
    let follower = Read::Sse.of(Wanted::Nothing);
    let mut kinds = vec![
        crowd(silent).proof(Proof::Sent),
        crowd(idle(
            "idle-crowd-http1",
            Token::Reader,
            Wire::Http1,
            calls::tail(),
        )),
        crowd(idle(
            "idle-crowd-http2",
            Token::Reader,
            Wire::Http2,
            calls::tail(),
        )),
        crowd(idle("idle-crowd-sse", Token::Reader, Wire::Http1, follower)),
        crowd(idle(
            "idle-crowd-health-watch",
            Token::None,
            Wire::Http2,
            calls::health_watch(),
        )),
        idle("idle-claims", Token::Writer, Wire::Http2, calls::claim(55)).proof(Proof::Sent),
        idle(
            "idle-append-s2s-http1",
            Token::Writer,
            Wire::Http1,
            calls::s2s_session(0),
        )
        .then(Then::Stall),
        idle(
            "idle-append-s2s-http2",
            Token::Writer,
            Wire::Http2,
            calls::s2s_session(0),
        )
        .then(Then::Stall),
        idle(
            "idle-append-grpc",
            Token::Writer,
            Wire::Http2,
            calls::grpc_session(0),
        )
        .then(Then::Stall),
    ];
    for (protocol, wire, read) in READS {
        let kind = idle(
            &format!("idle-read-{protocol}"),
            Token::Reader,
            wire,
            read.of(Wanted::Nothing),
        );
        kinds.push(kind.proof(if read.is_session() {
            Proof::Success
        } else {
            Proof::Sent
        }));
    }
    kinds
}

fn unread() -> Vec<Kind> {
    let unread = |name: &str, needs: Token, wire: Wire, request: Request| {
        let kind = Kind::holding(name, needs, wire, request, Then::Wait);
        kind.reading(Reading::Never).proof(Proof::Success)
    };
    let acks = |name: &str, request: Request| {
        let kind = unread(name, Token::Writer, Wire::Http2, request);
        kind.then(Then::Stall).requests(8)
    };
    let backlog = Read::Json.of(Wanted::Backlog);
    let mut kinds = vec![
        unread(
            "unread-socket-http2",
            Token::Reader,
            Wire::Raw(frames::wide_windows),
            backlog,
        )
        .connections(2)
        .proof(Proof::Sent),
        unread(
            "unread-metrics",
            Token::None,
            Wire::Http2,
            Request::get("/metrics"),
        ),
        unread("unread-watched", Token::Reader, Wire::Http2, calls::watched()),
        acks("unread-acks-s2s", calls::s2s_session(200)),
        acks("unread-acks-grpc", calls::grpc_session(200)),
    ];
    for (protocol, wire, read) in READS {
        for (how, reading) in [("never", Reading::Never), ("slow", Reading::Slowly)] {
            let name = format!("unread-{how}-{protocol}");
            let kind = unread(&name, Token::Reader, wire, read.of(Wanted::Backlog)).reading(reading);
            kinds.push(match wire {
                // One response would fit into the kernel's buffers.
                Wire::Http1 if !read.is_session() => kind.requests(8),
                _ => kind,
            });
        }
    }
    kinds
}

/// A forwarder separates uploads by token, for up to 128 connections.
fn many_tokens() -> Vec<Kind> {
    let upload =
        |name: &str, request: Request| Kind::holding(name, Token::Many, Wire::Http2, request, Then::Stall);
    vec![
        upload("tokens-sessions", calls::s2s_session(0)).proof(Proof::Success),
        upload("tokens-bodies", Append::Json.large().truncated(BEGINNING)),
    ]
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_kind_has_a_name_of_its_own_in_a_group() {
        let mut names = BTreeSet::new();
        for kind in all() {
            assert!(
                GROUPS.iter().any(|group| kind.name.starts_with(group)),
                "{}",
                kind.name
            );
            assert!(kind.request.http2().is_ok(), "{}", kind.name);
            assert!(names.insert(kind.name.clone()), "{}", kind.name);
        }
    }
}
