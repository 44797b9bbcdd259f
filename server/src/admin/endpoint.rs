//! Where `millrace token` and `millrace usage` find the HTTP API.

use std::fs::File;
use std::io::ErrorKind;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use millrace_http_client::{self as http, http_url};
use millrace_server_base::env::Env;
use millrace_server_base::socket;
use millrace_server_node::config::{ConfigError, DATA_DIR_DEFAULT, HTTP_ADDR_DEFAULT, Settings};
use millrace_server_node::data_dir::socket_in;
use url::Url;

use super::api::Api;
use super::client::NO_TIMEOUT;
use super::dev_nodes;
use super::reach::{ReachArgs, Scope, own_socket};
use crate::output;

/// Time for one request, from connecting to the end of the response.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

// No doc comment: it could replace a command's description.
#[derive(Debug, Default, Args)]
pub struct EndpointArgs {
    #[command(flatten)]
    pub reach: ReachArgs,

    /// HTTP address of a node, to connect to its API with an access token
    #[arg(long, value_name = "URL", global = true, value_parser = http_url)]
    url: Option<Url>,

    /// Access token for the HTTP address
    #[arg(long, env = "S2_ACCESS_TOKEN", hide_env_values = true, global = true)]
    token: Option<String>,

    /// CA certificate to verify the HTTP address with (PEM) [default: the system's CAs]
    #[arg(long, value_name = "FILE", global = true, conflicts_with = "insecure")]
    tls_ca: Option<PathBuf>,

    /// Skip TLS certificate verification for the HTTP address
    #[arg(long, global = true)]
    insecure: bool,
}

/// What a command does if no option names a node that it can use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fallback {
    /// It tries the socket in the data directory of the settings.
    Socket,
    /// It tries the HTTP address of the settings.
    Url,
}

#[derive(Debug, PartialEq, Eq)]
enum Route {
    Url(Url),
    Socket(PathBuf),
    Cluster,
}

impl EndpointArgs {
    pub(super) async fn connect(&self, fallback: Fallback, env: &Env) -> anyhow::Result<Api> {
        let timeout = self.reach.timeout.unwrap_or(REQUEST_TIMEOUT);
        let can_open = |path: &Path| socket::is_served(path) || File::open(path).is_ok();
        let settings = self.settings(fallback)?;
        let route = self.route(&settings, fallback, can_open)?;
        let dev = self.dev_route(&route, fallback);
        let is_insecure = self.insecure || (dev.is_some() && dev_nodes::exported_insecure());
        match dev.unwrap_or(route) {
            Route::Url(url) => {
                let connection = http::Settings {
                    token: self.token.as_deref(),
                    ca: self.tls_ca.as_deref(),
                    insecure: is_insecure,
                    ..http::Settings::server(url.as_str())
                };
                Api::at_url(&connection, timeout)
            }
            Route::Socket(path) => Api::at_socket(&path, timeout),
            Route::Cluster => {
                let reach = self.reach.resolve(settings, Scope::AnyNode)?;
                Api::in_cluster(self.reach.client_for(reach, env.clone(), NO_TIMEOUT)?, timeout).await
            }
        }
    }

    /// The way to a node of `millrace dev`, if nothing listens at the end of `route`.
    fn dev_route(&self, route: &Route, fallback: Fallback) -> Option<Route> {
        let reach = &self.reach;
        let named_dir = reach.data_dir.as_deref().or(reach.own_data_dir.as_deref());
        let is_default = self.url.is_none() && reach.config.is_none() && named_dir.is_none();
        let dir = match route {
            Route::Socket(path) if !socket::is_served(path) => path.parent()?,
            Route::Url(_)
                if self.url.is_none()
                    && reach.config.is_none()
                    && TcpStream::connect(HTTP_ADDR_DEFAULT).is_err() =>
            {
                named_dir.unwrap_or(Path::new(DATA_DIR_DEFAULT))
            }
            _ => return None,
        };
        // A token limits what `usage` reports, so no socket takes its place.
        if fallback == Fallback::Socket || self.token.is_none() || reach.data_dir.is_some() {
            let below = dev_nodes::below(dir);
            let node = below.first().inspect(|node| node.note_if_location());
            let path = socket_in(node.map_or(dir, |node| node.data_dir.as_path()));
            if socket::is_served(&path) {
                return Some(Route::Socket(path));
            }
        }
        let url = dev_nodes::exported_url().filter(|_| is_default)?;
        output::note(&format!(
            "millrace: using {}, from {}\n",
            url.origin().ascii_serialization(),
            dev_nodes::EPHEMERAL_URL
        ));
        Some(Route::Url(url))
    }

    fn settings(&self, fallback: Fallback) -> Result<Settings, ConfigError> {
        if self.url.is_some() {
            return Ok(Settings::default());
        }
        // MILLRACE_CONFIG may be set for all users of a machine, and `usage` does not need the file.
        let is_optional = fallback == Fallback::Url && self.reach.nodes.is_empty();
        match self.reach.settings() {
            Err(ConfigError::Unreadable { path, cause })
                if is_optional && cause.kind() == ErrorKind::PermissionDenied =>
            {
                let path = path.display();
                output::note(&format!("millrace: warning: ignoring {path}: {cause}\n"));
                Ok(self.reach.overriding(Settings::default()))
            }
            settings => settings,
        }
    }

