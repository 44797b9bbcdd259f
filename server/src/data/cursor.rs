//! Reads a stream in order across lost connections, and never continues in another stream of the same name.

use millrace_api::command::StoredCommand;
use millrace_api::error::ErrorCode;
use millrace_api::json::StreamExport;
use millrace_api::position::SeqNum;
use millrace_api::proto::{ReadBatch, SequencedRecord};
use millrace_copy::error::{Error, Result};
use millrace_copy::remote::{Messages, Reader};
use prost::Message;
use reqwest::Method;

use super::connection::Stream;
use super::failure::{self, Retry, patiently};

/// The stream that had the name when the command started.
pub struct Source<'a> {
    pub stream: &'a Stream,
    identity: Option<u64>,
}

impl<'a> Source<'a> {
    pub async fn new(stream: &'a Stream) -> Result<Self> {
        Ok(Self {
            stream,
            identity: patiently(async || identity(stream).await).await?,
        })
    }

    /// Fails with [`Error::Deleted`] if the name no longer belongs to this stream.
    pub async fn check_identity(&self) -> Result<()> {
        if self.identity.is_some() && identity(self.stream).await? != self.identity {
            return Err(Error::Deleted);
        }
        Ok(())
    }

    /// Without an `end`, it follows the stream until that is closed.
    pub fn cursor(&self, next: SeqNum, end: Option<SeqNum>) -> Cursor<'_> {
        Cursor {
            source: self,
            next,
            end,
            range: None,
            live: None,
            retry: Retry::default(),
        }
    }
}

/// The stream's creation time, or its tag if the token may not list streams. `None` if the server tells neither.
async fn identity(stream: &Stream) -> Result<Option<u64>> {
    match stream
        .endpoint
        .stream_info(&stream.path.basin, &stream.path.stream)
        .await
    {
        Err(error) if error.has_code(ErrorCode::PermissionDenied) => {
            Ok(export(stream).await?.map(|it| it.tags.own))
        }
        info => Ok(info?.map(|it| it.created_at.0)),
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
    range: Option<Reader<'a>>,
    live: Option<Messages>,
    retry: Retry,
}

impl Cursor<'_> {
    /// The next records, which may be none while following. `None` at the end.
    pub async fn next(&mut self) -> failure::Result<Option<Vec<SequencedRecord>>> {
        let mut attempt = self.attempt().await;
        while let Err(error) = attempt {
            (self.range, self.live) = (None, None);
            match self.end {
                Some(_) => self.retry.after(error).await?,
                None => self.retry.forever_after(error).await?,
            }
            attempt = match self.source.check_identity().await {
                Ok(()) => self.attempt().await,
                Err(error) => Err(error),
            };
        }
        self.retry = Retry::default();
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
            let had_session = reader.has_session();
            let batch = reader.next_batch().await?;
            // A session stays with its stream, but each new request looks up the name again.
            if self.next < end && !(had_session && reader.has_session()) {
                self.source.check_identity().await?;
            }
            return Ok(batch);
        }
        let had_session = self.live.is_some();
        let session = match &mut self.live {
            Some(session) => session,
            None => {
                let request = stream
                    .api
                    .records_request(Method::GET, &format!("?seq_num={}", self.next))
                    .await?;
                self.live.insert(Messages::new(&stream.endpoint, request))
            }
        };
        if let Some(message) = session.next().await? {
            if !had_session {
                self.source.check_identity().await?;
            }
            let batch = ReadBatch::decode(message).map_err(|error| Error::Permanent(error.to_string()))?;
            return Ok(Some(batch.records));
        }
        // A session also ends normally when its server stops.
        self.end = export(stream).await?.and_then(|it| it.closed_at).map(|at| at + 1);
        Err(Error::Temporary("the server ended the session".to_owned()))
    }
}
