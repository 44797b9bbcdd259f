//! The media type of a stream.

use std::fmt;

use crate::name::InvalidName;

const LEN_MAX: usize = 256;

/// A `Content-Type` as the stream's creator wrote it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ContentType(String);

impl ContentType {
    pub fn new(text: &str) -> Result<Self, InvalidName> {
        let is_token = |part: &str| {
            !part.is_empty()
                && part
                    .bytes()
                    .all(|byte| byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&byte))
        };
        let parsed = Self(text.to_owned());
        let is_media_type = parsed
            .essence()
            .split_once('/')
            .is_some_and(|(kind, subtype)| is_token(kind) && is_token(subtype));
        if is_media_type
            && text.len() <= LEN_MAX
            && text.bytes().all(|byte| matches!(byte, b' '..=b'~' | b'\t'))
        {
            return Ok(parsed);
        }
        Err(InvalidName::new(format!(
            "Content-Type must be a media type such as text/plain, of at most {LEN_MAX} ASCII characters"
        )))
    }

    /// Compares without case and parameters.
    pub fn matches(&self, other: &Self) -> bool {
        self.essence().eq_ignore_ascii_case(other.essence())
    }

    pub fn is_json(&self) -> bool {
        self.essence().eq_ignore_ascii_case("application/json")
    }

    pub fn is_text(&self) -> bool {
        self.essence()
            .get(..5)
            .is_some_and(|kind| kind.eq_ignore_ascii_case("text/"))
    }

    fn essence(&self) -> &str {
        self.0.split(';').next().unwrap_or_default().trim()
    }
}

impl Default for ContentType {
    fn default() -> Self {
        Self("application/octet-stream".into())
    }
}

impl fmt::Display for ContentType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}
