//! What every row meters, flushes, reveals and deletes when it has the least permissions that it needs.

use std::cell::Cell;
use std::time::Duration;

use millrace_api::access::{Names, Operation, Scope};
use millrace_testkit::http_client;
use millrace_testkit::wait::eventually;
use reqwest::Method;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::scopes::{Least, PREFIX, least};
use super::table::{Effect, Reach, Row, Setup, rows};
use super::trial::{Trial, check_all, code, counters, expect, pairs};
use super::world::{World, issue};
use crate::http::access_tokens::{ROOT, node};
use crate::http::support::{Reply, TestNode};
use crate::transport::*;

/// The name of a basin, a stream and a token that are in no row's scope.
const HIDDEN: &str = "hidden-name";

#[tokio::test]
async fn every_request_meters_the_bytes_of_its_row_once_and_flushes_only_if_it_says_so() {
    let node = node(|settings| settings.flush_interval = Some(Duration::from_secs(3600)));
    let (root, rows) = (Caller::at(node.addr).with_token(ROOT), rows());
    let trials = Trial::all(&root, pairs(&rows)).await;
    let counted = async || counters(&node, ["appended_bytes", "read_bytes", "flushes"]).await;
    let bytes = |has: fn(&Row) -> bool| 9 * trials.iter().filter(|it| has(it.world.row)).count() as u64;
    let filled = bytes(|row| row.read() > Some(0) || matches!(row.setup, Setup::Queue | Setup::Leased));
    let total = Cell::new([filled, bytes(|row| row.setup == Setup::Leased), 0]);
    check_all(&trials, 1, async |_, trial| {
        let (row, [mut appended, mut read, mut flushes]) = (trial.world.row, total.get());
        if row.setup == Setup::Stream && row.read().is_none() {
            // Something to flush.
            trial.world.root.write(&["x"]).await;
            appended += 9;
        }
        if let Some(code) = trial.send(&trial.api).await {
            assert_eq!(code, "ok");
            appended += row.appended().unwrap_or(0);
            read += row.read().unwrap_or(0);
            flushes += u64::from(row.has(Effect::Flushes));
        }
        let expected = [appended, read, flushes];
        // A request is counted after its answer.
        eventually("the request is counted", async || {
            total.set(counted().await);
            (0..3).all(|at| total.get()[at] >= expected[at])
        })
        .await;
        assert_eq!(total.get(), expected);
    })
    .await;
}

/// A long poll starts over when its page ends within an append, and HTTP/1.0 needs the length first.
#[tokio::test]
#[allow(clippy::disallowed_methods)] // A raw client of a real node.
async fn records_that_the_node_reads_twice_are_metered_once() {
    let node = TestNode::start(|_| {});
    let api = Caller::at(node.addr).new_basin(json!({})).await;
    let path = format!("/b/{}/v1/stream/s", api.basin);
    let put = http_client::new().put(node.url() + &path).body(vec![7; 3 << 20]);
    Reply::of(put).await.expect(201);
    let requests = [
        "?offset=-1&live=long-poll HTTP/1.1",
        " HTTP/1.0",
        "?offset=-1&live=long-poll HTTP/1.0",
    ];
    for (count, request) in (1..).zip(requests) {
        let mut socket = TcpStream::connect(node.addr).await.unwrap();
        let head = format!("GET {path}{request}\r\nhost: localhost\r\nconnection: close\r\n\r\n");
        socket.write_all(head.as_bytes()).await.unwrap();
        assert!(socket.read_to_end(&mut Vec::new()).await.unwrap() > 3 << 20);
        let [appended, read] = counters(&node, ["appended_bytes", "read_bytes"]).await;
        assert_eq!(read, count * appended, "{request}");
    }
}

#[tokio::test]
async fn no_request_names_anything_outside_its_scope_or_deletes_without_the_right() {
    use Operation::{DeleteBasin, DeleteStream, ReconfigureStream, Trim};

    let (node, rows) = (node(|_| {}), rows());
    let root = Caller::at(node.addr).with_token(ROOT);
    // It becomes the issuer of all tokens.
    let root = root.with_token(&issue(&root, HIDDEN, &Scope::all().into()).await);
    root.in_basin(HIDDEN).ok(Call::CreateBasin(json!({}))).await;
    let trials = Trial::all(&root, pairs(&rows)).await;
    check_all(&trials, 32, async |_, Trial { world, api, .. }| {
        let row = world.row;
        if row.setup == Setup::Stream {
            replace_by_fork(&world.root).await;
        }
        let mut grant = least(row, Least::ExactNames, world.names());
        // Lists get something to show.
        let scope = &mut grant.scope;
        let kinds = [
            (&mut scope.basins, &*api.basin),
            (&mut scope.streams, PREFIX),
            (&mut scope.access_tokens, "holder"),
        ];
        for ((names, prefix), reach) in kinds.into_iter().zip(row.reach) {
            if reach == Reach::Any {
                *names = Some(Names::Prefix(prefix.into()));
            }
        }
        let answer = world.send(&world.holder(api, &grant).await).await;
        assert!(
            row.reach == [Reach::All; 3] || !format!("{answer:?}").contains(HIDDEN),
            "{answer:?}"
        );
        // A plain `PUT` conflicts with a fork.
        let conflicts = row.name == "PUT on an existing stream";
        expect(
            code(answer),
            if conflicts { "invalid" } else { "ok" },
            "the least permissions",
        );
        if row.has(Effect::Deletes) {
            let rights = [DeleteBasin, DeleteStream, ReconfigureStream, Trim];
            assert!(
                rights.iter().any(|it| row.operations().contains(it)),
                "it needs no right to delete"
            );
        } else if matches!(row.setup, Setup::Stream | Setup::Writer | Setup::Import) {
            is_kept(world).await;
        }
    })
    .await;
}

/// The fork has one record, and its source is hidden.
async fn replace_by_fork(root: &Caller) {
    root.on(HIDDEN).ok(Call::CreateStream(json!({}))).await;
    root.ok(Call::DeleteStream).await;
    let fork = Durable(
        Method::PUT,
        "",
        &[("stream-forked-from", "/v1/stream/hidden-name")],
        "",
    );
    durable(root, &fork).await.unwrap();
    root.write(&["x"]).await;
}

/// Asserts that the stream and its records exist, and that nothing will delete them.
async fn is_kept(world: &World<'_>) {
    let get = async |path| world.root.ok(Call::Http(Method::GET, path, Value::Null)).await;
    let stream = get("/v1/streams/{stream}/import").await;
    assert_eq!(stream["deleting"], false);
    if world.row.setup != Setup::Import {
        assert_eq!(world.root.bodies("seq_num=0&count=1").await, ["x"]);
    } else if stream["import"]["ended_at"].is_null() {
        return;
    }
    let config = world.root.ok(Call::GetStream).await;
    assert_eq!(config["retention_policy"], json!({"infinite": {}}));
    assert_eq!(config["delete_on_empty"]["min_age_secs"].as_u64().unwrap_or(0), 0);
    assert_eq!(get("/v1/streams/{stream}/export").await["expiry"], Value::Null);
}
