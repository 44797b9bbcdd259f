//! `no-cors` and `cors-origins`.

use std::sync::Arc;

use axum::http::HeaderValue;
use url::{Origin, Url};

use super::{ConfigError, Cors, NodeConfig, Settings, TlsConfig};

pub(super) fn resolve(settings: &Settings) -> Result<Cors, ConfigError> {
    let off = settings.no_cors.unwrap_or(false);
    match &settings.cors_origins {
        None if off => Ok(Cors::Off),
        None => Ok(Cors::AnyOrigin),
        Some(_) if off => Err(ConfigError::Invalid(
            "no-cors and cors-origins cannot be combined: remove one of them".into(),
        )),
        Some(list) => list
            .split(',')
            .map(origin)
            .collect::<Result<_, _>>()
            .map(Cors::Origins),
    }
}

impl NodeConfig {
    /// The host names that the node answers under, if nothing but loopback and CORS keeps web pages out.
    pub(crate) fn local_domains(&self) -> Option<Arc<[String]>> {
        let origins = match &self.cors {
            Cors::AnyOrigin | Cors::Mirror => return None,
            Cors::Off => &[][..],
            Cors::Origins(origins) => origins,
        };
        let host =
            |origin: &HeaderValue| Some(Url::parse(origin.to_str().ok()?).ok()?.host_str()?.to_owned());
        let domains = origins.iter().filter_map(host).chain(["localhost".to_owned()]);
        let domains = domains.chain(self.basin_domain.as_deref().map(str::to_ascii_lowercase));
        let is_loopback = self.http_addr.ip().to_canonical().is_loopback();
        (is_loopback && !self.auth.requires_tokens() && self.tls == TlsConfig::Off).then(|| domains.collect())
    }
}

/// As browsers write it: in lower case, without the port that the scheme has by itself, and without a path.
fn origin(text: &str) -> Result<HeaderValue, ConfigError> {
    let text = text.trim();
    let refused = || {
        ConfigError::Invalid(format!(
            "invalid origin {text:?} in cors-origins: expected a list such as \
             https://app.example,http://localhost:3000. To allow any origin (without credentials), \
             omit the setting"
        ))
    };
    let url = Url::parse(text).map_err(|_| refused())?;
    let written = match (url.origin(), url.host_str()) {
        (origin @ Origin::Tuple(..), _) => origin.ascii_serialization(),
        // Of apps and extensions, whose schemes are their own.
        (Origin::Opaque(_), Some(host)) => match url.port() {
            Some(port) => format!("{}://{host}:{port}", url.scheme()),
            None => format!("{}://{host}", url.scheme()),
        },
        (Origin::Opaque(_), None) => return Err(refused()),
    };
    let behind = &url[url::Position::AfterPort..];
    let with_user = !url.username().is_empty() || url.password().is_some();
    if with_user || text.contains('*') || !matches!(behind, "" | "/") {
        return Err(refused());
    }
    HeaderValue::try_from(written).map_err(|_| refused())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cors(text: &str) -> Result<Cors, String> {
        let settings: Settings = toml::from_str(text).unwrap();
        resolve(&settings).map_err(|error| error.to_string())
    }

    #[test]
    fn origins_are_written_as_browsers_write_them() {
        let listed =
            cors("cors-origins = 'https://App.example:443/, http://localhost:3000,capacitor://localhost'");
        let origins = [
            "https://app.example",
            "http://localhost:3000",
            "capacitor://localhost",
        ];
        assert_eq!(
            listed,
            Ok(Cors::Origins(origins.map(HeaderValue::from_static).into()))
        );
    }

    #[test]
    fn without_a_list_any_origin_may_call() {
        assert_eq!(cors(""), Ok(Cors::AnyOrigin));
        assert_eq!(cors("no-cors = false"), Ok(Cors::AnyOrigin));
        assert_eq!(cors("no-cors = true"), Ok(Cors::Off));
    }

    #[test]
    fn what_is_no_origin_is_refused() {
        for bad in [
            "",
            "*",
            "null",
            "app.example",
            "localhost:3000",
            "https://*",
            "https://app.example/path",
            "https://app.example?x",
            "https://user@app.example",
            "https://app.example,",
        ] {
            let error = cors(&format!("cors-origins = '{bad}'")).unwrap_err();
            assert!(error.contains("https://app.example"), "{bad}: {error}");
        }
        assert!(cors("no-cors = true\ncors-origins = 'https://app.example'").is_err());
    }
}
