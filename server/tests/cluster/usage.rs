//! What was used adds up, whichever nodes were asked, and whichever of them are there still.

use millrace_metadata::command::SetVersion;
use millrace_metadata::version::VERSION_MAX;
use millrace_testkit::metrics::{Metrics, settles};

use crate::cell::{Cell, stream};

/// A record without a body has 8 metered bytes.
const RECORD: u64 = 8;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_all_nodes_have_counted_adds_up() {
    let mut cell = Cell::start().await;
    // It may have begun as a cluster that can still be joined by an earlier release.
    let version = VERSION_MAX;
    cell.meta(0).propose(SetVersion { version }).await.unwrap();
    let names: Vec<_> = (0..4).map(|n| stream(format!("s/{n}"))).collect();
    for name in &names {
        cell.create(0, name).await;
        for node in 0..3 {
            cell.append(node, name, "12345").await.unwrap();
        }
        for node in 0..3 {
            assert_eq!(cell.bodies(node, name).await.len(), 3);
        }
    }
    // What a node has counted and not reported yet, it reports when it stops.
    cell.stop(0).await;
    cell.append(1, &names[0], "12345").await.unwrap();
    let path = format!("/{}", cell.basin);
    let (batches, reads) = (4 * 3 + 1, 4 * 3);
    let appended = batches * (5 + RECORD);
    for node in 1..3 {
        let of = async |set, name| Metrics::of(cell.http(node), &path, set).await.sum(name);
        let counted = async || {
            [
                of("append-ops", "express").await,
                of("append-throughput", "append_throughput").await,
                of("read-ops", "unary").await,
                of("read-throughput", "read_throughput").await,
                of("basin-ops", "create-stream").await,
            ]
        };
        let expected = [batches, appended, reads, reads * 3 * (5 + RECORD), 4];
        settles(expected, counted).await;
        let stored = async || {
            let storage = Metrics::of(cell.http(node), &path, "storage").await;
            storage.last("metered_size")
        };
        settles(appended, stored).await;
    }
    cell.stop_all().await;
}
