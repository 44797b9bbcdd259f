//! `millrace health`: a health check for containers, which have neither a shell nor curl.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use anyhow::{Context, ensure};
use clap::Args;
use millrace_api::printable;
use millrace_server::output;
use millrace_server_node::config::{HTTP_ADDR_DEFAULT, parse_addr};
use reqwest::redirect::Policy;
use url::Url;

/// Check whether a node is serving
///
/// Exits with status 0 if the node answers with success, and with status 1 if it answers otherwise or not at all.
/// Needs no access token. Intended for container health checks.
#[derive(Args)]
pub struct HealthArgs {
    /// URL of the node [default: plain HTTP at MILLRACE_HTTP_ADDR, otherwise http://127.0.0.1:8080]
    ///
    /// Without a path, /health is requested. The other health endpoints are /readyz and /livez.
    url: Option<String>,

    /// How long to wait for the answer
    #[arg(long, value_name = "DURATION", default_value = "5s", value_parser = humantime::parse_duration)]
    timeout: Duration,

    /// Do not verify the node's TLS certificate
    #[arg(long)]
    insecure: bool,
}

pub async fn run(args: HealthArgs) -> anyhow::Result<()> {
    let listen = std::env::var("MILLRACE_HTTP_ADDR").ok();
    let url = target(args.url.as_deref(), listen.as_deref())?;
    probe(url, args.timeout, args.insecure).await?;
    output::print("healthy\n")
}

/// The URL to request: the given one, or that of a local node that listens on `listen`.
fn target(given: Option<&str>, listen: Option<&str>) -> anyhow::Result<Url> {
    let text = match (given, listen) {
        (Some(given), _) => given.to_owned(),
        (None, Some(listen)) => {
            let addr = parse_addr(listen).map_err(anyhow::Error::msg);
            let addr = addr.with_context(|| format!("invalid MILLRACE_HTTP_ADDR {listen:?}"))?;
            format!("http://{}", reachable(addr))
        }
        (None, None) => format!("http://{HTTP_ADDR_DEFAULT}"),
    };
    let url = Url::parse(&text).ok();
    let url = url.filter(|url| matches!(url.scheme(), "http" | "https"));
    let mut url = url.with_context(|| {
        let shown = printable::without_userinfo(&text);
        format!("invalid URL {shown:?}: expected http://HOST:PORT or https://HOST:PORT")
    })?;
    if url.path() == "/" {
        url.set_path("/health");
    }
    Ok(url)
}

fn reachable(listen: SocketAddr) -> SocketAddr {
    match listen {
        SocketAddr::V4(addr) if addr.ip().is_unspecified() => (Ipv4Addr::LOCALHOST, addr.port()).into(),
        SocketAddr::V6(addr) if addr.ip().is_unspecified() => (Ipv6Addr::LOCALHOST, addr.port()).into(),
        _ => listen,
    }
}

async fn probe(url: Url, timeout: Duration, insecure: bool) -> anyhow::Result<()> {
    // Fails only if a provider is installed already.
    let _ = rustls::crypto::ring::default_provider().install_default();
    let client = reqwest::Client::builder().redirect(Policy::none());
    let client = if url.scheme() == "http" {
        // Plain HTTP must work on a machine without CA certificates.
        client.tls_certs_only([])
    } else {
        client.tls_danger_accept_invalid_certs(insecure)
    };
    let client = client.build().context(
        "failed to set up TLS; install the ca-certificates package, or set SSL_CERT_FILE to a PEM file",
    )?;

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
        target(Some(&format!("{scheme}://{addr}")), None).unwrap()
    }

    #[test]
    fn the_url_defaults_to_the_health_endpoint_of_the_local_node() {
        for (given, listen, expected) in [
            (None, None, "http://127.0.0.1:8080/health"),
            (None, Some("0.0.0.0:81"), "http://127.0.0.1:81/health"),
            (None, Some("[::]:81"), "http://[::1]:81/health"),
            (None, Some("127.0.0.2:81"), "http://127.0.0.2:81/health"),
            (Some("https://a.example"), Some("?"), "https://a.example/health"),
            (Some("http://a.example/readyz"), None, "http://a.example/readyz"),
        ] {
            assert_eq!(target(given, listen).unwrap().as_str(), expected);
        }
        for (given, listen, expected) in [
            (Some("localhost:80"), None, "invalid URL \"localhost:80\""),
            (Some("\u{1b}"), None, r#"invalid URL "\u{1b}""#),
            (None, Some("80"), "invalid MILLRACE_HTTP_ADDR \"80\""),
        ] {
            let error = target(given, listen).unwrap_err().to_string();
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
        probe(url, PATIENT, false).await.unwrap_err();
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
