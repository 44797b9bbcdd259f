//! SIGHUP, and certificates that are replaced.

use std::fs;

use millrace_jepsen::live::process::Signal;
use millrace_testkit::http_client;
use millrace_testkit::wait::eventually;
use rcgen::{CertificateParams, KeyPair};
use time::{Duration, OffsetDateTime};
use tokio::process::Command;

use super::{Place, exits_with, stop};
use crate::support::program;

/// Writes `cert.pem` and `key.pem` into the directory `name`. Returns a client that trusts only this certificate.
fn certificate(place: &Place, name: &str, days: i64) -> reqwest::Client {
    let now = millrace_server_base::env::Env::system().now();
    let mut params = CertificateParams::new(vec!["127.0.0.1".to_owned()]).unwrap();
    params.not_after = OffsetDateTime::UNIX_EPOCH + now + Duration::days(days);
    let key = KeyPair::generate().unwrap();
    let made = params.self_signed(&key).unwrap();
    let dir = place.path(name);
    fs::create_dir(&dir).unwrap();
    fs::write(dir.join("cert.pem"), made.pem()).unwrap();
    fs::write(dir.join("key.pem"), key.serialize_pem()).unwrap();
    let trusted = reqwest::Certificate::from_der(made.der()).unwrap();
    let client = http_client::builder().tls_certs_only([trusted]);
    client.http1_only().pool_max_idle_per_host(0).build().unwrap()
}

/// Of the certificate in use, by its metric.
async fn days_left(place: &Place, client: &reqwest::Client) -> Option<u64> {
    let response = client.get(format!("https://{}/metrics", place.address())).send();
    let metrics = response.await.ok()?.text().await.ok()?;
    let name = "millrace_certificate_expiry_time_seconds{setting=\"tls-cert\"} ";
    let ends: u64 = metrics
        .lines()
        .find_map(|line| line.strip_prefix(name))?
        .parse()
        .ok()?;
    let now = millrace_server_base::env::Env::system().now().as_secs();
    Some(ends.checked_sub(now)?.div_ceil(24 * 3600))
}

#[tokio::test]
async fn a_replaced_certificate_is_served_and_a_mismatched_one_is_not() {
    let place = Place::new();
    let (old, new) = (certificate(&place, "old", 20), certificate(&place, "new", 90));
    let swap = |to: &str| {
        std::os::unix::fs::symlink(to, place.path("next")).unwrap();
        fs::rename(place.path("next"), place.path("current")).unwrap();
    };
    let trusts = async |client: &reqwest::Client| {
        let request = client.get(format!("https://{}/livez", place.address()));
        request.send().await.is_ok()
    };
    swap("old");
    let mut server = place.server();
    server.env("MILLRACE_TLS_CERT", place.path("current/cert.pem"));
    server.env("MILLRACE_TLS_KEY", place.path("current/key.pem"));
    let mut node = place.spawn(server.env("MILLRACE_TLS_SELF", "False"));
    node.logged("expires in").await.unwrap();
    eventually("it has the old one", async || trusts(&old).await).await;
    eventually("it has its expiry", async || {
        days_left(&place, &old).await == Some(20)
    })
    .await;

    fs::copy(place.path("new/cert.pem"), place.path("old/cert.pem")).unwrap();
    node.signal(Signal::HUP).unwrap();
    node.logged("failed to reload the TLS certificate").await.unwrap();
    assert!(trusts(&old).await);
    assert!(!node.output().contains("resolved: a certificate"));

    swap("new");
    eventually("it has the new one", async || trusts(&new).await).await;
    assert!(!trusts(&old).await);
    eventually("it has its expiry", async || {
        days_left(&place, &new).await == Some(90)
    })
    .await;
    node.logged("resolved: a certificate").await.unwrap();
    stop(node).await;
}

#[tokio::test]
async fn sighup_reloads_the_limits() {
    let place = Place::new();
    let limits = place.path("limits.toml");
    fs::write(&limits, "[basins.'*']\nstreams = 1").unwrap();
    let mut node = place.start(place.server().env("MILLRACE_LIMITS", &limits)).await;
    fs::write(&limits, "[basins.'*']\nstreams = 2").unwrap();
    node.signal(Signal::HUP).unwrap();
    node.logged("reloaded the limits file").await.unwrap();
    stop(node).await;
}

#[tokio::test]
async fn sighup_does_not_end_a_start_that_waits() {
    let place = Place::new();
    let store = format!(
        "s3://bucket?access_key_id=a&secret_access_key=b&endpoint=http://127.0.0.1:{}",
        place.ports[1]
    );
    let mut node = place.spawn(place.server().env("MILLRACE_STORE", store));
    node.logged("waiting for the store").await.unwrap();
    node.signal(Signal::HUP).unwrap();
    node.logged("received SIGHUP").await.unwrap();
    stop(node).await;
}

/// Runs its arguments in a terminal, closes that once the node listens, and exits as they do.
const IN_A_TERMINAL: &str = "
import os, pty, sys
pid, terminal = pty.fork()
if pid == 0:
    os.execv(sys.argv[1], sys.argv[1:])
shown = b''
while b'listening http' not in shown:
    shown += os.read(terminal, 4096)
os.close(terminal)
sys.exit(os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]))
";

#[tokio::test]
async fn dev_stops_gracefully_when_its_terminal_closes() {
    let place = Place::new();
    let mut python = Command::new("python3");
    python.args(["-c", IN_A_TERMINAL]).arg(program());
    python.args(["dev", "--http-addr", "127.0.0.1:0", "--data-dir"]);
    exits_with(0, place.spawn(python.arg(place.path("data")))).await;
}
