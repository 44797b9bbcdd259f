//! From a standalone node to three nodes on their own disks, with tokens and TLS.

use futures::future::join_all;
use millrace_testkit::http_client;
use reqwest::Certificate;
use reqwest::header::{AUTHORIZATION, HeaderMap};

use super::support::{Api, Nodes, command, data, failed, fence, succeeded, trim};
use crate::support::{Cluster, FOUNDERS};

const TOKEN: &str = "the-root-token-of-the-target-cluster";

#[tokio::test]
async fn a_standalone_node_moves_to_a_cluster_on_its_own_disks() {
    let mut nodes = Nodes::start().await;
    let made = rcgen::generate_simple_self_signed(vec!["127.0.0.1".into()]).unwrap();
    let cert = nodes.file("cert.pem", &made.cert.pem());
    let key = nodes.file("key.pem", &made.signing_key.serialize_pem());
    let token = nodes.file("token", &format!("{TOKEN}\n"));
    let cluster = Cluster::new().only_on_zones("disk://1,disk://2,disk://3");
    let cluster = cluster.with(&[
        "--tls-cert",
        &cert,
        "--tls-key",
        &key,
        "--root-token-file",
        &token,
    ]);
    let cluster = cluster.with(&["--auth=tokens", "--trim-grace=0s"]);
    let started = join_all(FOUNDERS.map(|id| cluster[id].start())).await;
    let mut servers: Vec<_> = started.into_iter().map(Result::unwrap).collect();

    // Clients use another node than the copy.
    let headers = HeaderMap::from_iter([(AUTHORIZATION, format!("Bearer {TOKEN}").parse().unwrap())]);
    let trusted = Certificate::from_pem(made.cert.pem().as_bytes()).unwrap();
    let client = http_client::builder()
        .tls_certs_only([trusted])
        .default_headers(headers);
    nodes.target = Api {
        server: servers.pop().unwrap(),
        client: client.build().unwrap(),
    };
    let source = &nodes.source;
    source
        .append("orders", &[fence("owner"), data("a"), data("b"), trim(2)])
        .await;
    source.append("overtaken", &[data("a")]).await;

    let copy = |args: &[&str]| command(source.server.url(), servers[0].url(), args);
    failed(
        copy(&["--to-token-file", &token]).spawn().unwrap(),
        "pass --to-ca",
    )
    .await;
    failed(copy(&["--to-ca", &cert]).spawn().unwrap(), "MILLRACE_TO_TOKEN").await;
    succeeded(
        copy(&["--to-ca", &cert, "--to-token-file", &token])
            .spawn()
            .unwrap(),
    )
    .await;
    assert!(nodes.target.is_closed("orders").await);

    source.append("orders", &[data(vec![7u8; (1 << 20) - 8])]).await;
    source.append("overtaken", &[data("b"), data("c"), trim(2)]).await;
    let mut finish = copy(&["--to-ca", &cert, "--finish"]);
    succeeded(finish.env("MILLRACE_TO_TOKEN", TOKEN).spawn().unwrap()).await;
    for stream in ["orders", "overtaken"] {
        nodes.assert_same(stream).await;
        nodes.target.append(stream, &[data("new")]).await;
    }
    // Before the directories of the cluster are removed.
    drop(nodes);
}
