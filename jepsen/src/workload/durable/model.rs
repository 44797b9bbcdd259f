//! What a stream and its fork must answer when requests come one at a time.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

/// The two names of a history.
pub const SOURCE: usize = 0;
pub const FORK: usize = 1;
/// A message is a number that no other has. This one stands for a command record.
pub const COMMAND: u32 = 0;

#[derive(Debug, Clone, PartialEq)]
pub enum Request {
    /// With an offset, it forks the source there.
    Put(Body, Option<usize>),
    Post(Post),
    Delete,
    Head,
    /// Without an offset, from the first record that is not trimmed.
    Get(Option<usize>),
    LongPoll(usize),
    S2Append(Body),
    S2Trim(usize),
    S2Read(usize),
}

#[derive(Debug, Clone, Default, PartialEq)]
pub struct Body {
    pub messages: Range<u32>,
    pub closes: bool,
}

#[derive(Debug, Clone, Default, PartialEq)]
pub struct Post {
    pub body: Body,
    pub producer: Option<Producer>,
    pub stream_seq: Option<u32>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Hash)]
pub struct Producer {
    pub id: usize,
    pub epoch: usize,
    pub seq: usize,
}

/// `Stream-Next-Offset` and `Stream-Closed`.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct End {
    pub at: usize,
    pub is_closed: bool,
}

#[derive(Debug, Clone, PartialEq)]
pub enum Answer {
    Created(End),
    Exists(End),
    Conflict,
    Stored(End),
    /// With the producer's highest number.
    Duplicate(End, usize),
    Closed,
    StaleEpoch(usize),
    EpochNotAtZero,
    Gap(usize),
    StaleStreamSeq,
    Deleted,
    Missing,
    Trimmed,
    BeyondEnd,
    Messages(End, Vec<u32>),
    /// With the end of the batch.
    S2Stored(usize),
    /// With the number of the first one.
    S2Records(usize, Vec<u32>),
    /// It had no effect, and says nothing about the stream.
    Failed,
    /// It may take effect at any later time.
    Unknown,
    /// The protocol has no such answer.
    Invalid(String),
}

#[derive(Clone, Default, PartialEq, Hash)]
pub struct State {
    pub streams: [Option<Stream>; 2],
    /// The latest source had a fork, which may keep its name taken.
    was_forked: bool,
}

#[derive(Clone, Default, PartialEq, Hash)]
pub struct Stream {
    pub records: Vec<u32>,
    /// When the latest request began that extends its TTL.
    pub used_at: Duration,
    closed_at: Option<usize>,
    /// Records before this may be gone.
    trim: usize,
    forked_at: Option<usize>,
    /// The latest request of each, and where it ends.
    producers: BTreeMap<usize, (Producer, usize)>,
    stream_seq: Option<u32>,
}

impl Request {
    pub fn is_read(&self) -> bool {
        matches!(
            self,
            Self::Head | Self::Get(_) | Self::LongPoll(_) | Self::S2Read(_)
        )
    }
}

impl State {
    /// Carries the request out, and returns whether it can have this answer.
    pub fn step(&mut self, name: usize, request: &Request, answer: &Answer) -> bool {
        let expected = match (request, &mut self.streams[name]) {
            (Request::Put(..), None) if *answer == Answer::Conflict => return self.was_forked,
            (Request::Put(body, offset), None) => self.create(name, body, *offset),
            (_, None) => Answer::Missing,
            (Request::Put(body, offset), Some(stream)) => {
                if (stream.forked_at, stream.end().is_closed) == (*offset, body.closes) {
                    Answer::Exists(stream.end())
                } else {
                    Answer::Conflict
                }
            }
            (Request::Delete, stream) => {
                *stream = None;
                Answer::Deleted
            }
            (Request::Post(post), Some(stream)) => stream.post(post),
            (Request::S2Append(_), Some(stream)) if stream.end().is_closed => Answer::Closed,
            (Request::S2Append(body), Some(stream)) => {
                stream.push(body);
                Answer::S2Stored(stream.records.len())
            }
            (Request::S2Trim(point), Some(stream)) => {
                stream.records.push(COMMAND);
                stream.trim = stream.records.len().min(*point).max(stream.trim);
                Answer::S2Stored(stream.records.len())
            }
            (read, Some(stream)) => return stream.shows(read, answer),
        };
        expected == *answer
    }

