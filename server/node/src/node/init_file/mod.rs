//! Basins and streams that a file declares: created where they are missing, converged where they differ. Nothing
//! that the file does not name is touched.
//!
//! A mistake in the file fails [`Declaration::read`], before the node changes anything. No later error ends the start.

mod apply;
mod contested;
mod spec;

use std::path::{Path, PathBuf};

use millrace_api::config::{BasinConfig, Named, StreamConfig};
use millrace_api::name::{BasinName, InvalidName, StreamName};
use millrace_metadata::record::watch::Watch;
use millrace_server_base::text_file;

pub(super) use self::apply::Pending;
use self::spec::Spec;
use crate::config::{ConfigError, parse_toml};

/// What the file declares, checked.
#[derive(Debug, PartialEq)]
pub struct Declaration {
    basins: Vec<Basin>,
    /// Whether new basins keep their records by default. JSON is the format of `s2 apply`, and has S2's seven days.
    keeps_records: bool,
}

#[derive(Debug, PartialEq)]
struct Basin {
    name: BasinName,
    /// `None` leaves an existing basin unchanged.
    config: Option<Named<BasinConfig>>,
    streams: Vec<(StreamName, Named<StreamConfig>, Option<Watch>)>,
}

#[derive(Debug, thiserror::Error)]
pub enum InitError {
    #[error("init file: {0}")]
    Config(ConfigError),
    #[error("init file: {path}: {cause}")]
    Json { path: PathBuf, cause: serde_json::Error },
    #[error("init file: {name:?}: {cause}")]
    Name { name: String, cause: InvalidName },
    #[error("init file: {name:?}: {cause}")]
    Entry { name: String, cause: String },
    #[error("init file: missing key `basins` (found {0})")]
    NoBasins(String),
    #[error("init file: invalid retention_policy {0:?}: expected \"infinite\" or a duration such as \"7d\"")]
    Retention(String),
}

impl Declaration {
    /// JSON if the name ends in `.json` or the text begins as JSON does, which no TOML can; else TOML.
    pub fn read(path: &Path) -> Result<Self, InitError> {
        Self::read_with_text(path).map(|(declaration, _)| declaration)
    }

