//! `millrace health`: a health check for containers, which have neither a shell nor curl.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, ensure};
use clap::Args;
use millrace_api::printable;
use millrace_http_client::{self as http, http_url};
use millrace_server::admin::endpoint::reachable;
use millrace_server::output;
use millrace_server_node::config::{HTTP_ADDR_DEFAULT, Settings, parse_addr};
use reqwest::redirect::Policy;
use url::Url;

use crate::container;

/// Check whether a node is serving
///
/// Exits with status 0 if the node answers with success, and with status 1 if it answers otherwise or not at all.
/// Needs no access token. Intended for container health checks.
#[derive(Args)]
pub struct HealthArgs {
    /// URL of the node [default: the node on this machine, with or without TLS]
    ///
    /// Without a path, /health is requested. The other health endpoints are /readyz and /livez. The default
    /// address comes from the container's command line, MILLRACE_HTTP_ADDR or --config, or else is 127.0.0.1:8080.
    url: Option<String>,

    /// Config file of the node on this machine
    #[arg(long, value_name = "FILE", env = "MILLRACE_CONFIG")]
    config: Option<PathBuf>,

    /// How long to wait for the answer
    #[arg(long, value_name = "DURATION", default_value = "5s", value_parser = humantime::parse_duration)]
    timeout: Duration,

    /// Do not verify the node's TLS certificate; implied without a URL
    #[arg(long)]
    insecure: bool,
}

pub async fn run(args: HealthArgs) -> anyhow::Result<()> {
    match &args.url {
        Some(url) => probe(target(url)?, args.timeout, args.insecure)
            .await
            .map_err(with_tls_remedy)?,
        None => {
            let listen = std::env::var("MILLRACE_HTTP_ADDR").ok();
            let addr = local_addr(&container::command_line(), listen.as_deref(), args.config)?;
            probe_local(reachable(addr), args.timeout).await?;
        }
    }
    output::print("healthy\n")
}

fn with_tls_remedy(error: anyhow::Error) -> anyhow::Error {
    let message = format!("{error:#}");
    let remedies = [
        (
            "invalid peer certificate",
            "set SSL_CERT_FILE to its CA certificate, or pass --insecure",
        ),
        ("invalid HTTP version", "if the node uses TLS, use https://"),
        ("corrupt message", "if the node does not use TLS, use http://"),
    ];
    match remedies.iter().find(|(symptom, _)| message.contains(symptom)) {
        Some((_, remedy)) => anyhow::anyhow!("{message}; {remedy}"),
        None => error,
    }
}

/// Where a node listens that has this command line, value of MILLRACE_HTTP_ADDR and config file.
fn local_addr(
    command: &[String],
    listen: Option<&str>,
    config: Option<PathBuf>,
) -> anyhow::Result<SocketAddr> {
    let flag = |name: &str| {
        command
            .iter()
            .skip_while(|word| *word != name)
            .nth(1)
            .map(String::as_str)
    };
    if let Some(listen) = flag("--http-addr").or(listen) {
        let addr = parse_addr(listen).map_err(anyhow::Error::msg);
        return addr.with_context(|| format!("invalid MILLRACE_HTTP_ADDR {listen:?}"));
    }
    match flag("--config")
        .map(PathBuf::from)
        .or(config)
        .map(|path| Settings::from_file(&path))
    {
        Some(Ok(Settings {
            http_addr: Some(addr),
            ..
        })) => return Ok(addr),
        // The default address may be another node's.
        Some(Err(error)) => return Err(error.into()),
        _ => {}
    }
    let mut subcommands = command.iter().filter_map(|word| word.rsplit('/').next());
    if subcommands.find(|word| ["lite", "server", "dev"].contains(word)) != Some("lite") {
        return Ok(HTTP_ADDR_DEFAULT);
    }
    let has_tls = command.iter().any(|word| word.starts_with("--tls-"))
        || std::env::var_os("MILLRACE_TLS_CERT").is_some()
        || std::env::var("MILLRACE_TLS_SELF").is_ok_and(|it| ["true", "1", "yes", "on"].contains(&&*it));
    let port = flag("--port").and_then(|port| port.parse::<u16>().ok());
    let port = port.unwrap_or(if has_tls { 443 } else { 80 });
    Ok((Ipv4Addr::LOCALHOST, port).into())
}

/// Tries TLS if the node accepts a connection but does not answer plain HTTP. Its certificate is not verified, because
/// that names the public host, and the request contains no secret.
async fn probe_local(addr: SocketAddr, timeout: Duration) -> anyhow::Result<()> {
    match probe(target(&format!("http://{addr}"))?, timeout, true).await {
        Err(error)
            if error
                .downcast_ref::<reqwest::Error>()
                .is_some_and(|it| !it.is_connect()) =>
        {
            probe(target(&format!("https://{addr}"))?, timeout, true).await
        }
        plain => plain,
    }
}

fn target(text: &str) -> anyhow::Result<Url> {
    let shown = printable::without_userinfo(text);
    let mut url = http_url(text).map_err(|why| anyhow::anyhow!("invalid URL {shown:?}: {why}"))?;
    if url.path() == "/" {
        url.set_path("/health");
    }
    Ok(url)
}

