//! `no-cors` and `cors-origins`.

use axum::http::HeaderValue;
use millrace_server_protocols::web::LocalHosts;
use url::{Origin, Url};

use super::{AuthMode, ConfigError, Cors, NodeConfig, Origins, Settings, TlsConfig};

pub(super) fn resolve(settings: &Settings) -> Result<Cors, ConfigError> {
    let off = settings.no_cors.unwrap_or(false);
    let origins = match settings.cors_origins.as_deref().map(str::trim) {
        None if off => Origins::None,
        // Such a node never stops requiring tokens.
        None if settings.auth == Some(AuthMode::Tokens) => Origins::Any,
        None => Origins::Loopback,
        Some(_) if off => {
            return Err(ConfigError::Invalid(
                "no-cors and cors-origins cannot be combined: remove one of them".into(),
            ));
        }
        Some("*") => Origins::Any,
        Some(list) => Origins::Listed(list.split(',').map(origin).collect::<Result<_, _>>()?),
    };
    Ok(Cors {
        with_credentials: matches!(origins, Origins::Listed(_)),
        origins,
    })
}

impl NodeConfig {
    /// The host names that the node answers under, while it requires no tokens. `None` for all. With TLS,
    /// browsers refuse a name that the certificate does not have.
    pub(crate) fn local_hosts(&self) -> Option<LocalHosts> {
        let origins = match &self.cors.origins {
            Origins::Any => return None,
            Origins::None | Origins::Loopback => &[][..],
            Origins::Listed(origins) => origins,
        };
        let host =
            |origin: &HeaderValue| Some(Url::parse(origin.to_str().ok()?).ok()?.host_str()?.to_owned());
        // No web site has a name under `internal`, where containers find their host.
        let domains = origins
            .iter()
            .filter_map(host)
            .chain(["localhost", "internal"].map(str::to_owned));
        (self.tls == TlsConfig::Off).then(|| LocalHosts {
            domains: domains.chain(self.basin_domain.clone()).collect(),
            listens_on_loopback: self.http_addr.ip().to_canonical().is_loopback(),
        })
    }
}

/// As browsers write it: in lower case, without the port that the scheme has by itself, and without a path.
fn origin(text: &str) -> Result<HeaderValue, ConfigError> {
    let text = text.trim();
    let refused = || {
        ConfigError::Invalid(format!(
            "invalid origin {text:?} in cors-origins: expected a list such as \
             https://app.example,http://localhost:3000, or only * to allow any origin"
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

    fn cors(text: &str) -> Result<Origins, String> {
        let settings: Settings = toml::from_str(text).unwrap();
        resolve(&settings)
            .map(|cors| cors.origins)
            .map_err(|error| error.to_string())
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
            Ok(Origins::Listed(origins.map(HeaderValue::from_static).into()))
        );
    }

    #[test]
    fn any_origin_needs_tokens_or_a_star() {
        for (settings, origins) in [
            ("", Origins::Loopback),
            ("auth = 'none'\nno-cors = false", Origins::Loopback),
            ("auth = 'tokens'", Origins::Any),
            ("cors-origins = '*'", Origins::Any),
            ("no-cors = true", Origins::None),
        ] {
            assert_eq!(cors(settings), Ok(origins), "{settings}");
        }
    }

    #[test]
    fn what_is_no_origin_is_refused() {
        for bad in [
            "",
            "*,https://app.example",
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
