//! Where OpenTelemetry's environment variables send traces.
//!
//! Platforms set them for every process, so one that cannot be honored is a warning and never stops a start.

use millrace_server_node::config::otlp_collector;
use url::Url;

const ENDPOINT: &str = "OTEL_EXPORTER_OTLP_ENDPOINT";
const TRACES_ENDPOINT: &str = "OTEL_EXPORTER_OTLP_TRACES_ENDPOINT";

/// `None` if the variables name no usable collector, or switch tracing off.
pub fn collector() -> Option<Url> {
    let mut warnings = Vec::new();
    let collector = collector_by(|name| std::env::var(name).ok(), &mut warnings);
    for warning in warnings {
        tracing::warn!("{warning}");
    }
    collector
}

/// Whether [`collector`] finds one. It logs nothing, so it can be asked before logging is set up.
pub fn names_a_collector() -> bool {
    collector_by(|name| std::env::var(name).ok(), &mut Vec::new()).is_some()
}

fn collector_by(variable: impl Fn(&str) -> Option<String>, warnings: &mut Vec<String>) -> Option<Url> {
    let first = |names: &[&'static str]| names.iter().find_map(|name| Some((*name, variable(name)?)));
    let lists = |name: &str, wanted: &str| {
        let list = variable(name)?;
        Some(
            list.split(',')
                .any(|item| item.trim().eq_ignore_ascii_case(wanted)),
        )
    };
    if lists("OTEL_SDK_DISABLED", "true") == Some(true) || lists("OTEL_TRACES_EXPORTER", "none") == Some(true)
    {
        return None;
    }
    let (name, endpoint) = first(&[TRACES_ENDPOINT, ENDPOINT])?;
    let url = otlp_collector(&endpoint).map(|appended| match Url::parse(&endpoint) {
        // This variable is the whole URL. A bare host is taken as a base; a slash after it means the root.
        Ok(whole) if name == TRACES_ENDPOINT && (whole.path() != "/" || endpoint.ends_with('/')) => whole,
        _ => appended,
    });
    let Some(url) = url.filter(|url| url.as_str().parse::<http::Uri>().is_ok()) else {
        // The value may hold a password.
        warnings.push(format!(
            "tracing is off: {name} is not an http:// or https:// URL. Only OTLP over HTTP is supported; set \
             --otlp to a collector such as http://localhost:4318"
        ));
        return None;
    };
    let protocol = first(&[
        "OTEL_EXPORTER_OTLP_TRACES_PROTOCOL",
        "OTEL_EXPORTER_OTLP_PROTOCOL",
    ]);
    if let Some((name, protocol)) = protocol
        && !protocol.eq_ignore_ascii_case("http/protobuf")
    {
        warnings.push(format!(
            "ignoring {name}={protocol:?}: traces are sent as http/protobuf, which collectors usually accept \
             on port 4318"
        ));
    }
    if lists("OTEL_TRACES_EXPORTER", "otlp") == Some(false) {
        warnings.push("ignoring OTEL_TRACES_EXPORTER: only otlp and none are supported".into());
    }
    if variable("OTEL_TRACES_SAMPLER").is_some() {
        warnings.push("ignoring OTEL_TRACES_SAMPLER: set the sampling rate with --trace-ratio".into());
    }
    Some(url)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The URL, empty without one, and the number of warnings.
    fn read(set: &[(&str, &str)]) -> (String, usize) {
        let value = |name: &str| set.iter().find(|(known, _)| *known == name);
        let mut warnings = Vec::new();
        let url = collector_by(
            |name| value(name).map(|(_, value)| (*value).to_owned()),
            &mut warnings,
        );
        assert!(!warnings.concat().contains("secret"), "{warnings:?}");
        (url.map(String::from).unwrap_or_default(), warnings.len())
    }

    #[test]
    fn the_general_endpoint_is_a_base_and_the_one_for_traces_is_whole() {
        let all = (ENDPOINT, "http://a/otlp");
        assert_eq!(read(&[all]), ("http://a/otlp/v1/traces".into(), 0));
        for (written, meant) in [
            ("http://b/intake/spans", "http://b/intake/spans"),
            ("http://b/", "http://b/"),
            ("http://b:4318", "http://b:4318/v1/traces"),
        ] {
            assert_eq!(read(&[all, (TRACES_ENDPOINT, written)]), (meant.into(), 0));
        }
    }

    #[test]
    fn switching_off_is_silent() {
        let grpc = (ENDPOINT, "localhost:4317");
        for off in [("OTEL_SDK_DISABLED", "True"), ("OTEL_TRACES_EXPORTER", "none")] {
            assert_eq!(read(&[grpc, off]), (String::new(), 0));
        }
        assert_eq!(
            read(&[("OTEL_EXPORTER_OTLP_PROTOCOL", "grpc")]),
            (String::new(), 0)
        );
    }

    #[test]
    fn what_cannot_be_honored_is_a_warning() {
        for endpoint in [
            "localhost:4317",
            "127.0.0.1:4317",
            "unix:///run/otel.sock",
            "grpc://me:secret@a:4317",
            "http://:4317",
        ] {
            for name in [ENDPOINT, TRACES_ENDPOINT] {
                assert_eq!(read(&[(name, endpoint)]), (String::new(), 1), "{endpoint}");
            }
        }
        for other in [
            ("OTEL_EXPORTER_OTLP_PROTOCOL", "grpc"),
            ("OTEL_EXPORTER_OTLP_TRACES_PROTOCOL", "http/json"),
            ("OTEL_TRACES_EXPORTER", "zipkin"),
            ("OTEL_TRACES_SAMPLER", "always_on"),
        ] {
            assert_eq!(
                read(&[(ENDPOINT, "http://a"), other]),
                ("http://a/v1/traces".into(), 1)
            );
        }
    }
}
