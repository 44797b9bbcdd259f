//! Every row against every limit. A limit that its effects name stops it, and then nothing changes. The others do not.

use std::fmt::Write;

use bytesize::ByteSize;
use millrace_api::access::Scope;
use millrace_testkit::wait::eventually;
use reqwest::Method;
use serde_json::{Value, json};

use super::table::{Effect, FORK, Request, Row, Setup, rows};
use super::trial::{Trial, check_all, counters, expect, is_session, pairs};
use super::world::issue;
use crate::cell::is_forwarded;
use crate::http::access_tokens::{ROOT, node};
use crate::transport::*;

/// `append-batches` is charged together with `append-bytes`, and cannot be used up for longer than a second.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Limit {
    AppendBytes,
    ReadBytes,
    Sessions,
    Basins,
    Tokens,
    Storage,
    Streams,
}
use Limit::*;

impl Limit {
    fn applies(self, row: &Row, transport: Transport) -> bool {
        match self {
            AppendBytes => row.appended().is_some(),
            ReadBytes if row.has(Effect::ListsWatched) => true,
            // A session on an empty stream ends before it would wait.
            ReadBytes => row
                .read()
                .is_some_and(|bytes| bytes > 0 || !is_session(row, transport)),
            Sessions => is_session(row, transport),
            Basins => row.has(Effect::NewBasin),
            Tokens => row.has(Effect::NewToken),
            Storage => row.appended().is_some() && !row.has(Effect::ExceedsStorage),
            Streams => row.has(Effect::NewStream),
        }
    }

    /// Its line in the entry of the token, or in that of the basin.
    fn lines(self) -> (&'static str, &'static str) {
        match self {
            AppendBytes => ("append-bytes = '1B'\n", ""),
            ReadBytes => ("read-bytes = '1B'\n", ""),
            Sessions => ("sessions = 0\n", ""),
            Basins => ("basins = 0\n", ""),
            Tokens => ("tokens = 0\n", ""),
            Storage => ("", "storage = '0B'\n"),
            Streams => ("", "streams = 0\n"),
        }
    }
}

#[tokio::test]
async fn every_request_is_stopped_by_exactly_the_limits_of_its_row() {
    let (file, rows) = (tempfile::NamedTempFile::new().unwrap(), rows());
    let node = node(|settings| settings.limits = Some(file.path().to_owned()));
    let root = Caller::at(node.addr).with_token(ROOT);
    // Each limit that applies has a trial, and all others share one.
    let mut cases = Vec::new();
    for pair @ (row, transport) in pairs(&rows) {
        let all = [AppendBytes, ReadBytes, Sessions, Basins, Tokens, Storage, Streams];
        let (own, others): (Vec<_>, _) = all.into_iter().partition(|it| it.applies(row, transport));
        cases.extend(own.into_iter().map(|limit| (pair, vec![limit])));
        cases.push((pair, others));
    }
    let trials = Trial::all(&root, cases.iter().map(|(pair, _)| *pair)).await;
    let (debt, minute) = (
        root.new_basin(json!({})).await.new_stream(json!({})).await,
        "x".repeat(60),
    );
    debt.write(&[&minute]).await;
    let mut text = format!("[basins.{}]\nsessions = 0\n", debt.basin);
    for (trial, (_, limits)) in trials.iter().zip(&cases) {
        let (of_token, of_basin): (String, String) = limits.iter().map(|it| it.lines()).unzip();
        write!(
            text,
            "[tokens.{}]\n{of_token}[basins.{}]\n{of_basin}",
            trial.token, trial.api.basin
        )
        .unwrap();
    }
    let whole = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&whole, text).unwrap();
    whole.persist(&file).unwrap();
    eventually("the limits apply", async || {
        debt.over(Transport::Sse).follow("").await.is_err()
    })
    .await;

    check_all(&trials, 32, async |index, trial| {
        let ((row, transport), limits) = &cases[index];
        let debtor = trial
            .api
            .over(Transport::Json)
            .in_basin(&debt.basin)
            .on(&debt.stream)
            .with(|it| it.options = Options::default());
        if limits.contains(&AppendBytes) {
            debtor.write(&[&minute]).await;
        }
        if limits.contains(&ReadBytes) {
            debtor.bodies("seq_num=0&count=1").await;
        }
        if limits[0].applies(row, *transport) {
            is_stopped(trial, limits[0]).await;
        } else {
            expect(trial.send(&trial.api).await, "ok", &format!("{limits:?}"));
        }
    })
    .await;
}

