//! Variables that a platform sets, and the conventions of AWS and OpenTelemetry.

use std::fs;

use millrace_server_base::env::Env;
use millrace_server_base::tls::Tls;
use millrace_testkit::collector::Collector;
use millrace_wal::zone::documented::{Cloud, DocumentedStore, Weather};
use tokio::process::Command;

use super::{Place, exits_with, stop};
use crate::support::millrace;

/// A mock of S3, and its `HOST:PORT`.
async fn s3() -> (DocumentedStore, String) {
    let store = DocumentedStore::start(Cloud::S3, Weather::FAIR).await;
    let url = store.url("");
    let (_, address) = url.split_once("endpoint=http://").unwrap();
    (store, address.to_owned())
}

fn on_s3(place: &Place, endpoint: &str) -> Command {
    let mut server = place.server();
    server.envs([
        ("MILLRACE_STORE", "s3://bucket/streams"),
        ("AWS_ACCESS_KEY_ID", "a"),
        ("AWS_SECRET_ACCESS_KEY", "b"),
        ("AWS_ENDPOINT_URL_S3", endpoint),
    ]);
    server
}

/// As in an image without the ca-certificates package.
fn without_authorities(place: &Place, command: &mut Command) {
    command.env("SSL_CERT_FILE", place.path("absent.pem"));
    command.env_remove("SSL_CERT_DIR").env_remove("AWS_CA_BUNDLE");
}

#[tokio::test]
async fn the_variables_of_a_platform_do_not_stop_a_start() {
    let (place, (_store, address)) = (Place::new(), s3().await);
    let mut server = on_s3(&place, &format!("http://{address}"));
    // Nothing listens there.
    server.env("HTTP_PROXY", format!("http://127.0.0.1:{}", place.ports[1]));
    server.env_remove("NO_PROXY").env_remove("no_proxy");
    server.envs([
        ("OTEL_EXPORTER_OTLP_ENDPOINT", "localhost:4317"),
        ("OTEL_EXPORTER_OTLP_PROTOCOL", "grpc"),
        ("MILLRACE_PORT", "tcp://127.0.0.1:8080"),
        ("MILLRACE_STORE_PORT", "tcp://127.0.0.1:9000"),
        ("MILLRACE_CLUSTER_SERVICE_HOST", "127.0.0.1"),
        ("MILLRACE_CLUSTER_PORT_9080_TCP_ADDR", "127.0.0.1"),
        ("MILLRACE_AUTH_METRICS", "false"),
        ("MILLRACE_CLUSTER_PLAIN", "0"),
        ("RUST_LOG", "=,["),
        ("AWS_PROFILE", "absent"),
        ("AWS_TIMEOUT", "30"),
    ]);
    let mut node = place.start(&mut server).await;
    node.logged("OTEL_EXPORTER_OTLP_ENDPOINT is not").await.unwrap();
    node.logged("AWS_TIMEOUT").await.unwrap();
    stop(node).await;

    let mut explicit = millrace(&["server", "--check", "--otlp", "localhost:4317"]);
    exits_with(1, place.spawn(&mut explicit)).await;
}

#[tokio::test]
async fn plain_http_needs_no_ca_certificates() {
    let (place, (_store, address), collector) = (Place::new(), s3().await, Collector::start());
    let mut server = on_s3(&place, &format!("http://{address}"));
    without_authorities(&place, &mut server);
    let node = place.start(server.env("MILLRACE_OTLP", collector.url())).await;
    let mut usage = millrace(&["usage", "--url", &format!("http://{}", place.address())]);
    without_authorities(&place, &mut usage);
    exits_with(0, place.spawn(&mut usage)).await;
    stop(node).await;

    let mut secure = on_s3(&place, &format!("https://{address}"));
    without_authorities(&place, &mut secure);
    let said = exits_with(1, place.spawn(&mut secure)).await;
    assert!(said.contains("ca-certificates"), "{said}");
}

#[tokio::test]
async fn a_store_with_a_private_ca_is_trusted_if_named_and_otherwise_ends_the_start() {
    let (place, (_store, address)) = (Place::new(), s3().await);
    let signed = |name: &str| {
        let made = rcgen::generate_simple_self_signed(vec!["127.0.0.1".into()]).unwrap();
        let (cert, key) = (
            place.path(&format!("{name}.pem")),
            place.path(&format!("{name}.key")),
        );
        fs::write(&cert, made.cert.pem()).unwrap();
        fs::write(&key, made.signing_key.serialize_pem()).unwrap();
        (cert, key)
    };
    let ((cert, key), (other, _)) = (signed("store"), signed("other"));
    let (tls, network) = (Tls::from_files(&cert, &key).unwrap(), Env::system().network);
    let listener = network.listen(([127, 0, 0, 1], 0).into()).await.unwrap();
    let endpoint = format!("https://{}", listener.local_addr().unwrap());
    tokio::spawn(async move {
        while let Ok((outer, _)) = listener.accept().await {
            let (accepted, mut inner) = (
                tls.acceptor().accept(outer),
                network.connect(&address).await.unwrap(),
            );
            tokio::spawn(async move {
                if let Ok(mut outer) = accepted.await {
                    let _ = tokio::io::copy_bidirectional(&mut outer, &mut inner).await;
                }
            });
        }
    });

    let untrusting = place.spawn(on_s3(&place, &endpoint).env("SSL_CERT_FILE", other));
    let said = exits_with(1, untrusting).await;
    assert!(said.contains("is not trusted: set SSL_CERT_FILE"), "{said}");
    for variable in ["AWS_CA_BUNDLE", "SSL_CERT_FILE"] {
        let mut server = on_s3(&place, &endpoint);
        without_authorities(&place, &mut server);
        let node = place.start(server.env(variable, &cert)).await;
        stop(node).await;
    }
}

#[tokio::test]
async fn a_misspelled_variable_stops_the_start() {
    let place = Place::new();
    let mut check = millrace(&["server", "--check"]);
    let said = exits_with(1, place.spawn(check.env("MILLRACE_AUHT", "tokens"))).await;
    assert!(said.contains("rename it to MILLRACE_AUTH"), "{said}");
}
