//! Full disks in a cluster: every node tells its clients, and one full replica store of three stops nothing.

use std::time::Duration;

use millrace_api::name::StreamName;
use millrace_server_node::config::Settings;
use tokio::time::{sleep, timeout};

use crate::cell::{Cell, PATIENCE, internal};

const MIB: u64 = 1 << 20;
const PLENTY: u64 = 150 * MIB;
/// Less than the reserve of 32 MiB, but enough for the metadata.
const FULL: u64 = 6 * MIB;

/// Appends to every stream through every node until all of them accept, or all say that the disk is full.
/// Counts what was accepted.
async fn until_all(cell: &Cell, names: &[StreamName], accept: bool, records: &mut [u64; 3]) {
    let body = "x".repeat(100_000);
    let rounds = async {
        loop {
            let mut all = true;
            for (name, records) in names.iter().zip(&mut *records) {
                for node in 0..3 {
                    let answer = cell.append(node, name, &body).await;
                    all &= match answer {
                        Ok(_) => {
                            *records += 1;
                            accept
                        }
                        // Until an owner has heard of the other disks, it only knows that its flush is waiting.
                        Err(error) => {
                            assert_eq!(error.kind(), "hot_server", "{error}");
                            !accept && error.to_string().contains("disk full")
                        }
                    };
                }
            }
            if all {
                return;
            }
            sleep(Duration::from_millis(100)).await;
        }
    };
    timeout(PATIENCE, rounds).await.expect("all owners agree in time");
}

/// Sets the free space of the nodes, step by step, and expects each time that appends are accepted or refused.
async fn walk(cell: Cell, steps: &[([u64; 3], bool)]) {
    let names = cell.stream_per_owner().await;
    let mut records = [1; 3];
    for (free, accept) in steps {
        for (node, free) in free.iter().enumerate() {
            cell.world(node).set_free_bytes(*free);
        }
        until_all(&cell, &names, *accept, &mut records).await;
    }
    for (name, records) in names.iter().zip(records) {
        let tail = cell
            .node(0)
            .check_tail(internal(), &cell.basin, name)
            .await
            .unwrap();
        assert_eq!(tail.seq_num, records, "no refused append was applied");
    }
    assert!(cell.counted("millrace_disk_full_refusals_total").await >= 9);
    cell.stop_all().await;
}

#[tokio::test(start_paused = true)]
async fn a_full_shared_store_is_reported_through_every_node() {
    walk(Cell::start().await, &[([FULL; 3], false), ([PLENTY; 3], true)]).await;
}

#[tokio::test(start_paused = true)]
async fn appends_stop_on_all_nodes_when_two_of_three_disks_are_full() {
    let on_disks = |settings| Settings {
        store: None,
        express: Some("disk://1,disk://2,disk://3".into()),
        ..settings
    };
    let steps = [([FULL, FULL, PLENTY], false), ([FULL, PLENTY, PLENTY], true)];
    walk(Cell::start_with(on_disks).await, &steps).await;
}
