//! Reads a stream in order across lost connections, and never continues in another stream of the same name.

use std::cell::Cell;
use std::time::Duration;

use millrace_api::command::StoredCommand;
use millrace_api::durable::ContentType;
use millrace_api::error::ErrorCode;
use millrace_api::json::{Rfc3339, StreamExport, StreamInfo};
use millrace_api::position::SeqNum;
use millrace_api::proto::{ReadBatch, SequencedRecord};
use millrace_http_client::{Error, Messages, Reader, Resend, Result, if_found};
use prost::Message;

use super::connection::Stream;
use super::failure;
use super::retry::Backoff;

/// The stream that had the name when the command started.
pub struct Source<'a> {
    pub stream: &'a Stream,
    /// `None` if the token may not list streams.
    created_at: Option<Rfc3339>,
    /// Changes when records are lost, as in a restore. `None` on other servers, or if the token may not read.
    tag: Cell<Option<u64>>,
    /// `None` if the token may not see it.
    pub content_type: Option<ContentType>,
}

impl<'a> Source<'a> {
    pub async fn new(stream: &'a Stream) -> Result<Self> {
        let both = async || tokio::try_join!(info(stream), export(stream));
        let (info, export) = stream.query(both).await?;
        Ok(Self {
            stream,
            created_at: info.as_ref().map(|it| it.created_at),
            tag: Cell::new(export.as_ref().map(|it| it.tags.own)),
            content_type: export
                .map(|it| it.content_type)
                .or(info.map(|it| it.durable.content_type.unwrap_or_default())),
        })
    }

    /// The stream that a list showed, if it still has the name. `tag` is from an earlier read of it, up to `next`.
    pub async fn listed(
        stream: &'a Stream,
        info: &StreamInfo,
        tag: Option<u64>,
        next: SeqNum,
    ) -> Result<Self> {
        let source = Self {
            stream,
            created_at: Some(info.created_at),
            tag: Cell::new(tag),
            content_type: None,
        };
        let current = match tag {
            Some(_) => None,
            None => stream
                .query(async || export(stream).await)
                .await?
                .map(|it| it.tags.own),
        };
        if current.is_none() || current != listed_tag(info) {
            stream.query(async || source.check_identity(next).await).await?;
        }
        source.tag.update(|tag| tag.or(current));
        Ok(source)
    }

    pub fn tag(&self) -> Option<u64> {
        self.tag.get()
    }

    /// Fails if the name no longer belongs to this stream, or if the stream has lost records before `end`.
    pub async fn check_identity(&self, end: SeqNum) -> Result<()> {
        let Some(tag) = self.tag.get() else {
            if self.created_at.is_some()
                && info(self.stream).await?.map(|it| it.created_at) != self.created_at
            {
                return Err(Error::Deleted);
            }
            return Ok(());
        };
        let export = if_found(self.stream.api.export(false).await)?;
        let tags = export.ok_or(Error::Deleted)?.tags;
        if !tags.continues(tag, 0) {
            return Err(Error::Deleted);
        }
        if !tags.continues(tag, end) {
            return Err(Error::Permanent(format!(
                "the stream has lost records before {end} while the command ran, through a restore or a damaged \
                 store; read it again from an earlier position"
            )));
        }
        self.tag.set(Some(tags.own));
        Ok(())
    }

    /// Without an `end`, it follows the stream until that is closed.
    pub fn cursor(&self, next: SeqNum, end: Option<SeqNum>) -> Cursor<'_> {
        Cursor {
            source: self,
            next,
            end,
            wanted: u64::MAX,
            range: None,
            live: None,
            backoff: Backoff::default(),
        }
    }
}

/// Equals [`Source::tag`] unless the stream is a fork, or was restored.
pub fn listed_tag(info: &StreamInfo) -> Option<u64> {
    u64::from_str_radix(info.tag.as_ref()?, 16).ok()
}

/// `None` also if the token may not list streams.
async fn info(stream: &Stream) -> Result<Option<StreamInfo>> {
    match stream
        .endpoint
        .stream_info(&stream.path.basin, &stream.path.stream)
        .await
    {
        Err(error) if error.has_code(ErrorCode::PermissionDenied) => Ok(None),
        info => info,
    }
}

/// `None` from a server without this route, whose streams cannot be closed either.
async fn export(stream: &Stream) -> Result<Option<StreamExport>> {
    match stream.api.export(false).await {
        Err(error) if error.status().is_some() && !error.is_temporary() => Ok(None),
        export => export.map(Some),
    }
}

pub struct Cursor<'a> {
    source: &'a Source<'a>,
    next: SeqNum,
    end: Option<SeqNum>,
    /// How many records the caller expects to take before `end`. It gets more if it goes on.
    pub wanted: u64,
    range: Option<Reader<'a>>,
    live: Option<Messages>,
    backoff: Backoff,
}

impl Cursor<'_> {
    /// The next records, which may be none while following. `None` at the end.
    pub async fn next(&mut self) -> failure::Result<Option<Vec<SequencedRecord>>> {
        let mut attempt = self.attempt().await;
        while let Err(error) = attempt {
            (self.range, self.live) = (None, None);
            let limit = self.end.map_or(Duration::MAX, |_| self.source.stream.retry_for);
            self.backoff.after(error, Resend::Idempotent, limit).await?;
            attempt = match self.source.check_identity(self.end.unwrap_or(self.next)).await {
                Ok(()) => self.attempt().await,
                Err(error) => Err(error),
            };
        }
        self.backoff = Backoff::default();
        let records = attempt?;
        if let Some(last) = records.iter().flatten().next_back() {
            self.next = last.seq_num + 1;
            if StoredCommand::of(last) == Some(StoredCommand::Close) {
                self.end.get_or_insert(self.next);
            }
        }
        Ok(records)
    }

    async fn attempt(&mut self) -> Result<Option<Vec<SequencedRecord>>> {
        let stream = self.source.stream;
        if let Some(end) = self.end {
            let reader = self
                .range
                .get_or_insert_with(|| Reader::new(&stream.api, self.next..end));
            reader.uses_sessions = stream.uses_sessions;
            reader.session_records_max = self.wanted;
            let had_session = reader.has_session();
            let batch = reader.next_batch().await?;
            // A session stays with its stream, but each new request looks up the name again.
            if self.next < end && !(had_session && reader.has_session()) {
                self.source.check_identity(end).await?;
            }
            return Ok(batch);
        }
        let had_session = self.live.is_some();
        let session = match &mut self.live {
            Some(session) => session,
            None => self.live.insert(stream.api.follow(self.next).await?),
        };
        if let Some(message) = session.next().await? {
            if !had_session {
                self.source.check_identity(self.next).await?;
            }
            let batch = ReadBatch::decode(message).map_err(|error| Error::Permanent(error.to_string()))?;
            return Ok(Some(batch.records));
        }
        // A session also ends normally when its server stops.
        self.end = export(stream).await?.and_then(|it| it.closed_at).map(|at| at + 1);
        Err(Error::Temporary("the server ended the session".to_owned()))
    }
}
