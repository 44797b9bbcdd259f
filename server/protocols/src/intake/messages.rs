//! Cuts a body of length-prefixed messages, of S2S or gRPC, so that decoders see only whole ones. They would reserve
//! the announced length for the others.
//!
//! Messages that arrive whole are passed on as they are; their connection counts them until more is asked for.

use bytes::{Buf, Bytes, BytesMut};
use millrace_api::error::ErrorCode;
use millrace_api::limits::{S2S_BODY_DECOMPRESSED_MAX, S2S_FRAME_LEN_MAX};
use millrace_api::s2s::Compression;
use millrace_api::s2s::decode::decompress;
use millrace_server_base::error::ServiceError;
use millrace_server_base::rpc::framing::{COMPRESSED, HEAD_LEN, message_len, put_head};

use super::{Intake, Unreceived};

/// Bytes of an S2S frame's length. Its flags follow.
const S2S_LENGTH_LEN: usize = 3;
/// The flags that say how an S2S frame is compressed.
const S2S_COMPRESSION: u8 = 0x60;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Framing {
    S2s,
    /// A gRPC call whose client may rest between messages.
    GrpcStream {
        len_max: usize,
    },
    /// A gRPC call of one message. It is due at once, and so is the end of the body.
    GrpcUnary {
        len_max: usize,
    },
}

/// The size of one or several messages.
#[derive(Debug, Default, Clone, Copy)]
struct Size {
    /// With the heads.
    len: usize,
    /// The most that one of them takes beside that, once it is decompressed.
    expansion: usize,
}

impl Framing {
    /// The size of the first message; `None` until its head is complete. Of a message that its decoder refuses by its
    /// length, only the head is waited for.
    fn first(self, bytes: &[u8]) -> Option<Size> {
        let plain = |len| Size { len, expansion: 0 };
        match self {
            Self::S2s => {
                let &[high, middle, low] = bytes.first_chunk::<S2S_LENGTH_LEN>()?;
                let len = u32::from_be_bytes([0, high, middle, low]) as usize;
                if len == 0 || len > S2S_FRAME_LEN_MAX {
                    return Some(plain(S2S_LENGTH_LEN));
                }
                let expansion = match *bytes.get(S2S_LENGTH_LEN)? & S2S_COMPRESSION {
                    0 => 0,
                    _ => S2S_BODY_DECOMPRESSED_MAX,
                };
                Some(Size {
                    len: S2S_LENGTH_LEN + len,
                    expansion,
                })
            }
            Self::GrpcStream { len_max } | Self::GrpcUnary { len_max } => {
                let len = message_len(bytes.first_chunk::<HEAD_LEN>()?);
                Some(plain(if len > len_max { HEAD_LEN } else { HEAD_LEN + len }))
            }
        }
    }

    /// The size of the whole messages at the front.
    fn whole(self, bytes: &[u8]) -> Size {
        let mut all = Size::default();
        while let Some(next) = self.first(&bytes[all.len..])
            && all.len + next.len <= bytes.len()
        {
            all.len += next.len;
            all.expansion = all.expansion.max(next.expansion);
        }
        all
    }

    fn decompressed_max(self) -> usize {
        match self {
            Self::S2s => S2S_BODY_DECOMPRESSED_MAX,
            Self::GrpcStream { len_max } | Self::GrpcUnary { len_max } => {
                len_max.min(S2S_BODY_DECOMPRESSED_MAX)
            }
        }
    }

    fn is_unary(self) -> bool {
        matches!(self, Self::GrpcUnary { .. })
    }
}

pub(crate) struct Messages {
    intake: Intake,
    framing: Framing,
    /// Of gRPC messages that have the flag.
    compression: Compression,
    /// The incomplete message.
    partial: Vec<u8>,
    /// What follows it.
    received: Bytes,
    has_ended: bool,
}

impl Messages {
    pub fn new(intake: Intake, framing: Framing) -> Self {
        Self {
            intake,
            framing,
            compression: Compression::None,
            partial: Vec::new(),
            received: Bytes::new(),
            has_ended: false,
        }
    }

