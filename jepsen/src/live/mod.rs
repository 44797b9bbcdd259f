//! Runs real processes on this machine, causes real faults, and judges what the clients saw.

pub mod admin;
pub mod clocks;
pub mod cluster;
pub mod edge;
pub mod judge;
pub mod moves;
pub mod network;
pub mod ports;
pub mod probe;
pub mod process;
pub mod programs;
pub mod proxy;
pub mod report;
pub mod run;
pub mod scale;
pub mod standalone;
pub mod store;
pub mod target;
pub mod upgrade;
pub mod zones;

use std::time::Duration;

use millrace_client::{Client, ClientBuilder};

use self::cluster::Cluster;
use crate::s2s::Way;
use crate::workload;

/// All streams of a run are in it.
pub const BASIN: &str = "jepsen-basin";
/// What takes longer has an unknown outcome.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

/// Of a client that asks this node and no other, whatever answers say of who might know better.
pub fn builder_of(cluster: &Cluster, node: usize) -> ClientBuilder {
    let address = cluster.http(node);
    Client::builder()
        .endpoints([format!("http://{address}")])
        .connector(move |_| edge::connect(address))
}

/// Past the client's library.
pub fn way_to(cluster: &Cluster, node: usize) -> Way {
    let address = cluster.http(node);
    Way::new(move || edge::connect_narrowly(address))
}

/// A client of this node with the time limits of workloads.
pub fn client_of(cluster: &Cluster, node: usize, seed: u64) -> anyhow::Result<Client> {
    let seed = seed.wrapping_add(node as u64);
    Ok(workload::client(
        builder_of(cluster, node),
        REQUEST_TIMEOUT,
        seed,
    )?)
}
