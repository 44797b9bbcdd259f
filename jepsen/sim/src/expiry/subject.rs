//! Records, streams and tokens with a lifetime, and the requests that create, use and probe them.

use std::fmt;
use std::time::Duration;

use rand::Rng;
use rand::rngs::SmallRng;

use crate::clients::BASIN;
use crate::tenants::{Answer, Door, ROOT};
use crate::{ambient, trace};

const RECORDS: &str = r#"{"records": [{"body": "1"}]}"#;

#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Kind {
    /// Under age retention.
    Record,
    /// A stream with delete-on-empty.
    Empty,
    Token,
    ExpiresAt,
    /// `None`: the stream is idle from the start.
    Ttl(Option<Access>),
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Access {
    Post,
    Get,
    LongPoll,
    S2Append,
    S2Wait,
    S2Follow,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Presence {
    Exists,
    Gone,
    Unknown,
}

pub struct Subject {
    pub kind: Kind,
    pub life: Duration,
    /// Its life began no earlier.
    pub since: Duration,
    name: String,
    /// The token of its requests.
    secret: String,
}

impl Kind {
    pub fn draw(has_tokens: bool, rng: &mut SmallRng) -> Self {
        use Access::{Get, LongPoll, Post, S2Append, S2Follow, S2Wait};
        let accesses = [Post, Post, Get, LongPoll, S2Append, S2Wait, S2Follow];
        match rng.random_range(0..10) {
            0 => Self::Record,
            1 => Self::Empty,
            2 => Self::ExpiresAt,
            3 if has_tokens => Self::Token,
            _ => Self::Ttl(accesses.get(rng.random_range(0..=accesses.len())).copied()),
        }
    }
}

impl Subject {
    /// `None` if that fails or is in doubt.
    pub async fn create(kind: Kind, number: u64, secs: u64, door: &Door) -> Option<Self> {
        let name = format!("watched-life-{number}");
        let mut subject = Self {
            kind,
            life: Duration::from_secs(secs),
            since: match kind {
                Kind::Token | Kind::ExpiresAt => Duration::from_secs(trace::now().as_secs() + 1),
                _ => trace::now(),
            },
            name: name.clone(),
            secret: ROOT.to_owned(),
        };
        let end = ambient::rfc3339(subject.since + subject.life);
        let s2 = |config| (format!("PUT /v1/streams/{name}"), String::new(), config);
        let durable = |header| (format!("PUT {}", subject.url()), header, String::new());
        let (request, headers, body) = match kind {
            Kind::Record => s2(format!(r#"{{"retention_policy": {{"age": {secs}}}}}"#)),
            Kind::Empty => s2(format!(r#"{{"delete_on_empty": {{"min_age_secs": {secs}}}}}"#)),
            Kind::ExpiresAt => durable(format!("stream-expires-at: {end}\r\n")),
            Kind::Ttl(_) => durable(format!("stream-ttl: {secs}\r\n")),
            Kind::Token => (
                "POST /v1/access-tokens".to_owned(),
                String::new(),
                format!(
                    r#"{{"id": "{name}", "expires_at": "{end}", "scope": {{"basins": {{"prefix": ""}}, "ops": ["list-basins"]}}}}"#
                ),
            ),
        };
        let answer = subject.ask(door, &request, &headers, &body).await;
        let answer = answer.filter(|it| it.status == 201)?;
        match kind {
            // {"access_token":"…"}
            Kind::Token => subject.secret = answer.body.split('"').nth(3)?.into(),
            Kind::Record => {
                subject.since = trace::now();
                let found = subject.access(Access::S2Append, door).await;
                found.filter(|it| *it == Presence::Exists)?;
            }
            _ => {}
        }
        Some(subject)
    }

    /// Does not extend its life.
    pub async fn probe(&self, door: &Door) -> Presence {
        let request = match self.kind {
            Kind::Record => format!("GET {}?seq_num=0", self.s2_url()),
            Kind::Empty => format!("GET {}/tail", self.s2_url()),
            Kind::Token => "GET /v1/basins".to_owned(),
            Kind::ExpiresAt | Kind::Ttl(_) => format!("HEAD {}", self.url()),
        };
        let Some(answer) = self.ask(door, &request, "", "").await else {
            return Presence::Unknown;
        };
        match (self.kind, answer.status) {
            (Kind::Token, 401) | (Kind::Record, 416) => Presence::Gone,
            (Kind::Record, 200) if answer.body.contains(r#""records":[]"#) => Presence::Gone,
            _ => presence(&answer),
        }
    }

    /// `None` without an answer.
    pub async fn access(&self, access: Access, door: &Door) -> Option<Presence> {
        let (url, s2_url) = (self.url(), self.s2_url());
        let wait = format!("GET {s2_url}?seq_num=0&wait=7");
        let (request, headers, body) = match access {
            Access::Post => (format!("POST {url}"), "", "1"),
            Access::Get => (format!("GET {url}"), "", ""),
            Access::LongPoll => (format!("GET {url}?live=long-poll&offset=now"), "", ""),
            Access::S2Append => (format!("POST {s2_url}"), "", RECORDS),
            Access::S2Wait => (wait, "", ""),
            Access::S2Follow => (wait, "accept: text/event-stream\r\n", ""),
        };
        let answer = self.ask(door, &request, headers, body).await?;
        assert!(!matches!(answer.status, 400 | 422), "{request}: {}", answer.body);
        Some(presence(&answer))
    }

    async fn ask(&self, door: &Door, request: &str, headers: &str, body: &str) -> Option<Answer> {
        let headers = format!("s2-basin: {BASIN}\r\n{headers}");
        door.ask_with(&self.secret, request, &headers, body).await.ok()
    }

    fn url(&self) -> String {
        format!("/b/{BASIN}/v1/stream/{}", self.name)
    }

    fn s2_url(&self) -> String {
        format!("/v1/streams/{}/records", self.name)
    }
}

fn presence(answer: &Answer) -> Presence {
    match answer.status {
        200 | 204 => Presence::Exists,
        404 | 410 => Presence::Gone,
        409 if answer.body.contains("stream_deletion_pending") => Presence::Gone,
        _ => Presence::Unknown,
    }
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({:?}, {:?})", self.name, self.kind, self.life)
    }
}