    /// Also returns the text that was parsed, which the voters compare.
    pub fn read_with_text(path: &Path) -> Result<(Self, String), InitError> {
        let text =
            text_file::read(path).map_err(|cause| InitError::Config(ConfigError::unreadable(path, cause)))?;
        let named = path
            .extension()
            .is_some_and(|extension| extension.eq_ignore_ascii_case("json"));
        let is_json = named || text.trim_start().starts_with('{');
        let spec: Spec = if is_json {
            serde_json::from_str(&text).map_err(|cause| InitError::Json {
                path: path.to_owned(),
                cause,
            })?
        } else {
            parse_toml(path, &text).map_err(InitError::Config)?
        };
        let declaration = Self {
            basins: spec.check()?,
            keeps_records: !is_json,
        };
        Ok((declaration, text))
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use millrace_api::config::RetentionPolicy;

    use super::*;

    const TOML: &str = r#"
        [[basins]]
        name = "my-basin"
        config = { create_stream_on_append = true, default_stream_config = { retention_policy = "10days" } }

        [[basins.streams]]
        name = "events"
        config = { storage_class = "standard", delete_on_empty = { min_age = "1h" } }
        "#;
    const JSON: &str = r#"{"basins": [{"name": "my-basin", "config": {"create_stream_on_append": true,
        "default_stream_config": {"retention_policy": "10days"}},
        "streams": [{"name": "events", "config": {"storage_class": "standard",
        "delete_on_empty": {"min_age": "1h"}}}]}]}"#;

    fn read(name: &str, content: impl AsRef<[u8]>) -> Result<Declaration, String> {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(name);
        fs::write(&path, content).unwrap();
        Declaration::read(&path).map_err(|error| error.to_string())
    }

    #[test]
    fn the_same_is_declared_however_it_was_written() {
        let declared = read("init.toml", TOML).unwrap();
        let config = &declared.basins[0].config.as_ref().unwrap().config;
        assert!(config.create_stream_on_append);
        let retention = config.default_stream_config.retention;
        assert_eq!(retention, Some(RetentionPolicy::Age(864_000)));
        assert_eq!(
            declared.basins[0].streams[0]
                .1
                .config
                .delete_on_empty_min_age_secs,
            Some(3600)
        );
        for (name, content) in [
            ("init.json", JSON.to_owned()),
            ("INIT.JSON", JSON.to_owned()),
            ("init", JSON.to_owned()),
            ("init.json", format!("\u{feff}{JSON}\r\n")),
            ("init.toml", format!("\u{feff}{}", TOML.replace('\n', "\r\n"))),
            (
                "init.json",
                JSON.replacen('{', r#"{"$schema": "https://example.com/s", "#, 1),
            ),
            (
                "init.json",
                JSON.replacen('{', r#"{"owner": {"team": ["a", 1.5]}, "#, 1),
            ),
        ] {
            let found = read(name, &content).unwrap();
            assert_eq!(found.basins, declared.basins, "{name} {content}");
            assert_eq!(found.keeps_records, name == "init.toml");
        }
    }

    #[test]
    fn a_storage_class_has_any_name() {
        let cold = read("init.toml", TOML.replace("standard", "cold")).unwrap();
        let (_, stream, _) = &cold.basins[0].streams[0];
        assert_eq!(stream.class_name.as_deref(), Some("cold"));
        assert_eq!(stream.config.storage_class, None);
        assert!(read("init.toml", TOML.replace("standard", "")).is_err());
    }

    #[test]
    fn null_is_absent() {
        let name = r#"{"name": "my-basin""#;
        let absent = read(
            "a.json",
            format!(r#"{{"basins": [{name}, "config": {{}}, "streams": [{{"name": "s"}}]}}]}}"#),
        );
        let stream = r#"{"name": "s", "config": {"storage_class": null, "retention_policy": null,
            "timestamping": {"mode": null, "uncapped": null}, "delete_on_empty": {"min_age": null}}}"#;
        for config in [
            r#"{"default_stream_config": null, "stream_cipher": null, "create_stream_on_append": null,
                "create_stream_on_read": null}"#,
            r#"{"default_stream_config": {"timestamping": null, "delete_on_empty": null}}"#,
        ] {
            let null = format!(r#"{{"basins": [{name}, "config": {config}, "streams": [{stream}]}}]}}"#);
            assert_eq!(read("a.json", null), absent, "{config}");
        }
        let null = read("a.json", format!(r#"{{"basins": [{name}, "config": null}}]}}"#));
        assert_eq!(null.unwrap().basins[0].config, None);
        let nothing = Declaration {
            basins: Vec::new(),
            keeps_records: false,
        };
        assert_eq!(read("a.json", r#"{"basins": null}"#), Ok(nothing));
        assert!(read("a.json", format!(r#"{{"basins": [{name}, "streams": null}}]}}"#)).is_ok());
    }

    #[test]
    fn what_would_not_take_effect_is_refused_by_its_name() {
        let refused = |text: &str| read("init", text).unwrap_err();
        assert!(refused("[[basins]]\nname = 'my-basin'\nstream = []").contains("`stream`"));
        let in_basin = |json: &str| refused(&format!(r#"{{"basins": [{{"name": "my-basin", {json}}}]}}"#));
        assert!(in_basin(r#""config": {"create_on_read": true}"#).contains("`create_on_read`"));
        let stream = |json: &str| in_basin(&format!(r#""streams": [{{"name": "s", "config": {{{json}}}}}]"#));
        assert!(stream(r#""retention": "7d""#).contains("`retention`"));
        assert!(stream(r#""timestamping": {"Mode": "arrival"}"#).contains("`Mode`"));
        assert!(stream(r#""retention_policy": "soon""#).contains("soon"));
        assert!(refused("[[basins]]\nname = 'My Basin'").contains("\"My Basin\""));
        assert!(in_basin(r#""config": {"stream_cipher": "rot13"}"#).contains("`rot13`"));
        assert!(refused("[[basin]]\nname = 'my-basin'").contains("missing key `basins` (found basin)"));
    }

    #[test]
    fn an_entry_that_no_node_would_accept_is_refused_by_its_name() {
        let watch = "watch = { prefix = 'a' }";
        for (entry, why) in [
            ("config = { retention_policy = '0s' }".to_owned(), "retention"),
            (
                "watch = { prefix = 'a', strip_prefix = 'b' }".to_owned(),
                "strip_prefix",
            ),
            (
                format!("{watch}\nconfig.delete_on_empty.min_age = '1h'"),
                "delete-on-empty",
            ),
            (
                format!("{watch}\nconfig.timestamping.uncapped = true"),
                "timestamps",
            ),
        ] {
            let text = format!("[[basins]]\nname = 'my-basin'\n[[basins.streams]]\nname = 'wrong'\n{entry}");
            let error = read("init", text).unwrap_err();
            assert!(error.contains("my-basin/wrong") && error.contains(why), "{error}");
        }
        let error = read("init", TOML.replace("10days", "0s")).unwrap_err();
        assert!(
            error.contains("my-basin") && error.contains("retention"),
            "{error}"
        );
    }
}
