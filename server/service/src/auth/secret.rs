//! The secret that a token is.

use std::fmt;

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use http::{HeaderMap, header};
use millrace_server_base::env::Env;
use sha2::{Digest, Sha256};

/// Tells people, and programs that look for leaked secrets, what it is.
const PREFIX: &str = "millrace_";
/// The two bytes before the 48-bit expiry at the end of a secret.
const EXPIRY_MARK: u64 = 0xe7a1 << 48;
const EXPIRY_MS_MAX: u64 = (1 << 48) - 1;
/// Of a secret that somebody else made up.
const LEN_MIN: usize = 32;
const LEN_MAX: usize = 1024;

/// Text that is shown to clients once, and to nobody else.
#[derive(Clone)]
pub struct Secret(String);

impl Secret {
    /// 32 random bytes.
    pub fn random(env: &Env) -> Self {
        Self::encode([env.random_u128(), env.random_u128()])
    }

    /// 24 random bytes and the expiry, so that a token is still known to have expired once its record is deleted.
    pub fn expiring(env: &Env, expires_ms: u64) -> Self {
        let expiry = EXPIRY_MARK | expires_ms.min(EXPIRY_MS_MAX);
        Self::encode([env.random_u128(), (env.random_u128() << 64) | u128::from(expiry)])
    }

    fn encode(halves: [u128; 2]) -> Self {
        let bytes = halves.map(u128::to_be_bytes).concat();
        Self(PREFIX.to_owned() + &BASE64_URL_SAFE_NO_PAD.encode(bytes))
    }

    /// The expiry that the text claims. Anyone can forge it, so it only selects the message of a refusal.
    pub(super) fn claimed_expiry_ms(&self) -> Option<u64> {
        let bytes = BASE64_URL_SAFE_NO_PAD.decode(self.0.strip_prefix(PREFIX)?).ok()?;
        let expiry = u64::from_be_bytes(bytes.get(24..)?.try_into().ok()?) ^ EXPIRY_MARK;
        (expiry <= EXPIRY_MS_MAX).then_some(expiry)
    }

    /// One that an operator has made. The error says what is wrong with it, and nothing of it.
    pub fn given(text: &str) -> Result<Self, String> {
        let text = text.trim();
        if !(LEN_MIN..=LEN_MAX).contains(&text.len()) {
            return Err(format!(
                "an access token must be {LEN_MIN} to {LEN_MAX} characters long (got {})",
                text.len()
            ));
        }
        if text.bytes().all(|byte| byte.is_ascii_graphic()) {
            Ok(Self(text.to_owned()))
        } else {
            Err("an access token must contain only visible ASCII characters, without spaces".into())
        }
    }

    /// That of a request, whatever it is. Of several headers the first counts.
    pub fn of_request(headers: &HeaderMap) -> Option<Self> {
        let value = headers.get(header::AUTHORIZATION)?.to_str().ok()?;
        let (scheme, secret) = value.trim().split_once(' ')?;
        scheme
            .eq_ignore_ascii_case("bearer")
            .then(|| Self(secret.trim().to_owned()))
    }

    /// What is stored of it.
    pub fn hash(&self) -> [u8; 32] {
        Sha256::digest(&self.0).into()
    }

    /// For the one answer, or the one file, that has it.
    pub fn reveal(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(…)")
    }
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    #[test]
    fn a_secret_is_long_and_shows_itself_to_nobody() {
        let secrets = [0, 1].map(|_| Secret::random(&Env::system()));
        let random = secrets[0].reveal().strip_prefix(PREFIX).unwrap();
        assert_eq!(BASE64_URL_SAFE_NO_PAD.decode(random).unwrap().len(), 32);
        assert_ne!(secrets[0].hash(), secrets[1].hash());
        assert_eq!(format!("{:?}", secrets[0]), "Secret(…)");
        assert_eq!(
            Secret::given(&format!("{}\n", secrets[0].reveal()))
                .unwrap()
                .hash(),
            secrets[0].hash()
        );
    }

    #[test]
    fn what_an_operator_gives_is_long_and_fits_a_header() {
        let long = "x".repeat(32);
        assert!(Secret::given(&long).is_ok());
        for bad in [
            "",
            "hunter2",
            &format!("{long} y"),
            &format!("{long}é"),
            &"x".repeat(1025),
        ] {
            let why = Secret::given(bad).unwrap_err();
            assert!(bad.is_empty() || !why.contains(bad), "{why}");
        }
    }

    #[test]
    fn the_first_header_of_the_right_scheme_counts() {
        let of = |values: &[&'static str]| {
            let mut headers = HeaderMap::new();
            for value in values {
                headers.append(header::AUTHORIZATION, HeaderValue::from_static(value));
            }
            Secret::of_request(&headers).map(|secret| secret.0)
        };
        assert_eq!(of(&["Bearer a"]).as_deref(), Some("a"));
        assert_eq!(of(&["bearer  a ", "Bearer b"]).as_deref(), Some("a"));
        for none in [&[][..], &["a"], &["Basic a"], &["Bearer"]] {
            assert_eq!(of(none), None, "{none:?}");
        }
    }
}
