//! Who may use the API.

use std::path::PathBuf;
use std::time::Duration;

use millrace_server_service::auth::Secret;
use serde::Deserialize;

use super::{ConfigError, Settings};

const GRACE_DEFAULT: Duration = Duration::from_secs(60);

/// What callers have to show.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, clap::ValueEnum, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum AuthMode {
    /// No authentication: any client that can reach the address has full access
    #[default]
    None,
    /// Clients must present an access token
    Tokens,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum AuthConfig {
    #[default]
    None,
    Tokens {
        /// `None`: the first node of a cell makes one.
        root_token_file: Option<PathBuf>,
        /// Whether `/metrics` needs a token, too.
        metrics: bool,
    },
}

pub(super) fn grace(settings: &Settings) -> Result<Duration, ConfigError> {
    let grace = settings.auth_grace.unwrap_or(GRACE_DEFAULT);
    if grace < Duration::from_secs(1) {
        return Err(ConfigError::Invalid(format!(
            "auth-grace must be at least 1s (got {})",
            humantime::format_duration(grace)
        )));
    }
    Ok(grace)
}

pub(super) fn resolve(settings: &Settings) -> AuthConfig {
    match settings.auth.unwrap_or_default() {
        AuthMode::None => AuthConfig::None,
        AuthMode::Tokens => AuthConfig::Tokens {
            root_token_file: settings.root_token_file.clone(),
            metrics: settings.auth_metrics.unwrap_or(false),
        },
    }
}

pub(super) fn root_token(settings: &Settings) -> Result<Option<Secret>, ConfigError> {
    let Some(text) = &settings.root_token else {
        return Ok(None);
    };
    if settings.root_token_file.is_some() {
        return Err(ConfigError::Invalid(
            "root-token cannot be combined with root-token-file: remove one of them".into(),
        ));
    }
    Secret::given(text)
        .map(Some)
        .map_err(|why| ConfigError::Invalid(format!("invalid root-token: {why}")))
}

pub(super) fn audit_retention(given: Option<Duration>) -> Result<Option<Duration>, ConfigError> {
    match given {
        Some(age) if age.as_secs() == 0 => Err(ConfigError::Invalid(format!(
            "audit-retention must be at least 1s (got {})",
            humantime::format_duration(age)
        ))),
        _ => Ok(given),
    }
}

pub(super) fn token_settings(settings: &Settings) -> Vec<&'static str> {
    let given = [
        settings.root_token_file.is_some().then_some("root-token-file"),
        settings.root_token.is_some().then_some("root-token"),
        settings.auth_grace.is_some().then_some("auth-grace"),
        (settings.auth_metrics == Some(true)).then_some("auth-metrics"),
    ];
    given.into_iter().flatten().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_are_asked_for_only_where_somebody_says_so() {
        let resolve = |text: &str| resolve(&toml::from_str(text).unwrap());
        assert_eq!(resolve(""), AuthConfig::None);
        assert_eq!(resolve("auth = 'none'"), AuthConfig::None);
        let tokens = resolve("auth = 'tokens'\nroot-token-file = '/run/secrets/root'\nauth-metrics = true");
        let expected = AuthConfig::Tokens {
            root_token_file: Some("/run/secrets/root".into()),
            metrics: true,
        };
        assert_eq!(tokens, expected);
        let grace = |text: &str| grace(&toml::from_str(text).unwrap());
        assert_eq!(grace("").unwrap(), Duration::from_secs(60));
        assert!(grace("auth-grace = '1ms'").is_err());
        assert!(toml::from_str::<Settings>("auth = 'token'").is_err());
    }

    #[test]
    fn a_root_token_in_a_setting_is_checked_and_never_shown() {
        let given = |text: &str| root_token(&toml::from_str(text).unwrap());
        let good = format!("root-token = '{}'", "HIDDEN".repeat(6));
        let secret = given(&good).unwrap().unwrap();
        assert_eq!(secret.reveal(), "HIDDEN".repeat(6));
        let both = format!("{good}\nroot-token-file = 'root'");
        for (bad, expected) in [
            ("root-token = 'HIDDEN'", "(got 6)"),
            (both.as_str(), "root-token-file"),
        ] {
            let why = given(bad).unwrap_err().to_string();
            assert!(why.contains(expected) && !why.contains("HIDDEN"), "{why}");
        }
    }
}
