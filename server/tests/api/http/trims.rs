//! Who still gets records that are trimmed.

use millrace_testkit::wait::eventually;
use std::time::Duration;

use bytesize::ByteSize;
use millrace_api::proto::AppendInput;
use millrace_server_node::config::Settings;

use crate::http::support::{Api, Session, input, open, texts};
use crate::node::TestNode;
use crate::rules::trim;

/// What is durable is in segments, and what is trimmed of these has gone from them, within moments.
fn hurried(settings: &mut Settings) {
    settings.flush_interval = Some(Duration::from_millis(50));
    settings.housekeeping_interval = Some(Duration::from_millis(100));
    settings.recent_bytes = Some(ByteSize(0));
    settings.idle_timeout = Some(Duration::from_millis(100));
}

/// Ends as answers of agents do: the last records, and a trim of all there is.
fn last_words(bodies: &[&str]) -> AppendInput {
    let mut input = input(bodies);
    input.records.push(trim(u64::MAX));
    input
}

/// Bodies of records until the one that trims.
async fn all_before_trim(session: &mut Session) -> Vec<String> {
    let mut all = Vec::new();
    loop {
        let mut records = session.records().await;
        let is_last = records.last().is_some_and(|record| !record.headers.is_empty());
        records.truncate(records.len() - usize::from(is_last));
        all.extend(texts(&records));
        if is_last {
            return all;
        }
    }
}

#[tokio::test]
async fn an_answer_that_ends_with_a_trim_of_itself_reaches_whoever_follows_or_comes_soon() {
    let node = TestNode::start(|settings| {
        hurried(settings);
        settings.trim_grace = Some(Duration::from_secs(2));
    });
    let api = Api::on(&node).await;
    let path = api.stream().await;
    api.append(&path, &["question"]).await;
    let mut follower = open(&api, &format!("{path}?seq_num=0")).await;
    assert_eq!(texts(&follower.records().await), ["question"]);

    let mut writer = api.append_session(&path).await;
    writer.submit(&last_words(&["an", "answer"])).await;
    writer.ack().await;
    assert_eq!(all_before_trim(&mut follower).await, ["an", "answer"]);
    // From memory, from chunks and from segments.
    for _ in 0..5 {
        let mut late = open(&api, &format!("{path}?seq_num=0")).await;
        assert_eq!(
            all_before_trim(&mut late).await,
            ["an", "answer"],
            "and nothing that is older"
        );
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    let from_start = format!("{path}?seq_num=0");
    eventually("it is trimmed", async || api.bodies(&from_start).await.is_empty()).await;
}

#[tokio::test]
async fn a_reader_that_lags_gets_what_is_trimmed_meanwhile() {
    let node = TestNode::start(hurried);
    let api = Api::on(&node).await;
    let path = api.stream().await;
    let body = "x".repeat(900_000);
    let count = 30;
    for _ in 0..count {
        api.append(&path, &[&body]).await;
    }
    // More than fits between the two ends of a connection.
    let mut slow = open(&api, &format!("{path}?seq_num=0")).await;
    assert_eq!(slow.records().await.len(), 1);
    let mut writer = api.append_session(&path).await;
    writer.submit(&last_words(&["end"])).await;
    writer.ack().await;
    tokio::time::sleep(Duration::from_secs(3)).await;
    let new = open(&api, &format!("{path}?seq_num=0")).await.records().await;
    assert_eq!(new[0].seq_num, count, "what is older is gone for the new");

    let rest = all_before_trim(&mut slow).await;
    let lens: Vec<_> = rest.iter().map(String::len).collect();
    let mut expected = vec![body.len(); count as usize - 1];
    expected.push("end".len());
    assert_eq!(lens, expected);
}
