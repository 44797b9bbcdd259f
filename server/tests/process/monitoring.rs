//! The metrics of the process, and the files for Prometheus and Grafana. `make monitoring` runs these files.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::Result;
use millrace_server_base::lifecycle::condition::RULES;
use millrace_testkit::http_client;
use millrace_testkit::wait::eventually;
use reqwest::header::{ACCEPT, CONTENT_TYPE};

use crate::support::{Node, Scratch, Server};

const ALERTS: &str = "deploy/prometheus/millrace.rules.yaml";
const DASHBOARD: &str = "deploy/grafana/millrace.json";

fn read(file: &str) -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(file);
    std::fs::read_to_string(path).unwrap_or_else(|error| panic!("{file}: {error}"))
}

/// The reference page is generated from the program, and another test keeps it current.
#[test]
fn alerts_and_dashboard_name_only_metrics_that_exist() {
    let mut exported = BTreeSet::new();
    for row in read("docs/reference/metrics.md").lines() {
        let Some((name, rest)) = row.strip_prefix("| `").and_then(|row| row.split_once("` | ")) else {
            continue;
        };
        if rest.starts_with("histogram") {
            exported.extend(["bucket", "sum", "count"].map(|suffix| format!("{name}_{suffix}")));
        } else {
            exported.insert(name.to_owned());
        }
    }
    for file in [ALERTS, DASHBOARD] {
        let text = read(file);
        let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
        let named: BTreeSet<_> = words.filter(|word| word.starts_with("millrace_")).collect();
        assert!(!named.is_empty(), "{file}");
        let unknown: Vec<_> = named.iter().filter(|name| !exported.contains(**name)).collect();
        assert!(unknown.is_empty(), "{file} names {unknown:?}");
    }
}

#[test]
fn every_lasting_condition_has_an_alert() {
    let alerts = read(ALERTS);
    let named = alerts.split("name=\"").skip(1);
    let named: BTreeSet<_> = named.filter_map(|rest| rest.split('"').next()).collect();
    let mut conditions: BTreeSet<_> = RULES.iter().map(|rule| rule.name).collect();
    conditions.retain(|name| !["starting", "stopping"].contains(name));
    assert_eq!(named, conditions);
}

#[test]
fn every_alert_points_to_a_section_of_the_manual() {
    let alerts = read(ALERTS);
    for alert in alerts.split("- alert: ").skip(1) {
        let runbook = alert
            .lines()
            .find_map(|line| line.trim().strip_prefix("runbook: "));
        let (page, anchor) = runbook.and_then(|link| link.split_once('#')).expect(alert);
        let text = read(page);
        let mut headings = text.lines().filter(|line| line.starts_with('#'));
        let is_meant = |line: &str| {
            line.trim_start_matches(['#', ' '])
                .to_lowercase()
                .replace(' ', "-")
                == anchor
        };
        assert!(headings.any(is_meant), "{page} has no section {anchor}");
    }
}

#[test]
fn the_chart_has_the_same_alerts_and_dashboard() {
    for file in [ALERTS, DASHBOARD] {
        let copy = format!("deploy/helm/millrace/files/{}", file.rsplit('/').next().unwrap());
        assert!(read(file) == read(&copy), "run: cp {file} {copy}");
    }
}

async fn until(server: &Server, name: &str, holds: impl Fn(f64) -> bool) {
    let api = server.api();
    eventually(name, async || match api.metric(name).await {
        Some(value) if holds(value) => Ok(()),
        other => Err(other),
    })
    .await;
}

#[tokio::test]
async fn bytes_count_as_unflushed_and_then_as_stored() -> Result<()> {
    let scratch = Scratch::new("metrics")?;
    let start = async |flush_interval: &str| {
        let args = [
            "--housekeeping-interval=100ms",
            "--flush-interval",
            flush_interval,
        ];
        Node::local(scratch.path(), "node").with(args).start().await
    };
    let server = start("1h").await?;
    server.api().write(&"x".repeat(1000)).await?;
    until(&server, "unflushed_bytes", |bytes| {
        (1000.0..2000.0).contains(&bytes)
    })
    .await;
    until(&server, "stored_bytes", |bytes| bytes == 0.0).await;
    server.kill().await?;

    let server = start("20ms").await?;
    until(&server, "stored_bytes", |bytes| bytes == 1008.0).await;
    until(&server, "unflushed_bytes", |bytes| bytes == 0.0).await;
    server.kill().await
}

#[tokio::test]
async fn the_process_reports_what_it_uses() -> Result<()> {
    let scratch = Scratch::new("metrics")?;
    let server = Node::local(scratch.path(), "node").start().await?;
    let value = async |name: &str| server.api().metric(name).await.expect(name);
    assert!((1e6..1e10).contains(&value("process_resident_memory_bytes").await));
    assert!(value("process_cpu_seconds_total").await > 0.0);
    assert!(value("disk_size_bytes").await >= value("disk_free_bytes").await);
    assert_eq!(
        value("cluster_version ").await,
        value("cluster_version_supported").await
    );
    let build = format!("build_info{{version=\"{}\"", env!("CARGO_PKG_VERSION"));
    assert_eq!(value(&build).await, 1.0);

    let before = value("process_open_fds").await;
    assert!(before < value("process_max_fds").await);
    let mut clients = Vec::new();
    for _ in 0..40 {
        // Each keeps its connection.
        let client = http_client::new();
        client
            .get(format!("{}/health", server.url()))
            .send()
            .await?
            .bytes()
            .await?;
        clients.push(client);
    }
    until(&server, "process_open_fds", |open| open >= before + 30.0).await;
    Ok(())
}

#[tokio::test]
async fn metrics_come_in_the_format_that_their_type_names() {
    let scratch = Scratch::new("metrics").unwrap();
    let server = Node::local(scratch.path(), "node").start().await.unwrap();
    let url = format!("{}/metrics", server.url());
    for (accept, content_type, counter, last) in [
        (
            "application/openmetrics-text;version=1.0.0,text/plain;q=0.5",
            "application/openmetrics-text; version=1.0.0; charset=utf-8",
            "# TYPE millrace_flushes counter",
            Some("# EOF"),
        ),
        (
            "*/*",
            "text/plain; version=0.0.4; charset=utf-8",
            "# TYPE millrace_flushes_total counter",
            None,
        ),
    ] {
        let answer = http_client::new()
            .get(&url)
            .header(ACCEPT, accept)
            .send()
            .await
            .unwrap();
        assert_eq!(answer.headers()[CONTENT_TYPE], content_type);
        let text = answer.text().await.unwrap();
        assert!(text.lines().any(|line| line == counter), "{text}");
        assert_eq!(text.lines().last().filter(|line| *line == "# EOF"), last);
    }
}
