use std::time::Duration;

use millrace_api::error::ErrorCode;
use millrace_api::id::Incarnation;
use millrace_api::proto::AppendInput;
use millrace_metadata::command::{InitCell, SetAuditRun, SetVersion};
use millrace_metadata::version::VERSION_MAX;
use millrace_raft::group::MetaOptions;
use millrace_server_base::clock::CellClock;
use millrace_server_channel::message::Refusal;
use serde_json::{Value, json};
use tokio::sync::oneshot;
use tokio::time::{advance, sleep};

use super::*;
use crate::auth::{Auth, Tokens};

fn basin() -> BasinName {
    BasinName::new("the-audit").unwrap()
}

fn audit() -> (Audit, Queue) {
    Audit::new(basin(), NodeId(7), Env::system())
}

/// Takes the waiting events, without their times.
fn written(queue: &mut Queue) -> Vec<Value> {
    let text = |event: Event| {
        let mut text = serde_json::to_value(event).unwrap();
        text.as_object_mut().unwrap().remove("at");
        text
    };
    let mut events = Vec::new();
    while let Ok(queued) = queue.try_recv() {
        events.extend(queued.event.map(text));
        if let Some(written) = queued.written {
            let _ = written.send(());
        }
    }
    events
}

async fn change(audit: &Audit) {
    let entry = audit.begin(Actor::default(), "change", Subject::default()).await;
    entry.around(async { Ok::<(), ()>(()) }, |_| false).await.unwrap();
}

fn refuse(audit: &Audit, address: &str) {
    let by = Actor {
        address: Some(address.parse().unwrap()),
        ..Actor::default()
    };
    let error = ServiceError::new(ErrorCode::Authn, "who are you?");
    audit.refused(&by, Some(Operation::Read), Subject::default, &error);
}

#[tokio::test(start_paused = true)]
async fn refusals_are_samples_and_what_is_left_out_is_told() {
    let (audit, mut writer) = audit();
    (0..1000).for_each(|_| refuse(&audit, "192.0.2.1:5"));
    advance(sampling::MINUTE).await;
    refuse(&audit, "0.0.0.0:0");
    let events = written(&mut writer);
    assert_eq!(events.len(), 11);
    assert_eq!(
        events[0],
        json!({"node": 7, "address": "192.0.2.1:5", "operation": "read", "outcome": "authn"})
    );
    assert_eq!(events[10]["left_out"], 990);
    assert_eq!(events[10]["address"], "local");
}

#[tokio::test(start_paused = true)]
async fn a_flood_of_changes_waits_for_a_slow_writer_and_hides_nothing() {
    const CHANGES: usize = 5 * CHANGES_MAX;
    let (audit, mut writer) = audit();
    for _ in 0..CHANGES {
        let audit = audit.clone();
        tokio::spawn(async move { change(&audit).await });
    }
    let mut events = Vec::new();
    for _ in 0..5 {
        sleep(room::PATIENCE - Duration::from_secs(1)).await;
        refuse(&audit, "192.0.2.1:5");
        let step = written(&mut writer);
        assert_eq!(step.len(), CHANGES_MAX + 1);
        events.extend(step);
    }
    assert!(events.iter().all(|event| event.get("left_out").is_none()));
}

#[tokio::test(start_paused = true)]
async fn changes_go_on_while_the_audit_cannot_be_written() {
    let (audit, mut writer) = audit();
    let began = Instant::now();
    for _ in 0..CHANGES_MAX + 100 {
        change(&audit).await;
    }
    assert!(began.elapsed() < 2 * room::PATIENCE, "only the first one waits");
    assert_eq!(written(&mut writer).len(), CHANGES_MAX);
    change(&audit).await;
    assert_eq!(written(&mut writer)[0]["left_out"], 100);
}

