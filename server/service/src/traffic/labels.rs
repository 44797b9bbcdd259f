//! What requests are told apart by. Each set is fixed, so that counters are found by index.

use millrace_api::access::Operation;
use millrace_api::error::ErrorCode;
use millrace_server_base::error::ServiceError;

/// What a request asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    Unary(Operation),
    AppendSession,
    ReadSession,
    /// A claim, or another change of a queue.
    Queue,
    /// No operation of the API, or none that is known yet.
    Other,
}

impl Action {
    pub(super) const APPEND: Self = Self::Unary(Operation::Append);
    pub(super) const COUNT: usize = Operation::ALL.len() + 4;

    pub(super) fn all() -> impl Iterator<Item = Self> {
        let unary = Operation::ALL.iter().copied().map(Self::Unary);
        unary.chain([Self::AppendSession, Self::ReadSession, Self::Queue, Self::Other])
    }

    pub(super) fn index(self) -> usize {
        match self {
            Self::Unary(operation) => operation as usize,
            Self::AppendSession => Self::COUNT - 4,
            Self::ReadSession => Self::COUNT - 3,
            Self::Queue => Self::COUNT - 2,
            Self::Other => Self::COUNT - 1,
        }
    }

    pub(super) fn is_session(self) -> bool {
        matches!(self, Self::AppendSession | Self::ReadSession)
    }

    pub(super) fn name(self) -> String {
        match self {
            Self::Unary(operation) => operation.as_str().replace('-', "_"),
            Self::AppendSession => "append_session".into(),
            Self::ReadSession => "read_session".into(),
            Self::Queue => "queue".into(),
            Self::Other => "other".into(),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Protocol {
    Http1,
    Http2,
    S2s,
    Sse,
    Grpc,
}

impl Protocol {
    pub(super) const ALL: [Self; 5] = [Self::Http1, Self::Http2, Self::S2s, Self::Sse, Self::Grpc];

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Http1 => "http1",
            Self::Http2 => "http2",
            Self::S2s => "s2s",
            Self::Sse => "sse",
            Self::Grpc => "grpc",
        }
    }
}

/// How a request or a session ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Code {
    Ok,
    FencingTokenMismatch,
    SeqNumMismatch,
    ReadPastTail,
    WriterUnknown,
    UnknownPath,
    UnknownMethod,
    Api(ErrorCode),
}

impl Code {
    /// The client left, or stopped reading, while it was owed an answer.
    pub const HANGUP: Self = Self::Api(ErrorCode::ClientHangup);
    const OWN: [Self; 7] = [
        Self::Ok,
        Self::FencingTokenMismatch,
        Self::SeqNumMismatch,
        Self::ReadPastTail,
        Self::WriterUnknown,
        Self::UnknownPath,
        Self::UnknownMethod,
    ];
    pub(super) const COUNT: usize = Self::OWN.len() + ErrorCode::ALL.len();

    pub(super) fn all() -> impl Iterator<Item = Self> {
        let api = ErrorCode::ALL.iter().copied().map(Self::Api);
        Self::OWN.into_iter().chain(api)
    }

    pub(super) fn index(self) -> usize {
        match self {
            Self::Ok => 0,
            Self::FencingTokenMismatch => 1,
            Self::SeqNumMismatch => 2,
            Self::ReadPastTail => 3,
            Self::WriterUnknown => 4,
            Self::UnknownPath => 5,
            Self::UnknownMethod => 6,
            Self::Api(code) => Self::OWN.len() + code as usize,
        }
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::FencingTokenMismatch => "fencing_token_mismatch",
            Self::SeqNumMismatch => "seq_num_mismatch",
            Self::ReadPastTail => "read_past_tail",
            Self::WriterUnknown => "writer_unknown",
            Self::UnknownPath => "unknown_path",
            Self::UnknownMethod => "unknown_method",
            Self::Api(code) => code.as_str(),
        }
    }

    /// The HTTP status of the code, whatever the protocol.
    pub(super) fn status(self) -> u16 {
        match self {
            Self::Ok => 200,
            Self::FencingTokenMismatch | Self::SeqNumMismatch => 412,
            Self::ReadPastTail => 416,
            Self::WriterUnknown => 500,
            Self::UnknownPath => 404,
            Self::UnknownMethod => 405,
            Self::Api(code) => code.status(),
        }
    }

    /// Whether the request is load on the basin and stream that it names. Otherwise these may not exist or may be
    /// somebody else's, and made-up names would push the real ones out of `millrace top`.
    pub(super) fn counts_for_stream(self) -> bool {
        matches!(self.status(), 200 | 412 | 416 | 429 | 500 | 502..)
    }
}

impl From<&ServiceError> for Code {
    fn from(error: &ServiceError) -> Self {
        match error {
            ServiceError::Code { code, .. } => Self::Api(*code),
            ServiceError::Importing => Self::Api(ErrorCode::HotServer),
            ServiceError::StreamClosed => Self::Api(ErrorCode::Invalid),
            ServiceError::FencingTokenMismatch { .. } => Self::FencingTokenMismatch,
            ServiceError::SeqNumMismatch { .. } => Self::SeqNumMismatch,
            ServiceError::WriterUnknown => Self::WriterUnknown,
            ServiceError::ReadPastTail { .. } => Self::ReadPastTail,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_label_has_an_index_of_its_own() {
        assert!(Action::all().map(Action::index).eq(0..Action::COUNT));
        assert!(Code::all().map(Code::index).eq(0..Code::COUNT));
        let protocols = Protocol::ALL.into_iter().map(|protocol| protocol as usize);
        assert!(protocols.eq(0..Protocol::ALL.len()));
    }
}
