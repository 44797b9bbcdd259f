//! Keeps the credentials in store and collector URLs out of errors and `Debug` output.

use std::fmt;
use std::path::Path;

use millrace_server_stores::redacted;

use super::{ConfigError, NodeConfig, Settings};

/// A longer invalid value is not repeated in the error.
const SHOWN_LEN_MAX: usize = 20;

/// Parses a settings file. An error gives the position, but does not quote the line as the parser's own does.
pub(super) fn parse_settings(path: &Path, text: &str) -> Result<Settings, ConfigError> {
    toml::from_str(text).map_err(|mut cause: toml::de::Error| {
        let before = cause.span().and_then(|span| text.get(..span.start));
        let position = before.map(|before| {
            let line = before.split('\n').count();
            let column = before.chars().rev().take_while(|c| *c != '\n').count() + 1;
            format!(" at line {line}, column {column}")
        });
        cause.set_input(None);
        let mut message = super::toml_error(&cause).trim_end().replace('\n', " ");
        let quoted = cause.span().and_then(|span| text.get(span)).unwrap_or_default();
        // It may be a secret under the wrong key.
        if quoted.starts_with(['"', '\'']) && quoted.len() > SHOWN_LEN_MAX {
            message = message.replace(quoted.trim_matches(['"', '\'']), "…");
        }
        ConfigError::Invalid(format!(
            "failed to parse {}{}: {}",
            path.display(),
            position.unwrap_or_default(),
            message
        ))
    })
}

impl fmt::Debug for NodeConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NodeConfig")
            .field("cluster", &self.cluster)
            .field("data_dir", &self.data_dir)
            .field("metadata", &self.metadata)
            .field("store", &self.store.as_deref().map(redacted))
            .field("express", &self.express)
            .field("http_addr", &self.http_addr)
            .field("auth", &self.auth)
            .field("traces", &self.traces)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use clap::Args;

    use super::*;

    const STORE: &str = "s3://bucket?secret_access_key=HIDDEN";

    #[test]
    fn an_error_in_the_file_has_the_position_and_not_the_line() {
        for line in [
            format!("stor = '{STORE}'"),
            format!("store = '{STORE}"),
            format!("store = {STORE}"),
            format!("auth = '{STORE}'"),
            format!("channels = \"{STORE}\""),
            format!("express = ['{STORE}']"),
        ] {
            let error = parse_settings(Path::new("a.toml"), &format!("channels = 1\n{line}\n")).unwrap_err();
            let said = format!("{error} {error:?}");
            assert!(said.contains("a.toml at line 2, column"), "{said}");
            assert!(!said.contains("HIDDEN"), "{said}");
        }
    }

    #[test]
    fn debug_output_has_no_credentials() {
        let settings = Settings {
            store: Some(STORE.into()),
            express: Some(format!("{STORE}1,{STORE}2,{STORE}3")),
            otlp: Some("http://user:HIDDEN@localhost:4318?key=HIDDEN".into()),
            ..Settings::default()
        };
        let said = format!(
            "{settings:?} {:?}",
            NodeConfig::resolve(settings.clone()).unwrap()
        );
        assert!(said.contains("s3://bucket") && !said.contains("HIDDEN"), "{said}");
    }

    #[test]
    fn help_hides_the_environment_value_of_every_url() {
        let command = Settings::augment_args(clap::Command::new("server"));
        for setting in command.get_arguments() {
            let names = setting.get_value_names().unwrap_or_default();
            let is_url = names.iter().any(|name| name.as_str().starts_with("URL"));
            assert!(
                !is_url || setting.is_hide_env_values_set(),
                "{}",
                setting.get_id()
            );
        }
    }

    #[test]
    fn an_invalid_size_says_what_is_expected() {
        let error = parse_settings(Path::new("a.toml"), "cache-bytes = 'much'").unwrap_err();
        assert!(error.to_string().contains("expected a size such as"), "{error}");
    }
}
