//! Operator commands against a running standalone node.

use std::path::Path;

use anyhow::Result;

use crate::support::{Node, Ran, Scratch, millrace, run};

/// Runs a command with one more option, in an empty environment.
async fn operate(command: &str, option: &str, path: &Path) -> Ran {
    run(millrace(&[])
        .env_clear()
        .args(command.split(' '))
        .arg(option)
        .arg(path))
    .await
}

#[tokio::test]
async fn every_command_finds_a_standalone_node_by_its_directory_or_config() -> Result<()> {
    let scratch = Scratch::new("operate")?;
    for metadata in ["disk", "store"] {
        let mut node = Node::local(scratch.path(), metadata);
        node.args.push(format!("--metadata={metadata}").into());
        let server = node.start().await?;
        server.api().write("x").await?;
        let config = scratch.path().join("millrace.toml");
        std::fs::write(&config, format!("data-dir = '{}'", node.data_dir.display()))?;
        for (option, path) in [("--data-dir", &node.data_dir), ("--config", &config)] {
            for (command, expected) in [
                ("cluster status", "standalone node"),
                ("cluster nodes", "alive"),
                ("cluster streams test-basin", "active"),
                ("cluster check", "1 of 1 replicas agree"),
                ("storage verify --json", "\"promises_broken\":0"),
                ("token list --json", "access_tokens"),
                (
                    "usage --json --from 2024-01-01 --to 2024-01-02",
                    "account_operations",
                ),
            ] {
                operate(command, option, path).await.assert_prints(expected);
            }
        }
        let refused = operate("cluster add 2 127.0.0.1:1", "--config", &config).await;
        refused.assert_fails("the node is standalone");

        server.stop().await?;
        let stopped = operate("cluster status", "--config", &config).await;
        stopped.assert_fails("must be running");
    }
    Ok(())
}

#[tokio::test]
async fn admin_calls_are_audited_at_the_socket_and_unknown_at_the_http_port() -> Result<()> {
    let scratch = Scratch::new("operate-audit")?;
    let mut node = Node::local(scratch.path(), "node");
    node.args
        .extend(["--auth=tokens".into(), "--audit=millrace-audit".into()]);
    let server = node.start().await?;
    let root = std::fs::read_to_string(node.data_dir.join("root-token"))?;

    let http = server.url().trim_start_matches("http://");
    let at_port = operate("cluster status --cluster-plain", "--node", Path::new(http)).await;
    at_port.assert_fails("not its HTTP API address");

    let repaired = operate("storage verify --repair", "--data-dir", &node.data_dir).await;
    repaired.assert_ok();
    let audit = server.api().in_basin("millrace-audit").with_token(&root);
    let event = audit.audit_event("storage-verify").await;
    assert_eq!(event["address"], "local", "{event}");
    Ok(())
}

#[tokio::test]
async fn a_url_is_verified_with_the_given_ca() -> Result<()> {
    let scratch = Scratch::new("operate-ca")?;
    let file = |name: &str| scratch.path().join(name);
    for name in ["own", "other"] {
        let key = rcgen::KeyPair::generate()?;
        let made = rcgen::CertificateParams::new(vec!["127.0.0.1".to_owned()])?.self_signed(&key)?;
        std::fs::write(file(name), made.pem())?;
        std::fs::write(file(name).with_extension("key"), key.serialize_pem())?;
    }
    let mut node = Node::local(scratch.path(), "node");
    node.args.extend(["--tls-cert".into(), file("own").into()]);
    node.args.extend(["--tls-key".into(), file("own.key").into()]);
    let server = node.start().await?;
    for command in ["token list", "usage --from 2024-01-01 --to 2024-01-02"] {
        let command = format!("{command} --url {}", server.url());
        let trusted = operate(&command, "--tls-ca", &file("own")).await;
        trusted.assert_ok();
        let untrusted = operate(&command, "--tls-ca", &file("other")).await;
        untrusted.assert_fails("certificate");
        let missing = operate(&command, "--tls-ca", &file("missing")).await;
        missing.assert_fails("--tls-ca");
    }
    Ok(())
}

#[tokio::test]
async fn a_standalone_node_moves_a_zone_while_it_runs_and_keeps_its_settings() -> Result<()> {
    let scratch = Scratch::new("operate-zones")?;
    let url = |name: &str| format!("file://{}", scratch.path().join(name).display());
    let express = ["a", "b", "c"].map(url).join(",");
    let mut node = Node::on_store(scratch.path(), "node", "none".into());
    node.args.push(format!("--express={express}").into());
    let server = node.start().await?;
    server.api().write("x").await?;
    let replace = |url: &str| format!("cluster zones replace 2 {url} --timeout 90s");
    let with_key = replace("s3://b?endpoint=http://127.0.0.1:9&access_key_id=a&secret_access_key=HIDDEN");
    let refused = operate(&with_key, "--data-dir", &node.data_dir).await;
    assert!(!refused.assert_fails("credentials").says("HIDDEN"));
    let replaced = operate(&replace(&url("new")), "--data-dir", &node.data_dir).await;
    replaced.assert_prints("safe");
    let backup = format!("backup create --to {}", url("new/backups"));
    let inside = operate(&backup, "--data-dir", &node.data_dir).await;
    assert!(!inside.is_ok(), "a backup inside a zone: {inside:?}");
    server.stop().await?;

    std::fs::remove_dir_all(scratch.path().join("b"))?;
    node.storage(&["verify", "--repair", "--express", &express])
        .await
        .assert_ok();

    // A quorum now needs the new store.
    std::fs::remove_dir_all(scratch.path().join("a"))?;
    let server = node.start().await?;
    server.api().write("x").await?;
    assert_eq!(server.api().bodies("s").await?.len(), 2);
    Ok(())
}
