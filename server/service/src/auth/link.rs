//! The credential in a read link: the value of its `link` query parameter, in URL-safe base64.
//!
//! ```text
//! format (1) | expiry in ms (8, big-endian) | length (1) | basin | length (1) | token ID | HMAC-SHA256 (32)
//! ```
//!
//! The signature covers everything before it, and the stream name in the URL's path. Its key is the stored hash of the
//! token's secret. So every node can verify it without any further metadata, and none can once the token is gone.
//!
//! A link that was made while authentication was off has no token ID and an empty key. It grants nothing.
//!
//! Whoever can read the metadata can forge links. Public keys would prevent that, but existing tokens have none.

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use millrace_api::bug::{Bug, planted};
use millrace_api::error::ErrorCode;
use millrace_api::name::{AccessTokenId, BasinName, StreamName};
use millrace_metadata::query::AccessTokenRecord;
use millrace_server_base::error::ServiceError;
use ring::hmac;
use subtle::ConstantTimeEq;

const FORMAT: u8 = 1;
/// Separates these signatures from any other use of the key.
const PURPOSE: &[u8] = b"millrace read link\0";
/// The longest valid credential has 250 characters.
const TEXT_LEN_MAX: usize = 256;

/// Has neither `Debug` nor `Display`, so that it cannot be logged by accident.
pub struct Link {
    pub basin: BasinName,
    pub expires_at_ms: u64,
    pub(super) token: Option<AccessTokenId>,
    /// As the token's holder names it, without any automatic prefix.
    stream: StreamName,
    signature: [u8; 32],
}

impl Link {
    /// The link expires with the token at the latest.
    pub(super) fn sign(
        token: Option<&AccessTokenRecord>,
        basin: &BasinName,
        stream: &StreamName,
        expires_at_ms: u64,
    ) -> Self {
        let token_expiry = token.and_then(|token| token.expires_at.as_ref());
        let mut link = Self {
            basin: basin.clone(),
            expires_at_ms: token_expiry.map_or(expires_at_ms, |at| at.ms().min(expires_at_ms)),
            token: token.map(|token| token.id.clone()),
            stream: stream.clone(),
            signature: [0; 32],
        };
        link.signature = link.signature_by(token);
        link
    }

    /// Decodes the credential of a request for `stream`, without verifying it.
    pub fn parse(text: &str, stream: &StreamName) -> Option<Self> {
        if text.len() > TEXT_LEN_MAX {
            return None;
        }
        let bytes = BASE64_URL_SAFE_NO_PAD.decode(text).ok()?;
        let (expiry, rest) = bytes.strip_prefix(&[FORMAT])?.split_first_chunk()?;
        let (basin, rest) = split_name(rest)?;
        let (token, signature) = split_name(rest)?;
        Some(Self {
            basin: BasinName::new(basin).ok()?,
            expires_at_ms: u64::from_be_bytes(*expiry),
            token: match token {
                "" => None,
                id => Some(AccessTokenId::new(id).ok()?),
            },
            stream: stream.clone(),
            signature: signature.try_into().ok()?,
        })
    }

    /// The credential, for the response to the request that made it.
    pub fn reveal(&self) -> String {
        BASE64_URL_SAFE_NO_PAD.encode([&self.claims()[..], &self.signature].concat())
    }

    pub(super) fn is_signed_by(&self, token: Option<&AccessTokenRecord>) -> bool {
        self.signature_by(token).ct_eq(&self.signature).into()
    }

    fn claims(&self) -> Vec<u8> {
        let mut bytes = vec![FORMAT];
        bytes.extend(self.expires_at_ms.to_be_bytes());
        for name in [self.basin.as_str(), self.token.as_deref().unwrap_or_default()] {
            bytes.push(u8::try_from(name.len()).expect("basin names and token IDs are at most 96 bytes"));
            bytes.extend(name.as_bytes());
        }
        bytes
    }