    /// `can_open` says whether this user can connect to a socket, or read a key.
    fn route(
        &self,
        settings: &Settings,
        fallback: Fallback,
        can_open: impl Fn(&Path) -> bool,
    ) -> anyhow::Result<Route> {
        let reach = &self.reach;
        if let Some(url) = &self.url {
            if reach.data_dir.is_some() || !reach.nodes.is_empty() {
                output::note("millrace: warning: with --url, --data-dir and --node are ignored\n");
            }
            return Ok(Route::Url(url.clone()));
        }
        if let Some(dir) = &reach.data_dir {
            return Ok(Route::Socket(socket_in(dir)));
        }
        if !reach.nodes.is_empty() {
            return Ok(Route::Cluster);
        }
        // A token limits what `usage` reports, so only an explicit --data-dir or --node takes its place.
        let has_settings = reach.config.is_some() || reach.own_data_dir.is_some();
        if fallback == Fallback::Url && (self.token.is_some() || !has_settings) {
            return own_url(settings).map(Route::Url);
        }
        match own_socket(settings) {
            Some(path) if can_open(&path) => Ok(Route::Socket(path)),
            _ if settings.cluster_tls_key.as_deref().is_some_and(&can_open) => Ok(Route::Cluster),
            Some(path) if fallback == Fallback::Socket => Ok(Route::Socket(path)),
            _ => own_url(settings).map(Route::Url),
        }
    }
}

/// The address at which this machine reaches a node that listens on `listen`.
pub fn reachable(listen: SocketAddr) -> SocketAddr {
    match listen {
        SocketAddr::V4(addr) if addr.ip().is_unspecified() => (Ipv4Addr::LOCALHOST, addr.port()).into(),
        SocketAddr::V6(addr) if addr.ip().is_unspecified() => (Ipv6Addr::LOCALHOST, addr.port()).into(),
        _ => listen,
    }
}

/// The API of a node on this machine that has these settings.
fn own_url(file: &Settings) -> anyhow::Result<Url> {
    let addr = reachable(file.http_addr.unwrap_or(HTTP_ADDR_DEFAULT));
    let has_tls = file.tls_cert.is_some() || file.tls_self == Some(true);
    let scheme = if has_tls { "https" } else { "http" };
    Ok(format!("{scheme}://{addr}").parse()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn url(text: &str) -> Route {
        Route::Url(text.parse().unwrap())
    }

    /// The routes of `token` and of `usage`, while a node runs on the directory `/up`.
    fn routes(args: &EndpointArgs) -> [Route; 2] {
        let is_served = |path: &Path| path.starts_with("/up");
        [Fallback::Socket, Fallback::Url].map(|fallback| {
            let settings = args.settings(fallback).unwrap();
            args.route(&settings, fallback, is_served).unwrap()
        })
    }

    #[test]
    fn a_config_file_leads_both_commands_to_its_node() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let with = |settings: &str| {
            std::fs::write(file.path(), settings).unwrap();
            let mut args = EndpointArgs::default();
            args.reach.config = Some(file.path().to_owned());
            routes(&args)
        };
        let local = || Route::Socket("/up/api.sock".into());
        assert_eq!(
            with("data-dir = '/up'\ncluster-tls-key = '/up/key'"),
            [local(), local()]
        );
        assert_eq!(
            with("data-dir = '/down'\ncluster-tls-key = '/up/key'"),
            [Route::Cluster, Route::Cluster]
        );
        assert_eq!(
            with("data-dir = '/down'\ncluster-tls-key = '/unreadable'"),
            [
                Route::Socket("/down/api.sock".into()),
                url("http://127.0.0.1:8080")
            ]
        );
        let own = || url("https://127.0.0.1:81");
        assert_eq!(
            with("metadata = 'store'\nhttp-addr = '0.0.0.0:81'\ntls-self = true"),
            [own(), own()]
        );
    }

    #[test]
    fn a_url_needs_an_http_scheme() {
        assert!(http_url("https://a.example").is_ok());
        for bad in ["127.0.0.1:8080", "localhost:8080", ""] {
            assert!(http_url(bad).unwrap_err().contains("http://HOST"), "{bad}");
        }
    }

    #[test]
    fn without_options_each_command_keeps_its_default() {
        let default = || url("http://127.0.0.1:8080");
        let mut args = EndpointArgs::default();
        assert_eq!(
            routes(&args),
            [Route::Socket("./millrace-data/api.sock".into()), default()]
        );
        let local = || Route::Socket("/up/api.sock".into());
        args.reach.own_data_dir = Some("/up".into());
        assert_eq!(routes(&args), [local(), local()]);
        args.token = Some("secret".into());
        assert_eq!(routes(&args), [local(), default()]);
        let file = tempfile::NamedTempFile::new().unwrap();
        args.reach.config = Some(file.path().to_owned());
        assert_eq!(routes(&args), [local(), default()], "the token limits `usage`");
    }
}
