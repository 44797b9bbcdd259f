//! Operator commands against a running standalone node.

use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};
use millrace_testkit::http_client;
use serde_json::{Value, json};
use tokio::process::Command;
use tokio::time::{Instant, sleep};

use crate::support::{Node, READY_WITHIN, Scratch, program};

const BASIN: &str = "looked-after";

/// The standard output of a command that succeeds, or else its standard error.
async fn millrace(command: &str, option: &str, path: &Path) -> Result<String, String> {
    let mut run = Command::new(program());
    run.env_clear().args(command.split(' ')).arg(option).arg(path);
    let output = run.output().await.expect("the command runs");
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    if output.status.success() {
        Ok(text(&output.stdout))
    } else {
        Err(text(&output.stdout) + &text(&output.stderr))
    }
}

async fn append(url: &str) -> Result<()> {
    let client = http_client::new();
    let config = json!({"config": {"create_stream_on_append": true}});
    let basin = client.put(format!("{url}/v1/basins/{BASIN}")).json(&config);
    basin.send().await?.error_for_status()?;
    let append = client.post(format!("{url}/v1/streams/s/records"));
    let append = append
        .header("s2-basin", BASIN)
        .json(&json!({"records": [{"body": "x"}]}));
    append.send().await?.error_for_status()?;
    Ok(())
}

#[tokio::test]
async fn every_command_finds_a_standalone_node_by_its_directory_or_config() -> Result<()> {
    let scratch = Scratch::new("operate")?;
    for metadata in ["disk", "store"] {
        let mut node = Node::local(scratch.path(), metadata);
        node.args.push(format!("--metadata={metadata}").into());
        let server = node.start().await?;
        append(server.url()).await?;
        let config = scratch.path().join("millrace.toml");
        std::fs::write(&config, format!("data-dir = '{}'", node.data_dir.display()))?;
        for (option, path) in [("--data-dir", &node.data_dir), ("--config", &config)] {
            for (command, expected) in [
                ("cluster status", "standalone node"),
                ("cluster nodes", "alive"),
                ("cluster streams looked-after", "active"),
                ("cluster check", "1 of 1 replicas agree"),
                ("storage verify --json", "\"promises_broken\":0"),
                ("token list --json", "access_tokens"),
                (
                    "usage --json --from 2024-01-01 --to 2024-01-02",
                    "account_operations",
                ),
            ] {
                let said = millrace(command, option, path).await;
                assert!(
                    said.as_ref().is_ok_and(|said| said.contains(expected)),
                    "{metadata}: {command} {option}: {said:?}"
                );
            }
        }
        let refused = millrace("cluster add 2 127.0.0.1:1", "--config", &config).await;
        assert!(refused.unwrap_err().contains("the node is standalone"));

        assert!(server.terminate().await?.success());
        let stopped = millrace("cluster status", "--config", &config).await;
        assert!(stopped.unwrap_err().contains("must be running"));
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
    let at_port = millrace("cluster status --cluster-plain", "--node", Path::new(http)).await;
    assert!(at_port.unwrap_err().contains("not its HTTP API address"));

    let repaired = millrace("storage verify --repair", "--data-dir", &node.data_dir).await;
    assert!(repaired.is_ok(), "{repaired:?}");
    let deadline = Instant::now() + READY_WITHIN;
    let event = loop {
        let read = http_client::new().get(format!("{}/v1/streams/events/records?seq_num=0", server.url()));
        let read = read.header("s2-basin", "millrace-audit").bearer_auth(root.trim());
        let read: Value = read.send().await?.json().await?;
        let bodies = read["records"].as_array().into_iter().flatten();
        let mut bodies = bodies.filter_map(|record| record["body"].as_str());
        if let Some(body) = bodies.find(|body| body.contains("storage-verify")) {
            break serde_json::from_str::<Value>(body)?;
        }
        ensure!(Instant::now() < deadline, "not audited: {read}");
        sleep(Duration::from_millis(50)).await;
    };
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
        let trusted = millrace(&command, "--tls-ca", &file("own")).await;
        assert!(trusted.is_ok(), "{trusted:?}");
        let untrusted = millrace(&command, "--tls-ca", &file("other")).await;
        assert!(untrusted.unwrap_err().contains("certificate"));
        let missing = millrace(&command, "--tls-ca", &file("missing")).await;
        assert!(missing.unwrap_err().contains("--tls-ca"));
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
    append(server.url()).await?;
    let replace = |url: &str| format!("cluster zones replace 2 {url} --timeout 90s");
    let with_key = replace("s3://b?endpoint=http://127.0.0.1:9&access_key_id=a&secret_access_key=HIDDEN");
    let refused = millrace(&with_key, "--data-dir", &node.data_dir)
        .await
        .unwrap_err();
    assert!(
        refused.contains("credentials") && !refused.contains("HIDDEN"),
        "{refused}"
    );
    let replaced = millrace(&replace(&url("new")), "--data-dir", &node.data_dir).await;
    assert!(
        replaced.as_ref().is_ok_and(|said| said.contains("safe")),
        "{replaced:?}"
    );
    let backup = format!("backup create --to {}", url("new/backups"));
    let inside = millrace(&backup, "--data-dir", &node.data_dir).await;
    assert!(inside.is_err(), "a backup inside a zone: {inside:?}");
    assert!(server.terminate().await?.success());

    std::fs::remove_dir_all(scratch.path().join("b"))?;
    let verified = node
        .storage(&["verify", "--repair", "--express", &express])
        .await?;
    assert!(verified.status.success(), "{verified:?}");

    // A quorum now needs the new store.
    std::fs::remove_dir_all(scratch.path().join("a"))?;
    let server = node.start().await?;
    append(server.url()).await?;
    let read = http_client::new().get(format!("{}/v1/streams/s/records?seq_num=0", server.url()));
    let read: Value = read.header("s2-basin", BASIN).send().await?.json().await?;
    assert_eq!(read["records"].as_array().map(Vec::len), Some(2), "{read}");
    Ok(())
}