    fn create(&mut self, name: usize, body: &Body, forked_at: Option<usize>) -> Answer {
        let mut stream = Stream {
            forked_at,
            ..Stream::default()
        };
        if let Some(at) = forked_at {
            let Some(source) = self.streams[SOURCE].as_ref().filter(|it| at <= it.end().at) else {
                return Answer::Failed;
            };
            (stream.records, stream.trim) = (source.records[..at].to_vec(), source.trim.min(at));
        }
        stream.push(body);
        self.was_forked = forked_at.is_some();
        Answer::Created(self.streams[name].insert(stream).end())
    }
}

impl Stream {
    fn end(&self) -> End {
        End {
            at: self.closed_at.unwrap_or(self.records.len()),
            is_closed: self.closed_at.is_some(),
        }
    }

    fn push(&mut self, body: &Body) {
        self.records.extend(body.messages.clone());
        if body.closes {
            self.closed_at = Some(self.records.len());
            self.records.push(COMMAND);
        }
    }

    fn post(&mut self, post: &Post) -> Answer {
        let end = self.end();
        let known = post.producer.and_then(|it| self.producers.get(&it.id).copied());
        match (post.producer, known) {
            (Some(new), Some((last, at))) if new.epoch == last.epoch && new.seq <= last.seq => {
                let at = self.closed_at.unwrap_or(at);
                Answer::Duplicate(End { at, ..end }, last.seq)
            }
            (None, _) if end.is_closed && post.body.messages.is_empty() => Answer::Stored(end),
            _ if end.is_closed => Answer::Closed,
            (Some(new), None) if new.seq > 0 => Answer::Gap(0),
            (Some(new), Some((last, _))) if new.epoch < last.epoch => Answer::StaleEpoch(last.epoch),
            (Some(new), Some((last, _))) if new.epoch > last.epoch && new.seq > 0 => Answer::EpochNotAtZero,
            (Some(new), Some((last, _))) if new.seq > last.seq + 1 => Answer::Gap(last.seq + 1),
            _ if post.stream_seq.is_some() && post.stream_seq <= self.stream_seq => Answer::StaleStreamSeq,
            (producer, _) => {
                self.push(&post.body);
                self.stream_seq = self.stream_seq.max(post.stream_seq);
                self.producers
                    .extend(producer.map(|it| (it.id, (it, self.records.len()))));
                Answer::Stored(self.end())
            }
        }
    }

    fn shows(&self, read: &Request, answer: &Answer) -> bool {
        use Request::{Get, Head, LongPoll, S2Read};
        let messages = |range: Range<usize>| {
            let records = self.records.get(range)?.iter().copied();
            Some(records.filter(|it| *it != COMMAND).collect::<Vec<_>>())
        };
        match (read, answer) {
            (Head, Answer::Exists(end)) => *end == self.end(),
            (Get(Some(from)) | LongPoll(from), Answer::BeyondEnd) => *from > self.end().at,
            (Get(Some(from)) | LongPoll(from), Answer::Trimmed) => *from < self.trim.min(self.end().at),
            (Get(None), Answer::Trimmed) => self.trim > 0,
            // Only a long poll may stop before the end, and then it does not say "closed".
            (_, Answer::Messages(end, _))
                if *end != self.end() && (end.is_closed || matches!(read, Get(_))) =>
            {
                false
            }
            (Get(Some(from)) | LongPoll(from), Answer::Messages(end, got)) => {
                messages(*from..end.at).as_ref() == Some(got)
            }
            (Get(None), Answer::Messages(end, got)) => {
                messages(0..end.at).is_some_and(|all| all.ends_with(got))
                    && messages(self.trim..end.at).is_none_or(|kept| got.ends_with(&kept))
            }
            (S2Read(from), Answer::S2Records(first, got)) => {
                (*from..=self.trim.max(*from)).contains(first)
                    && self
                        .records
                        .get(*first..)
                        .is_some_and(|rest| rest.starts_with(got))
            }
            _ => false,
        }
    }
}