async fn probe(url: Url, timeout: Duration, insecure: bool) -> anyhow::Result<()> {
    let connection = http::Settings {
        insecure,
        ..http::Settings::server(url.as_str())
    };
    let client = connection.client(|builder| builder.redirect(Policy::none()))?;
    let shown = printable::without_userinfo(url.as_str());
    let exchange = async {
        let response = client.get(url).send().await?;
        Ok::<_, reqwest::Error>((response.status(), response.bytes().await?))
    };
    let (status, body) = tokio::time::timeout(timeout, exchange)
        .await
        .ok()
        .with_context(|| format!("{shown} did not respond within {timeout:?}"))?
        .map_err(reqwest::Error::without_url)
        .with_context(|| format!("request to {shown} failed"))?;
    ensure!(
        status.is_success(),
        "{shown} returned HTTP {status}: {}",
        printable::shortened(printable::line(String::from_utf8_lossy(&body).trim()))
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader, Write};
    use std::net::TcpListener;

    use millrace_server_base::env::Env;
    use millrace_server_node::config::{NodeConfig, Settings};
    use millrace_server_node::node::Node;

    use super::*;

    const PATIENT: Duration = Duration::from_secs(60);

    fn url(scheme: &str, addr: SocketAddr) -> Url {
        target(&format!("{scheme}://{addr}")).unwrap()
    }

    #[test]
    fn the_address_follows_the_settings_of_the_local_node() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), "http-addr = '0.0.0.0:83'").unwrap();
        for (command, listen, has_file, expected) in [
            ("", None, false, "127.0.0.1:8080"),
            ("", Some("[::]:81"), false, "[::1]:81"),
            ("", Some("127.0.0.2:81"), true, "127.0.0.2:81"),
            ("", None, true, "127.0.0.1:83"),
            (
                "millrace server --http-addr 0.0.0.0:82",
                Some("0.0.0.0:81"),
                true,
                "127.0.0.1:82",
            ),
            ("millrace server --data-dir /lite", None, false, "127.0.0.1:8080"),
            ("init -- millrace lite", None, false, "127.0.0.1:80"),
            ("/bin/lite --tls-self", None, false, "127.0.0.1:443"),
            ("millrace lite --port 84", None, false, "127.0.0.1:84"),
        ] {
            let words: Vec<_> = command.split(' ').map(str::to_owned).collect();
            let addr = local_addr(&words, listen, has_file.then(|| file.path().into()));
            assert_eq!(reachable(addr.unwrap()).to_string(), expected, "{command}");
        }
        local_addr(&[], None, Some("/missing.toml".into())).unwrap_err();
        let error = local_addr(&[], Some("80"), None).unwrap_err();
        assert_eq!(error.to_string(), "invalid MILLRACE_HTTP_ADDR \"80\"");
    }

    #[test]
    fn a_url_without_a_path_means_the_health_endpoint() {
        assert_eq!(target("https://a.example").unwrap().path(), "/health");
        assert_eq!(target("http://a.example/readyz").unwrap().path(), "/readyz");
        for (given, expected) in [
            ("localhost:80", "invalid URL \"localhost:80\""),
            ("\u{1b}", r#"invalid URL "\u{1b}""#),
        ] {
            let error = target(given).unwrap_err().to_string();
            assert!(error.starts_with(expected), "{error}");
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_self_signed_node_is_healthy_only_without_verification() {
        let dir = tempfile::tempdir().unwrap();
        let settings = Settings {
            data_dir: Some(dir.path().join("node")),
            http_addr: Some(([127, 0, 0, 1], 0).into()),
            tls_self: Some(true),
            ..Settings::default()
        };
        let node = Node::start(NodeConfig::resolve(settings).unwrap(), Env::system());
        let node = node.await.unwrap();
        let url = url("https", node.http_addr());
        probe(url.clone(), PATIENT, true).await.unwrap();
        let untrusted = with_tls_remedy(probe(url, PATIENT, false).await.unwrap_err());
        assert!(untrusted.to_string().ends_with("--insecure"), "{untrusted}");
        probe_local(node.http_addr(), PATIENT).await.unwrap();
        node.run(async {}).await;
    }

    #[tokio::test]
    async fn an_error_status_is_reported_with_its_reason() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = url("http", listener.local_addr().unwrap());
        let server = std::thread::spawn(move || {
            let (mut connection, _) = listener.accept().unwrap();
            let mut request = BufReader::new(&connection).lines();
            while !request.next().unwrap().unwrap().is_empty() {}
            let response = "HTTP/1.1 503 Service Unavailable\r\ncontent-length: 10\r\n\r\n\u{1b}starting\n";
            connection.write_all(response.as_bytes()).unwrap();
        });
        let error = probe(url.clone(), PATIENT, false).await.unwrap_err();
        let expected = format!("{url} returned HTTP 503 Service Unavailable: \\u{{1b}}starting");
        assert_eq!(error.to_string(), expected);
        server.join().unwrap();
    }

    #[tokio::test]
    async fn a_silent_node_times_out() {
        let silent = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = url("http", silent.local_addr().unwrap());
        let error = probe(url.clone(), Duration::from_millis(50), false).await;
        let expected = format!("{url} did not respond within 50ms");
        assert_eq!(error.unwrap_err().to_string(), expected);
    }
}