    fn signature_by(&self, token: Option<&AccessTokenRecord>) -> [u8; 32] {
        let key = token.map_or(&[][..], |token| &token.secret_hash);
        let mut mac = hmac::Context::with_key(&hmac::Key::new(hmac::HMAC_SHA256, key));
        mac.update(PURPOSE);
        mac.update(&self.claims());
        if !planted(Bug::LinkAnyStream) {
            mac.update(self.stream.as_bytes());
        }
        mac.sign().as_ref().try_into().expect("SHA-256 has 32 bytes")
    }
}

fn split_name(bytes: &[u8]) -> Option<(&str, &[u8])> {
    let (len, rest) = bytes.split_first()?;
    let (name, rest) = rest.split_at_checked(usize::from(*len))?;
    Some((str::from_utf8(name).ok()?, rest))
}

/// One error for all causes, so that it does not reveal which token IDs exist.
pub fn invalid() -> ServiceError {
    ServiceError::new(
        ErrorCode::Authn,
        "invalid read link: it was altered, is for another stream, or has no valid access token behind it",
    )
}

#[cfg(test)]
mod tests {
    use millrace_api::access::{Expiry, Scope};

    use super::*;

    fn token(id: &str, hash: u8) -> AccessTokenRecord {
        AccessTokenRecord {
            id: AccessTokenId::new(id).unwrap(),
            secret_hash: [hash; 32],
            scope: Scope::default(),
            auto_prefix: false,
            stream_prefix: String::new(),
            expires_at: None,
            issuers: Vec::new(),
        }
    }

    fn sign(token: Option<&AccessTokenRecord>, basin: &str) -> Link {
        let (basin, stream) = (BasinName::new(basin).unwrap(), StreamName::new("a/b").unwrap());
        Link::sign(token, &basin, &stream, 1_800_000_000_000)
    }

    fn verifies(text: &str, stream: &str, token: &AccessTokenRecord) -> bool {
        Link::parse(text, &StreamName::new(stream).unwrap())
            .is_some_and(|link| link.is_signed_by(Some(token)))
    }

    /// Links outlive upgrades. The expected text was computed with Python's `hmac`.
    #[test]
    fn the_format_is_stable() {
        assert_eq!(
            sign(Some(&token("web", 7)), "my-basin").reveal(),
            "AQAAAaMYXFAACG15LWJhc2luA3dlYrT6tVF9Ob1x1nl_DPaUh1OR9Zd6NHapRUGEseUSJG8N"
        );
    }

    #[test]
    fn a_link_is_bound_to_its_stream_and_its_tokens_secret() {
        let web = token("web", 7);
        let text = sign(Some(&web), "my-basin").reveal();
        assert!(verifies(&text, "a/b", &web));
        for other in ["a", "a/", "a/bc", "A/B"] {
            assert!(!verifies(&text, other, &web), "{other}");
        }
        assert!(!verifies(&text, "a/b", &token("web", 8)), "a reissued ID");
        assert!(!verifies(&sign(None, "my-basin").reveal(), "a/b", &web));
    }

    #[test]
    fn every_changed_added_or_missing_character_invalidates_a_link() {
        for (id, basin) in [("w".into(), "my-basin".into()), ("é".repeat(48), "b".repeat(48))] {
            let token = token(&id, 7);
            let text = sign(Some(&token), &basin).reveal();
            assert!(verifies(&text, "a/b", &token));
            for at in 0..text.len() {
                assert!(!verifies(&text[..at], "a/b", &token));
                for other in ' '..='~' {
                    let changed = format!("{}{other}{}", &text[..at], &text[at + 1..]);
                    assert_eq!(verifies(&changed, "a/b", &token), changed == text, "{changed}");
                    let longer = format!("{}{other}{}", &text[..=at], &text[at + 1..]);
                    assert!(!verifies(&longer, "a/b", &token), "{longer}");
                }
            }
        }
    }

    #[test]
    fn a_link_does_not_outlive_its_token() {
        for (expiry, expected) in [
            ("1970-01-01T00:00:05Z", 5000),
            ("2999-01-01T00:00:00Z", 1_800_000_000_000),
        ] {
            let mut web = token("web", 7);
            web.expires_at = Some(Expiry::parse(expiry).unwrap());
            assert_eq!(sign(Some(&web), "my-basin").expires_at_ms, expected);
        }
    }
}
