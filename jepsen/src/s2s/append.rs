//! An append session over S2S and HTTP/2, as S2's SDKs open it. Nothing is ever sent again.

use std::io;

use bytes::{Bytes, BytesMut};
use h2::{RecvStream, SendStream};
use millrace_api::error::ErrorCode;
use millrace_api::proto;
use millrace_api::s2s::{Compression, Frame, FrameDecoder, Reconnect, encode_message};
use prost::Message;
use tokio::task::JoinSet;

use super::Way;

/// An open session. Dropping it closes its connection.
pub struct AppendSession {
    inputs: SendStream<Bytes>,
    answers: RecvStream,
    received: Bytes,
    decoder: FrameDecoder,
    _connection: JoinSet<()>,
}

/// The server's answer to the oldest unacknowledged input.
#[derive(Debug)]
pub enum Answer {
    /// It is durable, and ends before this sequence number.
    Ack(u64),
    /// The session has ended. The code applies to every unacknowledged input; `None` if it is missing or unknown.
    Ended(Option<ErrorCode>),
}

impl AppendSession {
    /// Opens a session; `None` if the node refuses it. No name may need an escape.
    ///
    /// # Errors
    /// A connection that cannot be made, or that breaks.
    pub async fn open(way: &Way, basin: &str, stream: &str) -> io::Result<Option<Self>> {
        let handshake = h2::client::handshake((way.connect)().await?);
        let (sender, connection) = handshake.await.map_err(io::Error::other)?;
        let mut tasks = JoinSet::new();
        // The stream reports a broken connection.
        tasks.spawn(async move { drop(connection.await) });
        let mut request = http::Request::post(format!("http://node/v1/streams/{stream}/records"))
            .header("s2-basin", basin)
            .header("content-type", "s2s/proto");
        if let Some(token) = way.access_token {
            request = request.header("authorization", format!("Bearer {token}"));
        }
        let request = request.body(()).map_err(io::Error::other)?;
        let mut sender = sender.ready().await.map_err(io::Error::other)?;
        let (response, inputs) = sender.send_request(request, false).map_err(io::Error::other)?;
        let response = response.await.map_err(io::Error::other)?;
        Ok(response.status().is_success().then(|| Self {
            inputs,
            answers: response.into_body(),
            received: Bytes::new(),
            decoder: FrameDecoder::new(),
            _connection: tasks,
        }))
    }

    /// Queues one input. If the session has ended, [`next`](Self::next) says why.
    pub fn send(&mut self, bodies: Vec<String>) {
        let record = |body: String| proto::AppendRecord {
            body: body.into(),
            ..proto::AppendRecord::default()
        };
        let input = proto::AppendInput {
            records: bodies.into_iter().map(record).collect(),
            ..proto::AppendInput::default()
        };
        let parts = encode_message(
            &[input.encode_to_vec().into()],
            Compression::None,
            Reconnect::NotAdvised,
        );
        let frame = BytesMut::from_iter(parts.expect("the batch is small").concat());
        drop(self.inputs.send_data(frame.freeze(), false));
    }

    /// The next answer. Cancel safe.
    ///
    /// # Errors
    /// A connection that breaks; [`io::ErrorKind::InvalidData`] if the server breaks the protocol.
    pub async fn next(&mut self) -> io::Result<Answer> {
        loop {
            match self.decoder.decode(&mut self.received).map_err(invalid)? {
                Some(Frame::Message(ack)) => {
                    let end = proto::AppendAck::decode(ack).map_err(invalid)?.end;
                    return Ok(Answer::Ack(
                        end.ok_or_else(|| invalid("an ack without an end"))?.seq_num,
                    ));
                }
                Some(Frame::Terminal { body, .. }) => {
                    let error: serde_json::Value = serde_json::from_slice(&body).map_err(invalid)?;
                    let code = ErrorCode::ALL.iter().find(|code| error["code"] == code.as_str());
                    return Ok(Answer::Ended(code.copied()));
                }
                None => {}
            }
            let Some(data) = self.answers.data().await else {
                return Ok(Answer::Ended(None));
            };
            self.received = data.map_err(io::Error::other)?;
            let released = self.answers.flow_control().release_capacity(self.received.len());
            released.map_err(io::Error::other)?;
        }
    }
}

fn invalid(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}
