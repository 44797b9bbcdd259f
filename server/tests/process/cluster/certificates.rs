//! What `deploy/cluster-certificates.sh` makes is what nodes and operators need, and all that gets in.

use std::ffi::OsString;
use std::path::Path;

use anyhow::Result;
use millrace_jepsen::live::ports::Ports;
use millrace_jepsen::live::process::Process;
use millrace_testkit::wait::eventually;
use tokio::process::Command;

use crate::support::{Cluster, FOUNDERS, Node, Ran, Scratch, millrace, run};

/// Needs the command `openssl`.
pub async fn make(dir: &Path, names: &[&str]) {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy/cluster-certificates.sh");
    run(Command::new(script).arg(dir).args(names)).await.assert_ok();
}

/// Flags that name a certificate.
pub fn identity(dir: &Path, name: &str) -> Vec<OsString> {
    let files = [
        ("--cluster-tls-ca", "ca.pem".to_owned()),
        ("--cluster-tls-cert", format!("{name}.pem")),
        ("--cluster-tls-key", format!("{name}.key")),
    ];
    let flags = files.map(|(flag, file)| [flag.into(), dir.join(file).into_os_string()]);
    flags.concat()
}

/// Starts the founders with the certificates in `dir`, and waits until an operator finds them healthy.
pub async fn start_with_certificates(cluster: &mut Cluster, dir: &Path) {
    for id in FOUNDERS {
        cluster[id].unset("--cluster-plain");
        cluster[id].args.extend(identity(dir, &format!("node-{id}")));
        cluster.spawn(id);
    }
    cluster.operator = identity(dir, "operator");
    cluster.until(&[2], &["status"], Ran::is_ok).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_with_certificates_of_one_authority_form_a_cluster_and_let_nobody_else_in() {
    let mut cluster = Cluster::on_host("localhost");
    let [own, foreign] = ["own", "foreign"].map(|name| cluster.scratch.path().join(name));
    make(
        &own,
        &[
            "node-1=localhost,127.0.0.1",
            "node-2=localhost",
            "node-3=localhost",
        ],
    )
    .await;
    // Made later, with the authority that is there.
    make(&own, &["operator"]).await;
    make(&foreign, &["operator", "node-1=localhost"]).await;
    start_with_certificates(&mut cluster, &own).await;

    let mut borrowed = identity(&foreign, "operator");
    borrowed[1] = own.join("ca.pem").into();
    for (who, flags) in [
        ("no certificate", vec!["--cluster-plain".into()]),
        ("a foreign certificate", borrowed),
        ("a foreign authority", identity(&foreign, "operator")),
        ("a foreign node's certificate", identity(&foreign, "node-1")),
    ] {
        cluster.operator = flags;
        let seen = cluster.run(&[1], &["status"]).await;
        assert!(!seen.is_ok() && seen.stdout.is_empty(), "{who}: {seen:?}");
    }
}

/// The only voter of a cluster, with the certificate `node` from `dir`.
fn single_voter(dir: &Path, address: &str) -> Node {
    Node::local(dir, "node")
        .with([
            "--node-id=1",
            "--cluster-addr",
            address,
            "--peers",
            &format!("1={address}"),
        ])
        .with(identity(&dir.join("certs"), "node"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_operators_certificate_manages_tokens_from_another_machine_and_is_audited() -> Result<()> {
    let (scratch, ports) = (Scratch::new("certificates")?, Ports::reserve(1)?);
    let (certificates, address) = (scratch.path().join("certs"), format!("127.0.0.1:{}", ports[0]));
    make(&certificates, &["node=127.0.0.1", "operator"]).await;
    let node = single_voter(scratch.path(), &address).with(["--auth=tokens", "--audit=millrace-audit"]);
    let server = node.start().await?;

    let operator = identity(&certificates, "operator");
    let operate = async |args: &[&str]| run(millrace(args).args(["--node", &address]).args(&operator)).await;
    let token = operate(&["token", "issue", "from-afar"]).await.assert_ok().stdout;
    operate(&["token", "list"]).await.assert_prints("from-afar");
    let usage = operate(&["usage", "--json", "--from=2024-01-01", "--to=2024-01-02"]).await;
    usage.assert_prints("account_operations");

    let audit = server.api().in_basin("millrace-audit").with_token(&token);
    let event = audit.audit_event("from-afar").await;
    let mut openssl = Command::new("openssl");
    openssl.args(["x509", "-noout", "-fingerprint", "-sha256", "-in"]);
    let printed = run(openssl.arg(certificates.join("operator.pem"))).await;
    let fingerprint = printed.stdout.trim().rsplit('=').next();
    assert_eq!(event["certificate"].as_str(), fingerprint, "{event}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_and_a_cache_call_each_other_over_tls() -> Result<()> {
    let (scratch, ports) = (Scratch::new("certificates")?, Ports::reserve(2)?);
    let [voter, own] = [0, 1].map(|at| format!("127.0.0.1:{}", ports[at]));
    let certificates = scratch.path().join("certs");
    make(&certificates, &["node=127.0.0.1", "cache=127.0.0.1"]).await;
    let node = single_voter(scratch.path(), &voter).with(["--recent-bytes=0", "--flush-interval=1h"]);
    let server = node.start().await?;
    let mut cache = millrace(&["server", "--role=cache", "--http-addr=127.0.0.1:0"]);
    cache.args([
        "--store",
        &node.store,
        "--cluster-addr",
        &own,
        "--peers",
        &format!("1={voter}"),
    ]);
    cache.args(identity(&certificates, "cache"));
    let _cache = Process::spawn(&mut cache, &scratch.path().join("cache.log"))?;

    let api = server.api();
    let knows = async || api.metric("cache_zone_caches ").await == Some(1.0);
    eventually("the node knows the cache", knows).await;
    eventually("the node reads through the cache", async || {
        api.write("x").await.unwrap();
        api.bodies("s").await.unwrap();
        api.metric("chunk_cache_zone_hits_total ").await > Some(0.0)
    })
    .await;
    Ok(())
}
