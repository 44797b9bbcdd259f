//! What changes for a node when the cluster version is raised.

use millrace_api::id::NodeId;
use millrace_metadata::command::SetVersion;
use millrace_metadata::version::{Release, VERSION_MAX, VERSION_MIN, VERSION_PREVIOUS};

use crate::cell::{Cell, eventually, stream};

const OLD: usize = 2;

#[tokio::test(start_paused = true)]
async fn a_node_that_does_not_know_the_version_gives_its_channels_away_until_it_runs_a_later_release() {
    let mut cell = Cell::start_at_minimum_version().await;
    let previous = Release {
        version_max: VERSION_PREVIOUS,
        ..Release::default()
    };
    cell.stop(OLD).await;
    cell.install(OLD, previous);
    cell.restart(OLD).await;
    let names: Vec<_> = (0..6).map(|n| stream(format!("s/{n}"))).collect();
    for name in &names {
        cell.create(0, name).await;
        cell.append(OLD, name, "before").await.unwrap();
    }

    let refused = cell.meta(0).finalize().await.unwrap_err();
    assert!(refused.to_string().contains("node 3"), "{refused:?}");
    let version = VERSION_MAX;
    cell.meta(0).propose(SetVersion { version }).await.unwrap();
    eventually("it is not ready any more", async || {
        !cell.node(OLD).lifecycle().is_ready()
    })
    .await;
    eventually("others have its channels", async || {
        let channels = cell.meta(0).state().channels().unwrap();
        let is_served = |owner: NodeId| owner != NodeId(OLD as u64 + 1);
        let mut owners = channels.iter().map(|channel| channel.owner);
        owners.all(|owner| owner.is_some_and(|owner| is_served(owner.node)))
    })
    .await;
    for name in &names {
        cell.append(0, name, "without it").await.unwrap();
    }

    cell.stop(OLD).await;
    cell.install(OLD, Release::default());
    cell.restart(OLD).await;
    assert!(cell.node(OLD).lifecycle().is_ready());
    for name in &names {
        assert_eq!(cell.bodies(OLD, name).await, ["before", "without it"]);
    }
    cell.stop_all().await;
}

#[tokio::test(start_paused = true)]
async fn erasure_is_not_measured_at_the_minimum_version() {
    let cell = Cell::start_at_minimum_version().await;
    assert_eq!(cell.meta(0).version().unwrap(), VERSION_MIN);
    let pending = async || cell.running(0).metric("millrace_erasure_pending_seconds").await;
    assert_eq!(pending().await, None, "0 would claim that nothing is left");
    cell.finalize().await;
    eventually("erasure is measured", async || pending().await).await;
    cell.stop_all().await;
}
