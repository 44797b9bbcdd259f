//! Revocation ends every row wherever it waits. The waits for a rate are in `limits`.

use std::cell::RefCell;
use std::sync::Arc;

use millrace_wal::MemoryStore;
use millrace_wal::fault::{FaultStore, Faults, Op, Rule};
use reqwest::Method;

use super::table::{Request, Setup, rows};
use super::trial::{Trial, check_all, code, expect, pairs};
use crate::http::access_tokens::{ROOT, node, require_tokens};
use crate::http::support::TestNode;
use crate::transport::*;

#[tokio::test]
async fn a_request_that_waits_for_its_body_is_refused() {
    let (node, rows) = (node(|_| {}), rows());
    let trials = Trial::all(&Caller::at(node.addr).with_token(ROOT), pairs(&rows)).await;
    check_all(&trials, 100, async |_, trial| {
        let api = trial.api.with(|it| it.options.gate = Some(Gate::default()));
        expect(
            trial.revoked_during(trial.send(&api)).await,
            "authn",
            "without a body",
        );
    })
    .await;
}

#[tokio::test]
async fn a_request_that_waits_for_the_tail_for_work_or_for_a_producers_turn_ends() {
    const EARLY: &[(&str, &str)] = &[
        ("producer-id", "p"),
        ("producer-epoch", "0"),
        ("producer-seq", "5"),
    ];
    let (node, mut rows) = (node(|_| {}), rows());
    rows.retain(|row| {
        [
            "read",
            "read and create",
            "long poll",
            "POST as a producer",
            "claim",
        ]
        .contains(&row.name)
    });
    let trials = Trial::all(&Caller::at(node.addr).with_token(ROOT), pairs(&rows)).await;
    check_all(&trials, 100, async |_, trial| {
        let (api, row) = (&trial.api, trial.world.row);
        let request = async {
            match row.request {
                Request::Read => code(api.read("tail_offset=0&wait=60").await),
                // The first claim takes all the work.
                Request::Call(_) => code(api.call(Call::Claim).await.and(api.call(Call::Claim).await)),
                _ if row.changes => code(durable(api, &Durable(Method::POST, "", EARLY, "x")).await),
                _ => code(durable(api, &Durable(Method::GET, "offset=now&live=long-poll", &[], "")).await),
            }
        };
        let actual = trial.revoked_during(request).await.unwrap();
        // An attempt of the producer's request may be at the channel.
        assert!(
            actual == "authn" || (actual == "other" && row.appended().is_some()),
            "{actual}"
        );
    })
    .await;
}

#[tokio::test]
async fn an_append_that_waits_for_the_store_ends_and_is_refused_only_if_it_is_never_applied() {
    let (faults, mut rows) = (Faults::new(1), rows());
    let store = FaultStore::new(Arc::new(MemoryStore::new()), faults.clone());
    let node = TestNode::start_on(Arc::new(store), require_tokens);
    rows.retain(|row| row.appended().is_some());
    let trials = Trial::all(&Caller::at(node.addr).with_token(ROOT), pairs(&rows)).await;
    let tail = async |trial: &Trial<'_>| {
        let found = trial.world.root.call(Call::CheckTail).await;
        found.map_or(0, |it| it["tail"]["seq_num"].as_u64().unwrap())
    };

    let gate = faults.stall(Rule::default().op(Op::Create), false);
    let refused = RefCell::new(Vec::new());
    check_all(&trials, 100, async |index, trial| {
        let before = if trial.world.row.setup == Setup::Import {
            tail(trial).await
        } else {
            0
        };
        match trial.revoked_during(trial.send(&trial.api)).await {
            Some(code) if code == "authn" => refused.borrow_mut().push((index, before)),
            actual => expect(actual, "other", "in doubt"),
        }
    })
    .await;
    gate.open();
    // Appends are acknowledged in order, so all earlier ones are durable after this.
    trials[0]
        .world
        .root
        .new_stream(serde_json::json!({}))
        .await
        .write(&["x"])
        .await;
    for (index, before) in refused.take() {
        assert_eq!(
            tail(&trials[index]).await,
            before,
            "{}",
            trials[index].world.row.name
        );
    }
}