    /// Hands gRPC messages on one at a time, decompressed.
    pub fn decompressing(self, compression: Compression) -> Self {
        Self { compression, ..self }
    }

    /// One or more whole messages, or the incomplete one that the body ends with. They count until the next call; those
    /// of a unary call for as long as they live. Cancel safe.
    pub async fn next(&mut self) -> Result<Option<Bytes>, Unreceived> {
        let is_unary = self.framing.is_unary();
        if self.partial.is_empty() && !is_unary {
            self.intake.reset();
        }
        let messages = self.collect().await?;
        let messages = messages.map(|it| self.decompressed(it)).transpose()?;
        Ok(match messages {
            Some(messages) if is_unary => Some(self.intake.attach_lease(messages)),
            messages => messages,
        })
    }

    fn is_compressed(&self, message: &[u8]) -> bool {
        self.compression != Compression::None && message.first() == Some(&COMPRESSED)
    }

    fn first(&self, bytes: &[u8]) -> Option<Size> {
        let mut size = self.framing.first(bytes)?;
        if self.is_compressed(bytes) {
            size.expansion = HEAD_LEN + self.framing.decompressed_max();
        }
        Some(size)
    }

    /// What can be handed on of `received`.
    fn whole(&self) -> Size {
        if self.compression == Compression::None {
            return self.framing.whole(&self.received);
        }
        let first = self.first(&self.received);
        first
            .filter(|size| size.len <= self.received.len())
            .unwrap_or_default()
    }

    fn decompressed(&mut self, message: Bytes) -> Result<Bytes, Unreceived> {
        if !self.is_compressed(&message) {
            return Ok(message);
        }
        let refused = |why: String| Unreceived::Refused(ServiceError::new(ErrorCode::BadProto, why));
        if message
            .first_chunk()
            .is_none_or(|head| HEAD_LEN + message_len(head) != message.len())
        {
            return Err(refused("the compressed message is truncated or too large".into()));
        }
        let body = decompress(self.compression, message.slice(HEAD_LEN..));
        let body = body.map_err(|error| refused(error.to_string()))?;
        let len_max = self.framing.decompressed_max();
        if body.len() > len_max {
            return Err(refused(format!(
                "the decompressed message exceeds {len_max} bytes"
            )));
        }
        let mut plain = BytesMut::with_capacity(HEAD_LEN + body.len());
        put_head(body.len(), &mut plain);
        plain.extend_from_slice(&body);
        self.intake.lease.shrink(plain.len());
        Ok(plain.freeze())
    }

    async fn collect(&mut self) -> Result<Option<Bytes>, Unreceived> {
        let is_unary = self.framing.is_unary();
        while !self.has_ended {
            if self.partial.is_empty() {
                let whole = self.whole();
                if whole.len > 0 {
                    let bytes = whole.expansion + if is_unary { whole.len } else { 0 };
                    self.intake.reserve(bytes, bytes).await?;
                    return Ok(Some(self.received.split_to(whole.len)));
                }
            }
            match self.first(&self.partial) {
                Some(size) if size.len == self.partial.len() => {
                    let bytes = size.len + size.expansion;
                    self.intake.reserve(bytes, bytes).await?;
                    break;
                }
                _ if self.received.is_empty() => {
                    // Even an empty rest keeps its buffer alive.
                    self.received = Bytes::new();
                    match self.intake.chunk(is_unary || !self.partial.is_empty()).await? {
                        Some(chunk) => self.received = chunk,
                        None => self.has_ended = true,
                    }
                }
                None => self.partial.push(self.received.get_u8()),
                Some(Size { len, expansion }) => {
                    let came = self.received.len().min(len - self.partial.len());
                    let bytes = &self.received[..came];
                    self.intake
                        .extend(&mut self.partial, bytes, len, expansion)
                        .await?;
                    self.received.advance(came);
                }
            }
        }
        let message = std::mem::take(&mut self.partial);
        Ok((!message.is_empty()).then(|| message.into()))
    }
}
