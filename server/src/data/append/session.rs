//! One append session of `millrace append`, also through a proxy that forwards only complete requests.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use millrace_api::position::SeqNum;
use millrace_api::proto::AppendAck;
use millrace_http_client::{Error, Frames, Messages, Result};
use prost::Message;
use reqwest::Version;
use tokio::time::Instant;

use crate::data::connection::Stream;
use crate::data::cursor::Source;
use crate::data::note;

/// A session that is not accepted within this time is taken to be held back by a proxy.
const ACCEPT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a session takes batches. Proxies cut long requests, which would leave the batches in flight in doubt.
const INPUT_TIME: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub enum Mode {
    #[default]
    Pipelined,
    /// Each session has one batch, and its request ends before the response is awaited.
    OneBatch,
}

impl Mode {
    /// The most batches that may await their acknowledgement.
    pub fn in_flight_max(self) -> usize {
        match self {
            Self::Pipelined => 256,
            Self::OneBatch => 1,
        }
    }
}

pub struct Session {
    mode: Mode,
    frames: Frames,
    acks: Messages,
    /// `None` once the input has ended.
    input_until: Option<Instant>,
}

impl Session {
    /// Finds the mode that works. In either, the server has accepted a session and so created a missing stream.
    pub async fn first(stream: &Stream) -> Result<(Mode, Option<Self>)> {
        let mut session = Self::new(stream, Mode::Pipelined).await?;
        // Even with `grpc_pass`, nginx holds the headers back until the first acknowledgement.
        if stream.endpoint.version == Version::HTTP_2 && !stream.endpoint.is_nginx {
            if let Ok(opened) = tokio::time::timeout(ACCEPT_TIMEOUT, session.acks.open()).await {
                return opened.map(|()| (Mode::Pipelined, Some(session)));
            }
            note(
                "millrace: warning: no answer yet, so a proxy may be buffering requests; sending one batch at a time",
            );
        }
        session.frames.close_channel();
        session.acks.next().await?;
        Ok((Mode::OneBatch, None))
    }

    /// Sends no record, so a failure here leaves nothing in doubt. `end` follows the last record that was appended.
    pub async fn open(source: &Source<'_>, end: SeqNum, mode: Mode) -> Result<Self> {
        source.check_identity(end).await?;
        let mut session = Self::new(source.stream, mode).await?;
        if mode == Mode::Pipelined {
            session.acks.open().await?;
        } else if source.tag().is_none() {
            // An outage would leave a batch in doubt. The check of a tag finds one, and otherwise an empty session.
            session.frames.close_channel();
            session.acks.next().await?;
            return Self::new(source.stream, mode).await;
        }
        Ok(session)
    }

    async fn new(stream: &Stream, mode: Mode) -> Result<Self> {
        let (frames, acks) = stream.api.append_session(mode.in_flight_max()).await?;
        Ok(Self {
            mode,
            frames,
            acks,
            input_until: Some(Instant::now() + INPUT_TIME),
        })
    }

    /// When to call [`end_input`](Self::end_input). `None` if the session takes no more batches.
    pub fn input_until(&self) -> Option<Instant> {
        self.input_until
    }

    /// Ends the request. The batches that were sent are still acknowledged.
    pub fn end_input(&mut self) {
        self.frames.close_channel();
        self.input_until = None;
    }

    pub fn send(&mut self, frame: &Bytes) {
        // The queue holds all batches in flight. So this fails only if the session has ended, and its response says why.
        let _ = self.frames.try_send(Ok(frame.clone()));
        if self.mode == Mode::OneBatch {
            self.end_input();
        }
    }

    /// Lets the connection be used again.
    pub async fn close(self) {
        self.acks.close().await;
    }

    /// The sequence numbers of the next batch. Cancel safe.
    pub async fn next_ack(&mut self) -> Result<Range<SeqNum>> {
        let message = self
            .acks
            .next()
            .await?
            .ok_or_else(|| Error::Temporary("the server ended the session".to_owned()))?;
        let range = AppendAck::decode(message)
            .ok()
            .and_then(|ack| Some(ack.start?.seq_num..ack.end?.seq_num));
        range.ok_or_else(|| Error::Permanent("the server sent an invalid acknowledgement".to_owned()))
    }
}
