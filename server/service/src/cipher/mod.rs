//! Encryption with keys that clients give along with their requests.
//!
//! ```text
//!  s2-encryption-key ─► RequestKey ── cipher of the stream ─► StreamKey ─┬─► encrypt: before a batch goes to the channel
//!                                                                        └─► decrypt: before records go to the client
//! ```
//!
//! Both happen on the node that the client talks to, and everything behind it holds ciphertext: channels, stores,
//! caches, replies that followers share. A key lives as long as its request, is never written anywhere, and is
//! overwritten when it goes. [`millrace_api::encrypted`] describes what is stored.

mod stream_key;

use std::fmt;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::{HeaderMap, HeaderName};
use millrace_api::config::Cipher;
use millrace_api::error::{ErrorCode, ErrorReason};
use millrace_api::id::StreamId;
use millrace_metadata::query::StreamRecord;
use zeroize::Zeroizing;

pub use self::stream_key::StreamKey;
use millrace_server_base::error::ServiceError;

/// The header of an HTTP request, and the metadata of a gRPC call, that hold the key.
const HEADER: HeaderName = HeaderName::from_static("s2-encryption-key");
/// 32 bytes in base64.
const TEXT_LEN_MAX: usize = 44;
const KEY_LEN: usize = 32;

/// The key that a request carries, if it does. Reads of plain streams ignore it.
#[derive(Clone, Default)]
pub struct RequestKey(Option<Arc<Zeroizing<String>>>);

impl fmt::Debug for RequestKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("RequestKey")
    }
}

impl RequestKey {
    pub const NONE: Self = Self(None);

    /// The key in the headers of a request. If there are several the first counts, because proxies append theirs.
    pub fn of(headers: &HeaderMap) -> Result<Self, ServiceError> {
        let Some(value) = headers.get(HEADER) else {
            return Ok(Self::NONE);
        };
        let refused = |why| bad_key(format!("{HEADER} {why}"));
        let text = value
            .to_str()
            .map_err(|_| refused("must contain only visible ASCII characters"))?
            .trim();
        match text.len() {
            1..=TEXT_LEN_MAX => Ok(Self(Some(Arc::new(Zeroizing::new(text.to_owned()))))),
            _ => Err(refused(
                "must be 1 to 44 characters long (32 bytes in padded base64)",
            )),
        }
    }

    /// Whether a request has a key. Its response must not be compressed, because the compressed length would tell an
    /// observer about the plaintext.
    pub fn is_in(headers: &HeaderMap) -> bool {
        headers.contains_key(HEADER)
    }

    /// Like [`check`](Self::check), and also refuses any key if the records would be stored as plaintext.
    pub fn check_for_append(&self, cipher: Option<Cipher>) -> Result<(), ServiceError> {
        if cipher.is_none() && self.0.is_some() {
            return Err(bad_key(format!(
                "the stream has no cipher, so its records would be stored as plaintext: give the basin a cipher \
                 before the stream is created, or omit {HEADER}"
            )));
        }
        self.check(cipher)
    }

    /// The key for appending records to a stream; `None` if it is not encrypted.
    pub fn for_append(&self, stream: &StreamRecord) -> Result<Option<StreamKey>, ServiceError> {
        let Some(cipher) = stream.cipher else {
            return self.check_for_append(None).map(|()| None);
        };
        let derive = if stream.checks_key {
            StreamKey::derive_with_check
        } else {
            StreamKey::derive
        };
        Ok(Some(derive(&*self.decode(cipher)?, cipher, stream.id)))
    }

    /// Refuses a key that is of no use on a stream with this cipher.
    pub fn check(&self, cipher: Option<Cipher>) -> Result<(), ServiceError> {
        match cipher {
            None => Ok(()),
            Some(cipher) => self.decode(cipher).map(drop),
        }
    }

    /// The key for reading a stream; `None` if it is not encrypted.
    pub fn for_stream(
        &self,
        stream: StreamId,
        cipher: Option<Cipher>,
    ) -> Result<Option<StreamKey>, ServiceError> {
        let Some(cipher) = cipher else {
            return Ok(None);
        };
        Ok(Some(StreamKey::derive(&*self.decode(cipher)?, cipher, stream)))
    }

    fn decode(&self, cipher: Cipher) -> Result<Zeroizing<[u8; KEY_LEN]>, ServiceError> {
        let refused = |why| {
            bad_key(format!(
                "the stream is encrypted with {}: {HEADER} {why}",
                cipher.name()
            ))
        };
        let Some(text) = &self.0 else {
            return Err(refused("is required and must contain its key"));
        };
        // What the decoder wants to have for 44 characters.
        let mut decoded = Zeroizing::new([0; TEXT_LEN_MAX / 4 * 3]);
        match STANDARD.decode_slice(text.as_bytes(), &mut *decoded) {
            Ok(KEY_LEN) => {
                let mut key = Zeroizing::new([0; KEY_LEN]);
                key.copy_from_slice(&decoded[..KEY_LEN]);
                Ok(key)
            }
            _ => Err(refused("must be 32 bytes in padded base64")),
        }
    }
}

pub(crate) fn bad_key(message: String) -> ServiceError {
    ServiceError::new(ErrorCode::BadHeader, message).with_reason(ErrorReason::EncryptionKey)
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    const KEY: &str = "AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8=";

    fn given(value: &[u8]) -> Result<RequestKey, ServiceError> {
        let value = HeaderValue::from_bytes(value).unwrap();
        RequestKey::of(&HeaderMap::from_iter([(HEADER, value)]))
    }

    fn refusal(result: Result<impl fmt::Debug, ServiceError>) -> String {
        match result.unwrap_err() {
            ServiceError::Code {
                code: ErrorCode::BadHeader,
                message,
                ..
            } => message,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn a_header_of_another_length_is_refused_wherever_it_goes() {
        for value in ["", "  ", &"A".repeat(45)] {
            assert!(refusal(given(value.as_bytes())).contains("s2-encryption-key"));
        }
        refusal(given(b"\xff"));
        for value in ["A", KEY, &format!(" {KEY} ")] {
            assert!(given(value.as_bytes()).unwrap().check(None).is_ok());
        }
    }

    #[test]
    fn an_encrypted_stream_takes_32_bytes_and_says_what_it_is_encrypted_with() {
        for (cipher, name) in [
            (Cipher::Aegis256, "aegis-256"),
            (Cipher::Aes256Gcm, "aes-256-gcm"),
        ] {
            assert!(given(KEY.as_bytes()).unwrap().check(Some(cipher)).is_ok());
            let unpadded = KEY.trim_end_matches('=');
            let short = STANDARD.encode([7; 31]);
            let long = STANDARD.encode([7; 33]);
            for wrong in ["A", "!", unpadded, &short, &long] {
                let message = refusal(given(wrong.as_bytes()).unwrap().check(Some(cipher)));
                assert!(
                    message.contains(name) && !message.contains(&format!(" {wrong}")),
                    "{message}"
                );
            }
            assert!(refusal(RequestKey::NONE.check(Some(cipher))).contains(name));
        }
    }

    #[test]
    fn nothing_of_a_key_is_shown() {
        let key = given(KEY.as_bytes()).unwrap();
        assert_eq!(format!("{key:?}"), "RequestKey");
        let of_stream = key.for_stream(StreamId(7), Some(Cipher::Aegis256)).unwrap();
        assert_eq!(format!("{:?}", of_stream.unwrap()), "StreamKey");
    }
}
