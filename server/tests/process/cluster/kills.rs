//! Three processes, and SIGKILL: what was acknowledged is there once and in order, and writers go on.

use crate::support::{Cluster, FOUNDERS, Writer};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acknowledged_records_survive_the_death_of_any_node() {
    let mut cluster = Cluster::new().start().await;
    let writer = Writer::start("s", FOUNDERS.map(|id| cluster.api(id)));
    for victim in FOUNDERS {
        writer.progress(20).await;
        cluster.kill(&[victim]).await;
        writer.progress(20).await;
        cluster.start_nodes(&[victim]).await;
    }
    let acked = writer.stop().await;
    for id in FOUNDERS {
        acked.assert_held_by(&cluster.api(id)).await;
    }
}