async fn is_stopped(trial: &Trial<'_>, limit: Limit) {
    let (api, row, case) = (&trial.api, trial.world.row, &format!("{limit:?}"));
    let (is_session, is_rate) = (
        is_session(row, api.transport),
        matches!(limit, AppendBytes | ReadBytes),
    );
    let before = trial.world.state().await;
    // Decompressing this body would fail.
    let garbled = api.with(|it| it.options.headers = vec![("content-encoding", "gzip".into())]);
    if is_rate && (row.has(Effect::Waits) || (is_session && matches!(row.request, Request::Read))) {
        expect(trial.revoked_during(trial.send(&garbled)).await, "authn", case);
    } else if is_rate || limit == Sessions {
        expect(trial.send(api).await, "rate_limited", case);
        let has_body = !matches!(row.request, Request::Durable(Durable(.., "")));
        // A forwarder reads a gRPC message to find its basin, before the owner's limits apply.
        let is_read_first = is_forwarded() && api.transport.is_grpc();
        if limit == AppendBytes && !is_session && has_body && !is_read_first {
            let mut garbled = garbled;
            if api.transport.is_grpc() {
                garbled.options.headers = vec![("grpc-encoding", "gzip".into())];
                garbled.options.gate = Some(Gate::default());
            }
            expect(trial.send(&garbled).await, "rate_limited", "before decompression");
        }
    } else {
        expect(trial.send(api).await, "quota_exhausted", case);
    }
    // A session creates its stream when it opens, which these two limits allow.
    if !(is_session && row.setup == Setup::AutoCreate && matches!(limit, AppendBytes | Storage)) {
        assert_eq!(trial.world.state().await, before, "{case}");
    }
}

#[tokio::test]
async fn the_headers_of_every_request_count_against_its_share_of_memory() {
    let node =
        node(|settings| (settings.memory, settings.auth_metrics) = (Some(ByteSize::mib(80)), Some(true)));
    let (root, rows) = (Caller::at(node.addr).with_token(ROOT), rows());
    let trials = Trial::all(&root, pairs(&rows)).await;
    let secret = issue(&root, "heavy", &Scope::all().into()).await;
    let heavy = |api: &Caller, len| {
        api.with_token(&secret)
            .with(|it| it.options.headers = vec![("cookie", "c".repeat(len))])
    };
    let (follower, mut open) = (heavy(&trials[0].api.over(Transport::Sse), 60_000), Vec::new());
    while let Ok(session) = follower.follow("").await {
        open.push(session);
        assert!(open.len() < 100, "their headers take more than half of 20 MiB");
    }
    while let Ok(session) = heavy(&follower, 1).follow("").await {
        open.push(session);
    }
    check_all(&trials, 8, async |_, trial| {
        // A forwarder answers these itself, and the owner's share is full first.
        let own = [
            "node metrics",
            "the cell overview",
            "ask whether imports work",
            "the clusters of the account",
        ];
        if crate::cell::is_forwarded() && own.contains(&trial.world.row.name) {
            return;
        }
        expect(
            trial.send(&heavy(&trial.api, 12_000)).await,
            "hot_server",
            "a full share",
        );
    })
    .await;
}

#[tokio::test]
async fn a_fork_must_fit_into_the_remaining_storage() {
    let (node, _file) = crate::http::limits::node("[basins.'*']\nstorage = '50kB'");
    let api = Caller::at(node.addr)
        .new_basin(json!({"create_stream_on_append": true}))
        .await;
    api.on("s-source").write(&[&"x".repeat(20_000)]).await;
    // This flushes the source, so that it counts.
    let export = Call::Http(
        Method::GET,
        "/v1/streams/{stream}/export?stream_seq=true",
        Value::Null,
    );
    api.on("s-source").call(export).await.unwrap();
    let fork = Durable(
        Method::PUT,
        "",
        &[("stream-forked-from", "/v1/stream/s-source")],
        "",
    );
    durable(&api.on("first"), &fork).await.unwrap();
    durable(&api, &fork).await.refused("quota_exhausted");
    api.refuses(Call::GetStream, "stream_not_found").await;
}

#[tokio::test]
async fn exports_cause_a_burst_of_flushes_and_then_one_per_second_and_forks_cause_none() {
    for forks in [false, true] {
        let (node, _file) = crate::http::limits::node("[basins.'*']\nappend-bytes = '1MiB'");
        let api = Caller::at(node.addr)
            .new_basin(json!({"create_stream_on_append": true}))
            .await;
        let began = tokio::time::Instant::now();
        for name in 0..if forks { 12 } else { 30 } {
            let source = api.on(&format!("{name}-source"));
            source.write(&["x"]).await;
            let export = Call::Http(
                Method::GET,
                "/v1/streams/{stream}/export?stream_seq=true",
                Value::Null,
            );
            if forks {
                durable(&api.on(&name.to_string()), &Durable(Method::PUT, "", FORK, ""))
                    .await
                    .unwrap();
            } else if let Err(refusal) = source.call(export).await {
                refusal.refused("rate_limited");
            }
        }
        let [all, own] = counters(&node, ["flushes", "own_flushes"]).await;
        let secs = began.elapsed().as_secs();
        // Beside those of `flush-interval`.
        let expected = if forks { 0..=secs / 20 } else { 9..=10 + secs };
        assert!(expected.contains(&(all - own)), "{all} {own}");
    }
}
