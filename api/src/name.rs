//! Names from outside. They are checked once, when the value is made.

use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

use crate::config::StorageClass;
use crate::limits::{
    ACCESS_TOKEN_ID_LEN_MAX, BASIN_NAME_LEN_MAX, BASIN_NAME_LEN_MIN, CLASS_NAME_CHARS_MAX,
    FENCING_TOKEN_LEN_MAX, LOCATION_NAME_LEN_MAX, REQUEST_TOKEN_LEN_MAX, STREAM_NAME_LEN_MAX,
};

/// Why a name was refused. The text is for the client.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidName(String);

impl InvalidName {
    pub(crate) fn new(why: String) -> Self {
        Self(why)
    }
}

macro_rules! name_type {
    ($(#[$doc:meta])* $name:ident, $check:ident) => {
        $(#[$doc])*
        #[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(Arc<str>);

        impl $name {
            /// Validates the text and copies it.
            pub fn new(text: impl AsRef<str>) -> Result<Self, InvalidName> {
                let text = text.as_ref();
                $check(text).map_err(InvalidName)?;
                Ok(Self(Arc::from(text)))
            }

            /// Returns the text.
            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        impl Deref for $name {
            type Target = str;
            fn deref(&self) -> &str {
                &self.0
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&self.0)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Debug::fmt(&*self.0, f)
            }
        }

        impl std::str::FromStr for $name {
            type Err = InvalidName;
            fn from_str(text: &str) -> Result<Self, InvalidName> {
                Self::new(text)
            }
        }
    };
}

name_type! {
    /// 8 to 48 bytes of `a-z`, `0-9` and `-`, starting and ending with a letter or digit.
    BasinName, check_basin
}
name_type! {
    /// 1 to 512 bytes of UTF-8, except `.` and `..`.
    StreamName, check_stream
}
name_type! {
    /// 1 to 96 bytes of UTF-8, except `.` and `..`. It names a token and is no secret.
    AccessTokenId, check_access_token_id
}
name_type! {
    /// A token that identifies a stream's current writer, of up to 36 bytes. The empty token means no fence.
    FencingToken, check_fencing_token
}
name_type! {
    /// Idempotency token of a create request: at most 36 bytes.
    RequestToken, check_request_token
}

name_type! {
    /// 1 to 64 characters: a storage class as it is asked for.
    ClassName, check_class
}

name_type! {
    /// 1 to 64 of `A-Z`, `a-z`, `0-9`, `:`, `.` and `-`: where basins are.
    LocationName, check_location
}

impl BasinName {
    /// Refuses text that no name begins with.
    pub fn check_prefix(text: &str) -> Result<(), InvalidName> {
        let possible = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-';
        if text.len() > BASIN_NAME_LEN_MAX || text.starts_with('-') || !text.bytes().all(possible) {
            Err(InvalidName(format!(
                "invalid basin name prefix {text:?}: it must be at most {BASIN_NAME_LEN_MAX} bytes of a-z, \
                 0-9 and '-', and must not start with '-'"
            )))
        } else {
            Ok(())
        }
    }
}

impl StreamName {
    /// Refuses text that no name begins with.
    pub fn check_prefix(text: &str) -> Result<(), InvalidName> {
        check_len("a stream name", text, STREAM_NAME_LEN_MAX).map_err(InvalidName)
    }
}

impl AccessTokenId {
    /// Refuses text that no id begins with.
    pub fn check_prefix(text: &str) -> Result<(), InvalidName> {
        check_len("an access token ID", text, ACCESS_TOKEN_ID_LEN_MAX).map_err(InvalidName)
    }
}

impl ClassName {
    /// The class of this name, if there is one.
    pub fn known(&self) -> Option<StorageClass> {
        let all = [StorageClass::Standard, StorageClass::Express];
        all.into_iter().find(|class| class.name() == self.as_str())
    }
}

impl From<StorageClass> for ClassName {
    fn from(class: StorageClass) -> Self {
        Self(Arc::from(class.name()))
    }
}

impl Default for FencingToken {
    fn default() -> Self {
        Self(Arc::from(""))
    }
}

fn check_basin(text: &str) -> Result<(), String> {
    if !(BASIN_NAME_LEN_MIN..=BASIN_NAME_LEN_MAX).contains(&text.len()) {
        return Err(format!(
            "a basin name must be {BASIN_NAME_LEN_MIN} to {BASIN_NAME_LEN_MAX} bytes (got {})",
            text.len()
        ));
    }
    let alphanumeric = |b: &u8| b.is_ascii_lowercase() || b.is_ascii_digit();
    if !text.bytes().all(|b| alphanumeric(&b) || b == b'-') {
        return Err("a basin name must contain only a-z, 0-9 and '-'".into());
    }
    let ends = [text.as_bytes().first(), text.as_bytes().last()];
    if !ends.into_iter().flatten().all(alphanumeric) {
        return Err("a basin name must start and end with a letter or a digit".into());
    }
    Ok(())
}

fn check_location(text: &str) -> Result<(), String> {
    let possible = |b: u8| b.is_ascii_alphanumeric() || b":.-".contains(&b);
    if (1..=LOCATION_NAME_LEN_MAX).contains(&text.len()) && text.bytes().all(possible) {
        Ok(())
    } else {
        Err(format!(
            "a location name must be 1 to {LOCATION_NAME_LEN_MAX} characters from A-Z, a-z, 0-9, ':', '.' and '-'"
        ))
    }
}

fn check_stream(text: &str) -> Result<(), String> {
    check_segment("a stream name", text, STREAM_NAME_LEN_MAX)
}

fn check_access_token_id(text: &str) -> Result<(), String> {
    check_segment("an access token ID", text, ACCESS_TOKEN_ID_LEN_MAX)
}

/// What stands in paths, as a segment of its own.
fn check_segment(what: &str, text: &str, max: usize) -> Result<(), String> {
    check_len(what, text, max)?;
    match text {
        "" => Err(format!("{what} must not be empty")),
        "." | ".." => Err(format!("{what} must not be '.' or '..'")),
        _ => Ok(()),
    }
}

fn check_fencing_token(text: &str) -> Result<(), String> {
    check_len("a fencing token", text, FENCING_TOKEN_LEN_MAX)
}

fn check_request_token(text: &str) -> Result<(), String> {
    check_len("a request token", text, REQUEST_TOKEN_LEN_MAX)
}

fn check_class(text: &str) -> Result<(), String> {
    match text.chars().count() {
        1..=CLASS_NAME_CHARS_MAX => Ok(()),
        count => Err(format!(
            "a storage class must be 1 to {CLASS_NAME_CHARS_MAX} characters (got {count})"
        )),
    }
}

fn check_len(what: &str, text: &str, max: usize) -> Result<(), String> {
    match text.len() {
        len if len > max => Err(format!("{what} must be at most {max} bytes (got {len})")),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn api_001_basin_names() {
        for good in ["abcdefgh", "a-b-c-d-1", &"x".repeat(48), "12345678"] {
            assert!(BasinName::new(good).is_ok(), "{good}");
        }
        for bad in [
            "",
            "abcdefg",
            &"x".repeat(49),
            "Abcdefgh",
            "-abcdefgh",
            "abcdefgh-",
            "abcd_efgh",
            "abcdéfgh",
        ] {
            assert!(BasinName::new(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn api_002_stream_names() {
        for good in ["a", "a/b c%😀", "...", &"x".repeat(512)] {
            assert!(StreamName::new(good).is_ok(), "{good}");
        }
        for bad in ["", ".", "..", &"x".repeat(513), &"é".repeat(257)] {
            assert!(StreamName::new(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn ids_of_access_tokens() {
        for good in ["a", "ci/nightly", &"x".repeat(96)] {
            assert!(AccessTokenId::new(good).is_ok(), "{good}");
        }
        for bad in ["", ".", "..", &"x".repeat(97)] {
            assert!(AccessTokenId::new(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn tokens_have_at_most_36_bytes() {
        assert!(FencingToken::new("").is_ok());
        assert!(FencingToken::new("x".repeat(36)).is_ok());
        assert!(FencingToken::new("x".repeat(37)).is_err());
        assert!(RequestToken::new("x".repeat(37)).is_err());
    }

    #[test]
    fn a_storage_class_has_any_name_of_1_to_64_characters() {
        for good in ["x", "Standard", "cold storage/2", &"é".repeat(64)] {
            assert_eq!(ClassName::new(good).unwrap().known(), None, "{good}");
        }
        for bad in ["", &"x".repeat(65)] {
            assert!(ClassName::new(bad).is_err(), "{bad}");
        }
        for class in [StorageClass::Standard, StorageClass::Express] {
            assert_eq!(ClassName::from(class).known(), Some(class));
        }
    }
}
