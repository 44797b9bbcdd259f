//! Refuses configuration at the wrong level of a request. Ignoring it like other unknown members would apply the defaults
//! in its place.

use serde::Deserialize;
use serde::de::{Error, IgnoredAny};

use super::{BadJson, parse_optional};

/// Where a request body has its configuration.
#[derive(Debug, Clone, Copy)]
pub enum ConfigLayout {
    Stream,
    /// Like `Stream`, and it may have `queue`.
    StreamChange,
    Basin,
    /// Under `config`.
    WrappedStream,
    /// Under `config`.
    WrappedBasin,
}

impl ConfigLayout {
    /// Fails if a member of the configuration is misplaced. Null counts as absent.
    pub fn check(self, body: &[u8]) -> Result<(), BadJson> {
        let (basin, stream) = match self {
            Self::Stream | Self::StreamChange => (None, ""),
            Self::WrappedStream => (None, "config."),
            Self::Basin => (Some(""), "default_stream_config."),
            Self::WrappedBasin => (Some("config."), "config.default_stream_config."),
        };
        let mut members = parse_optional::<Members>(body)?;
        if let (Self::StreamChange, Some(members)) = (self, &mut members) {
            members.queue = None;
        }
        match members.and_then(|members| members.misplaced("", basin, stream)) {
            Some(why) => Err(BadJson(Error::custom(why))),
            None => Ok(()),
        }
    }
}

#[derive(Deserialize)]
#[serde(expecting = "a configuration object")]
struct Members {
    config: Option<Box<Members>>,
    default_stream_config: Option<Box<Members>>,
    stream_cipher: Option<IgnoredAny>,
    create_stream_on_append: Option<IgnoredAny>,
    create_stream_on_read: Option<IgnoredAny>,
    storage_class: Option<IgnoredAny>,
    retention_policy: Option<IgnoredAny>,
    timestamping: Option<IgnoredAny>,
    delete_on_empty: Option<IgnoredAny>,
    watch: Option<IgnoredAny>,
    queue: Option<IgnoredAny>,
    max_attempts: Option<IgnoredAny>,
}

impl Members {
    /// `path` leads to this object. `basin` and `stream` are the paths at which their members belong.
    fn misplaced(&self, path: &str, basin: Option<&str>, stream: &str) -> Option<String> {
        if self.config.is_some() && !stream.starts_with(&format!("{path}config.")) {
            return Some(format!(
                "unexpected `{path}config` wrapper: move its members up one level"
            ));
        }
        let kind = self.watch.map(|_| "watch").or(self.queue.map(|_| "queue"));
        if let Some(kind) = kind.filter(|_| (path, stream) != ("", "config.")) {
            return Some(format!(
                "`{path}{kind}` is misplaced: it belongs beside `stream` in POST /v1/streams, and only a queue's \
                 `max_attempts` can change later, with PATCH"
            ));
        }
        if self.max_attempts.is_some() {
            return Some(format!(
                "`{path}max_attempts` is misplaced: move it to `queue.max_attempts`"
            ));
        }
        let members = [
            (
                "default_stream_config",
                self.default_stream_config.is_some(),
                basin,
            ),
            ("stream_cipher", self.stream_cipher.is_some(), basin),
            (
                "create_stream_on_append",
                self.create_stream_on_append.is_some(),
                basin,
            ),
            (
                "create_stream_on_read",
                self.create_stream_on_read.is_some(),
                basin,
            ),
            ("storage_class", self.storage_class.is_some(), Some(stream)),
            ("retention_policy", self.retention_policy.is_some(), Some(stream)),
            ("timestamping", self.timestamping.is_some(), Some(stream)),
            ("delete_on_empty", self.delete_on_empty.is_some(), Some(stream)),
        ];
        for (name, is_present, expected) in members {
            if let Some(expected) = expected.filter(|it| is_present && *it != path) {
                return Some(format!(
                    "`{path}{name}` is misplaced: move it to `{expected}{name}`"
                ));
            }
        }
        [
            ("config", &self.config),
            ("default_stream_config", &self.default_stream_config),
        ]
        .into_iter()
        .find_map(|(name, inner)| {
            inner
                .as_ref()?
                .misplaced(&format!("{path}{name}."), basin, stream)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::ConfigLayout::*;

    #[test]
    fn each_layout_accepts_only_its_own_nesting() {
        let bodies = [
            r#"{"retention_policy": {}}"#,
            r#"{"config": {"retention_policy": {}}}"#,
            r#"{"default_stream_config": {"retention_policy": {}}}"#,
            r#"{"config": {"default_stream_config": {"retention_policy": {}}}}"#,
            r#"{"config": {"config": {}}}"#,
        ];
        for (own, layout) in [Stream, WrappedStream, Basin, WrappedBasin]
            .into_iter()
            .enumerate()
        {
            for (index, body) in bodies.iter().enumerate() {
                assert_eq!(
                    layout.check(body.as_bytes()).is_ok(),
                    index == own,
                    "{layout:?} {body}"
                );
            }
            for body in ["", "null", r#"{"config": null, "unknown": {"config": 1}}"#] {
                layout.check(body.as_bytes()).unwrap();
            }
        }
    }
}
