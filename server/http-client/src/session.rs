//! Read and append sessions, in S2S frames.

use std::convert::Infallible;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use futures::channel::mpsc;
use millrace_api::json::TailResponse;
use millrace_api::position::SeqNum;
use millrace_api::proto::{AppendAck, SequencedRecord};
use millrace_api::s2s::FrameError;
use prost::Message;
use reqwest::{Body, Method, Response};
use tokio::time::Instant;

use super::{Messages, Request, Shared, StreamApi, Transport};
use crate::error::{Error, Result};
use crate::records;

const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

impl Transport for Shared {
    type Body = Response;
    type Error = Error;

    async fn chunk(&self, body: &mut Response) -> Result<Option<Bytes>> {
        self.in_time(body.chunk()).await
    }

    fn refused(&self, status: u16, body: Bytes) -> Error {
        Error::refused(self.side, status, body)
    }

    fn malformed(&self, error: FrameError) -> Error {
        self.invalid(error)
    }
}

impl Messages {
    /// Waits briefly for the end of a session that is complete. Dropping it earlier resets its HTTP/2 stream, and many
    /// resets close a connection.
    pub async fn close(mut self) {
        let _ = tokio::time::timeout(CLOSE_TIMEOUT, self.next()).await;
    }

    /// Waits for the acknowledgement of an append session's next batch, which must end at `end`.
    pub async fn acknowledged(&mut self, end: SeqNum) -> Result<()> {
        let Some(message) = self.next().await? else {
            return Err(Error::Temporary(
                "the target ended an append session early".to_owned(),
            ));
        };
        let ack = AppendAck::decode(message).map_err(|error| self.transport.invalid(error))?;
        if ack.end.is_none_or(|acknowledged| acknowledged.seq_num != end) {
            return Err(self
                .transport
                .invalid("an append was acknowledged at another sequence number"));
        }
        Ok(())
    }
}

/// Takes the frames of an append session. Dropping it ends the session's input.
pub type Frames = mpsc::Sender<std::result::Result<Bytes, Infallible>>;

impl StreamApi {
    /// The session starts when its first acknowledgement is awaited. `queued` frames can wait to be sent.
    pub async fn append_session(&self, queued: usize) -> Result<(Frames, Messages)> {
        let (frames, body): (Frames, _) = mpsc::channel(queued);
        let request = self.records_request(Method::POST, "").await?;
        Ok((frames, self.session(request.body(Body::wrap_stream(body)))))
    }

    /// A read session without an end. It starts when its first message is awaited.
    pub async fn follow(&self, from: SeqNum) -> Result<Messages> {
        let query = format!("?seq_num={from}");
        Ok(self.session(self.records_request(Method::GET, &query).await?))
    }

    fn session(&self, request: Request<'_>) -> Messages {
        let endpoint = self.endpoint.clone();
        let request = request.header("content-type", "s2s/proto").builder;
        Messages::new(endpoint.clone(), async move { endpoint.send(request).await })
    }
}

/// Reads the records of a range that are still there. The range must end at or before the tail.
pub struct Reader<'a> {
    stream: &'a StreamApi,
    rest: Range<SeqNum>,
    session: Option<Messages>,
    /// If not, each batch takes a request.
    pub uses_sessions: bool,
    /// The most records to ask of one session, which sends them before they are needed.
    pub session_records_max: u64,
}

impl<'a> Reader<'a> {
    pub fn new(stream: &'a StreamApi, range: Range<SeqNum>) -> Self {
        Self {
            stream,
            rest: range,
            session: None,
            uses_sessions: true,
            session_records_max: u64::MAX,
        }
    }

    /// Whether the session that delivered the last batch is still open.
    pub fn has_session(&self) -> bool {
        self.session.is_some()
    }

    /// The next consecutive records, at least one. There may be a gap before them.
    pub async fn next_batch(&mut self) -> Result<Option<Vec<SequencedRecord>>> {
        if self.rest.is_empty() {
            if let Some(session) = self.session.take() {
                session.close().await;
            }
            return Ok(None);
        }
        let mut batch = match self.session_batch().await? {
            Some(batch) => batch,
            // The end of a session proves nothing: the server may be stopping.
            None => {
                self.session = None;
                self.stream
                    .read(self.rest.start, self.rest.end - self.rest.start)
                    .await?
            }
        };
        if batch.first().is_some_and(|first| first.seq_num < self.rest.start) {
            return Err(self
                .stream
                .endpoint
                .invalid("a read returned records before its start"));
        }
        let usable = records::consecutive(&batch, self.rest.end);
        if usable < batch.len() {
            batch.truncate(usable);
            self.session = None;
        }
        self.rest.start = batch.last().map_or(self.rest.end, |last| last.seq_num + 1);
        Ok((!batch.is_empty()).then_some(batch))
    }

    async fn session_batch(&mut self) -> Result<Option<Vec<SequencedRecord>>> {
        if !self.uses_sessions {
            return Ok(None);
        }
        let (stream, Range { start, end }) = (self.stream, self.rest.clone());
        let session = match self.session.take() {
            Some(session) => session,
            None => stream.session(
                stream
                    .read_request(start, self.session_records_max.min(end - start))
                    .await?,
            ),
        };
        let session = self.session.insert(session);
        let deadline = Instant::now() + super::TIMEOUT;
        loop {
            let message = match session.next().await {
                Err(error) if error.status() == Some(TailResponse::UNREADABLE_STATUS) => None,
                message => message?,
            };
            match message.map(|message| stream.decode_batch(message)).transpose()? {
                // A heartbeat. The records exist, so they should come.
                Some(batch) if batch.is_empty() && Instant::now() < deadline => {}
                Some(batch) if batch.is_empty() => {
                    let side = stream.endpoint.side;
                    return Err(Error::Temporary(format!(
                        "the {side} sends heartbeats, but no records"
                    )));
                }
                batch => return Ok(batch),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use futures::{StreamExt, stream};
    use millrace_api::name::{BasinName, StreamName};

    use super::super::{Endpoint, TIMEOUT};
    use super::*;
    use crate::error::Side;

    #[tokio::test(start_paused = true)]
    async fn a_source_that_sends_only_heartbeats_is_given_up() {
        let endpoint = Arc::new(Endpoint {
            side: Side::Source,
            url: String::new(),
            basin_url: String::new(),
            version: reqwest::Version::HTTP_2,
            is_nginx: false,
            clients: Vec::new(),
            turn: 0.into(),
        });
        let heartbeats = stream::iter(0..100).then(async |_| {
            tokio::time::sleep(TIMEOUT / 10).await;
            // A frame with an empty message.
            Ok::<_, Infallible>(Bytes::from_static(&[0, 0, 1, 0]))
        });
        let (basin, name) = (BasinName::new("basin-one"), StreamName::new("s"));
        let stream = StreamApi::new(&endpoint, &basin.unwrap(), &name.unwrap());
        let mut reader = Reader::new(&stream, 0..1);
        let response = Response::from(hyper::Response::new(Body::wrap_stream(heartbeats)));
        reader.session = Some(Messages::new(endpoint, async { Ok(response) }));
        let error = reader.session_batch().await.unwrap_err();
        assert!(matches!(error, Error::Temporary(why) if why.contains("no records")));
    }
}