#[tokio::test(start_paused = true)]
async fn a_trim_that_may_have_happened_is_noted_although_its_client_is_gone() {
    let (audit, mut writer) = audit();
    let input = AppendInput {
        records: vec![Command::Trim(9).to_record(), Command::Trim(3).to_record()],
        ..AppendInput::default()
    };
    let batch = AppendBatch::from_proto(input).unwrap();
    let (basin, stream) = (basin(), StreamName::new("s").unwrap());
    for refusal in [Refusal::Deleting, Refusal::Unknown] {
        let entry = audit
            .begin_append(RequestContext::internal(), &batch, (&basin, &stream))
            .await;
        let (answer, reply) = oneshot::channel();
        drop(entry.watch(reply));
        answer.send(Err(refusal)).unwrap();
    }
    sleep(Duration::from_secs(1)).await;
    let trim = json!({
        "node": 7, "operation": "trim", "basin": "the-audit", "stream": "s", "trim_point": 9, "outcome": "other"
    });
    assert_eq!(written(&mut writer), [trim]);
}

#[tokio::test(start_paused = true)]
async fn trims_that_wait_for_their_channel_take_no_place_and_are_all_noted_later() {
    const TRIMS: usize = CHANGES_MAX + 100;
    let (audit, mut writer) = audit();
    let input = AppendInput {
        records: vec![Command::Trim(1).to_record()],
        ..AppendInput::default()
    };
    let batch = AppendBatch::from_proto(input).unwrap();
    let (basin, stream) = (basin(), StreamName::new("s").unwrap());
    let mut stalled = Vec::new();
    for _ in 0..TRIMS {
        let entry = audit
            .begin_append(RequestContext::internal(), &batch, (&basin, &stream))
            .await;
        let (answer, reply) = oneshot::channel();
        drop(entry.watch(reply));
        stalled.push(answer);
    }
    change(&audit).await;
    assert_eq!(
        written(&mut writer),
        [json!({"node": 7, "operation": "change", "outcome": "done"})]
    );
    drop(stalled);
    for count in [CHANGES_MAX, TRIMS - CHANGES_MAX] {
        sleep(Duration::from_secs(1)).await;
        assert_eq!(written(&mut writer).len(), count);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_that_waited_for_the_audit_is_not_made_if_its_caller_lost_access_meanwhile() {
    let dir = tempfile::tempdir().unwrap();
    let meta = Meta::open(MetaOptions::new(dir.path().join("meta"), NodeId::ALONE))
        .await
        .unwrap();
    let env = Env::system();
    let clock = CellClock::alone(env.ambient.clone());
    let clusters = crate::clusters::Clusters::new(
        meta.clone(),
        env.clone(),
        clock.clone(),
        Default::default(),
        Default::default(),
    );
    let tokens = Arc::new(Tokens::new(
        meta.clone(),
        env,
        clock,
        Duration::from_secs(60),
        Arc::new(clusters),
    ));
    tokens.require(false, false);
    let guest = Auth::Tokens(tokens.clone());
    let guest = guest.caller(&http::HeaderMap::new()).await.unwrap();
    let mut session_end = guest.ending();

    let (audit, mut writer) = audit();
    for _ in 0..CHANGES_MAX {
        change(&audit).await;
    }
    let version = meta.version().unwrap();
    assert_ne!(version, VERSION_MAX);
    let mut ctx = RequestContext::internal().clone();
    ctx.caller = guest;
    let proposed = audit.propose(&ctx, &meta, SetVersion { version: VERSION_MAX }, |()| None);
    let mut proposed = std::pin::pin!(proposed);
    assert!(futures::poll!(&mut proposed).is_pending());
    assert!(futures::poll!(&mut session_end).is_pending());

    tokens.require(true, false);
    written(&mut writer);
    assert!(matches!(proposed.await, Err(MetaError::Retry(_))));
    assert_eq!(meta.version().unwrap(), version);
    assert!(futures::poll!(session_end).is_ready());
    meta.shutdown().await;
}

async fn finalized_meta(dir: &tempfile::TempDir) -> Meta {
    let meta = Meta::open(MetaOptions::new(dir.path().join("meta"), NodeId::ALONE));
    let meta = meta.await.unwrap();
    meta.propose(SetVersion { version: VERSION_MAX }).await.unwrap();
    meta
}

/// The nodes whose runs one round reports, while the events are written.
async fn reported(run: &Run) -> Vec<u64> {
    let (audit, mut writer) = audit();
    let mut round = std::pin::pin!(run.report_ended(&audit));
    let mut nodes = Vec::new();
    while futures::poll!(&mut round).map(Result::unwrap).is_pending() {
        for event in written(&mut writer) {
            assert_eq!(
                (&event["operation"], &event["left_out"]),
                (&json!(GAP), &json!(1))
            );
            nodes.push(event["of_node"].as_u64().unwrap());
        }
        sleep(Duration::from_millis(1)).await;
    }
    nodes
}

#[tokio::test]
async fn a_run_that_was_not_closed_is_reported_until_the_report_is_written() {
    let dir = tempfile::tempdir().unwrap();
    let meta = finalized_meta(&dir).await;
    let start = async || {
        let run = Run::new(meta.clone(), &Env::system());
        run.open().await.unwrap();
        run
    };
    start().await.close().await.unwrap();
    assert!(reported(&start().await).await.is_empty(), "a clean stop");

    // That one has crashed. The next cannot write, and stops cleanly.
    let unwritten = start().await;
    let (stalled, _writer) = audit();
    assert!(futures::FutureExt::now_or_never(unwritten.report_ended(&stalled)).is_none());
    unwritten.close().await.unwrap();

    let departed = SetAuditRun {
        node: NodeId(9),
        run: Incarnation(1),
        since_ms: 1,
        is_open: true,
    };
    meta.propose(departed).await.unwrap();
    let run = start().await;
    assert_eq!(reported(&run).await, [NodeId::ALONE.0, 9]);
    assert!(reported(&run).await.is_empty());
    assert_eq!(
        reported(&start().await).await,
        [NodeId::ALONE.0],
        "it crashed too"
    );
    meta.shutdown().await;
}

#[tokio::test]
async fn a_change_with_an_unknown_outcome_leaves_a_gap_and_a_refused_one_does_not() {
    let dir = tempfile::tempdir().unwrap();
    let meta = finalized_meta(&dir).await;
    let (audit, mut writer) = audit();
    let propose = async |cell_id| {
        let ctx = RequestContext::internal();
        audit.propose(ctx, &meta, InitCell { cell_id }, |()| None).await
    };
    propose(1).await.unwrap();
    assert!(!propose(2).await.unwrap_err().may_have_happened());
    meta.shutdown().await;
    assert!(propose(1).await.unwrap_err().may_have_happened());
    let gap = json!({"node": 7, "operation": GAP, "command": "InitCell", "outcome": "other", "left_out": 1});
    assert_eq!(written(&mut writer), [gap]);
}

#[tokio::test]
async fn a_flush_ignores_later_changes_and_the_finish_waits_for_all() {
    let (audit, mut writer) = audit();
    let under_way = audit.begin(Actor::default(), "change", Subject::default()).await;
    let under_way = under_way.without_place();
    let mut flush = std::pin::pin!(audit.flush());
    assert!(futures::poll!(&mut flush).is_pending());
    written(&mut writer);
    change(&audit).await;
    assert!(futures::poll!(flush).is_ready());

    (0..11).for_each(|_| refuse(&audit, "192.0.2.1:5"));
    let mut finish = std::pin::pin!(audit.finish());
    for count in [11, 0] {
        assert!(futures::poll!(&mut finish).is_pending());
        assert_eq!(written(&mut writer).len(), count);
    }
    drop(under_way);
    assert!(futures::poll!(&mut finish).is_pending());
    let last = json!({"node": 7, "operation": GAP, "outcome": "other", "left_out": 1});
    assert_eq!(written(&mut writer), [last]);
    assert!(finish.await);
    drop(writer);
    assert!(!audit.finish().await);
}
