//! `otlp` and `trace-ratio`.

use url::Url;

use super::{ConfigError, Settings, TracesConfig};

/// Where collectors take traces over HTTP.
const PATH: &str = "/v1/traces";
pub const RATIO_DEFAULT: f64 = 0.001;

/// `None` if there is no collector.
pub(super) fn resolve(settings: &Settings) -> Result<Option<TracesConfig>, ConfigError> {
    let ratio = settings.trace_ratio.unwrap_or(RATIO_DEFAULT);
    if !(0.0..=1.0).contains(&ratio) {
        let why = format!("trace-ratio must be between 0 and 1 (got {ratio})");
        return Err(ConfigError::Invalid(why));
    }
    let Some(text) = &settings.otlp else {
        return Ok(None);
    };
    let collector = collector(text).ok_or_else(|| {
        ConfigError::Invalid(
            "invalid otlp URL: expected an OTLP/HTTP collector, such as http://localhost:4318".into(),
        )
    })?;
    Ok(Some(TracesConfig { collector, ratio }))
}

/// The URL for traces at the collector with this base URL; `None` unless it is an HTTP URL.
pub fn collector(text: &str) -> Option<Url> {
    let mut url = Url::parse(text.trim()).ok()?;
    let is_http = matches!(url.scheme(), "http" | "https") && url.has_host();
    let path = url.path().trim_end_matches('/').to_owned();
    if !path.ends_with(PATH) {
        url.set_path(&(path + PATH));
    }
    is_http.then_some(url)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resolved(text: &str) -> Result<Option<TracesConfig>, ConfigError> {
        resolve(&toml::from_str(text).unwrap())
    }

    #[test]
    fn the_path_for_traces_need_not_be_written() {
        for (written, meant) in [
            ("http://localhost:4318", "http://localhost:4318/v1/traces"),
            ("http://localhost:4318/", "http://localhost:4318/v1/traces"),
            ("https://a.example/otlp", "https://a.example/otlp/v1/traces"),
            ("https://a.example/v1/traces", "https://a.example/v1/traces"),
        ] {
            let config = resolved(&format!("otlp = '{written}'")).unwrap().unwrap();
            assert_eq!(config.collector.as_str(), meant);
            assert_eq!(
                (config.collector_shown().as_str(), config.ratio),
                (meant, RATIO_DEFAULT)
            );
        }
    }

    #[test]
    fn a_password_is_not_shown() {
        let config = resolved("otlp = 'http://me:secret@a.example:4318?key=secret'").unwrap();
        assert_eq!(
            config.unwrap().collector_shown(),
            "http://a.example:4318/v1/traces"
        );
    }

    #[test]
    fn there_are_no_traces_without_a_collector() {
        assert_eq!(resolved("trace-ratio = 1").unwrap(), None);
    }

    #[test]
    fn nonsense_is_refused_with_what_is_meant() {
        for bad in ["localhost:4318", "grpc://localhost:4317", "collector", ""] {
            let error = resolved(&format!("otlp = '{bad}'")).unwrap_err().to_string();
            assert!(error.contains("http://localhost:4318"), "{error}");
        }
        for bad in ["-0.1", "1.5", "nan"] {
            let error = resolved(&format!("trace-ratio = {bad}")).unwrap_err().to_string();
            assert!(error.contains("trace-ratio"), "{error}");
        }
    }
}
