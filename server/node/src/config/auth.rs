//! Who may use the API.

use std::path::PathBuf;
use std::time::Duration;

use millrace_server_service::auth::Secret;
use millrace_server_service::clusters::ClusterOptions;
use serde::Deserialize;

use super::{ConfigError, Settings};

const GRACE_DEFAULT: Duration = Duration::from_secs(60);

/// What callers have to show.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum AuthMode {
    /// No authentication: any client that can reach the address has full access
    None,
    /// Clients must present an access token
    Tokens,
}

#[derive(Debug, Clone)]
pub enum AuthConfig {
    None,
    Tokens {
        root_token: RootToken,
        /// Whether `/metrics` needs a token, too.
        metrics: bool,
    },
}

impl AuthConfig {
    pub fn requires_tokens(&self) -> bool {
        matches!(self, Self::Tokens { .. })
    }
}

/// Where the root token's secret comes from.
#[derive(Debug, Clone)]
pub enum RootToken {
    Given(Secret),
    File(PathBuf),
    /// The first node of a cell generates it, and writes it to its data directory.
    Generated,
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

pub(super) fn locations(settings: &Settings) -> Result<ClusterOptions, ConfigError> {
    let defaults = ClusterOptions::default();
    let home_grace = settings.home_grace.unwrap_or(defaults.home_grace);
    if home_grace < Duration::from_secs(10) {
        return Err(ConfigError::Invalid(format!(
            "home-grace must be at least 10s (got {})",
            humantime::format_duration(home_grace)
        )));
    }
    Ok(ClusterOptions {
        ca: settings.location_ca.clone(),
        home_grace,
        append_timeout: settings.append_timeout.unwrap_or(defaults.append_timeout),
        ..defaults
    })
}

/// Also returns [`NodeConfig::kept_auth`](super::NodeConfig::kept_auth).
pub(super) fn resolve(settings: &Settings) -> Result<(AuthConfig, Option<AuthConfig>), ConfigError> {
    // An invalid root token is an error even without authentication.
    let root_token = root_token(settings).map_err(ConfigError::Invalid)?;
    let metrics = settings.auth_metrics.unwrap_or(false);
    let tokens = AuthConfig::Tokens { root_token, metrics };
    Ok(match settings.auth {
        None => (AuthConfig::None, Some(tokens)),
        Some(AuthMode::None) => (AuthConfig::None, None),
        Some(AuthMode::Tokens) => (tokens, None),
    })
}

fn root_token(settings: &Settings) -> Result<RootToken, String> {
    match (&settings.root_token, &settings.root_token_file) {
        (None, None) => Ok(RootToken::Generated),
        (None, Some(path)) => Ok(RootToken::File(path.clone())),
        (Some(text), None) => Secret::given(text)
            .map(RootToken::Given)
            .map_err(|why| format!("invalid root-token: {why}")),
        _ => Err("root-token cannot be combined with root-token-file: remove one of them".into()),
    }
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
        let resolve = |text: &str| resolve(&toml::from_str(text).unwrap()).unwrap().0;
        assert!(!resolve("").requires_tokens());
        assert!(!resolve("auth = 'none'").requires_tokens());
        let tokens = resolve("auth = 'tokens'\nroot-token-file = '/run/secrets/root'\nauth-metrics = true");
        assert!(matches!(
            tokens,
            AuthConfig::Tokens { root_token: RootToken::File(path), metrics: true }
                if path.to_str() == Some("/run/secrets/root")
        ));
        let grace = |text: &str| grace(&toml::from_str(text).unwrap());
        assert_eq!(grace("").unwrap(), Duration::from_secs(60));
        assert!(grace("auth-grace = '1ms'").is_err());
        assert!(toml::from_str::<Settings>("auth = 'token'").is_err());
    }

    #[test]
    fn a_root_token_in_a_setting_is_checked_and_never_shown() {
        let given = |text: &str| resolve(&toml::from_str(text).unwrap());
        let good = format!("root-token = '{}'", "HIDDEN".repeat(6));
        let auth = given(&format!("{good}\nauth = 'tokens'")).unwrap().0;
        assert!(!format!("{auth:?}").contains("HIDDEN"));
        assert!(matches!(
            auth,
            AuthConfig::Tokens { root_token: RootToken::Given(secret), .. }
                if secret.reveal() == "HIDDEN".repeat(6)
        ));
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
