//! Limits and token issuers across nodes, and below the cluster version that has them.

use futures::future::join_all;
use millrace_server_node::config::Settings;
use millrace_server_service::operations::types::CreateStream;

use crate::cell::{Cell, eventually, internal, stream};

#[tokio::test(start_paused = true)]
async fn nodes_together_stay_within_a_stream_limit_and_notice_different_files() {
    let dir = tempfile::tempdir().unwrap();
    let file = |node: u64| dir.path().join(format!("{node}.toml"));
    let rules = "[basins.'*']\nstreams = 4";
    std::fs::write(file(1), rules).unwrap();
    std::fs::write(file(2), format!("# a comment\n{rules}")).unwrap();
    std::fs::write(file(3), format!("{rules}\nsessions = 9")).unwrap();
    let path = dir.path().to_owned();
    let cell = Cell::start_with(move |settings| Settings {
        limits: settings.node_id.map(|node| path.join(format!("{node}.toml"))),
        ..settings
    })
    .await;
    cell.finalize().await;

    let creating = (0..30).map(|n| {
        cell.node(n % 3)
            .create_stream(internal(), &cell.basin, stream(n), CreateStream::default())
    });
    let created = join_all(creating).await;
    assert_eq!(created.iter().flatten().count(), 4, "{created:?}");

    let differ = || {
        let mut conditions = (0..3).flat_map(|node| cell.node(node).lifecycle().conditions());
        conditions.find(|condition| condition.rule.name == "limits_differ")
    };
    let names_third = || differ().is_some_and(|seen| seen.why.ends_with("(1, 2), (3)") && !seen.unready);
    eventually("the difference is seen", async || names_third()).await;
    std::fs::write(file(3), rules).unwrap();
    eventually("it has ended", async || differ().is_none()).await;
    cell.stop_all().await;
}
