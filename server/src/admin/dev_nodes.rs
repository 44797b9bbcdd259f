//! How operator commands find the nodes of `millrace dev`.
//!
//! With `--nodes` or `--locations`, it lists the nodes' directories in a file of its data directory. It keeps the file
//! locked, which tells it from a stale one. A node in memory is known only by its URL.
//!
//! Only `token`, `location` and `usage` reach `dev --ephemeral`, because the other operator commands need a socket.

use std::fs::{File, TryLockError};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, bail};
use millrace_server_base::socket;
use millrace_server_node::data_dir::socket_in;
use url::Url;

use crate::{output, shell};

/// The name of the cluster of `--nodes`.
pub const CLUSTER: &str = "dev";
/// The variable with the URL of `dev --ephemeral`.
pub const EPHEMERAL_URL: &str = "MILLRACE_EPHEMERAL_URL";
/// Each line has the name of a directory and, for a member of the cluster, a space and its cluster address.
const FILE: &str = "dev-nodes";

pub struct DevNode {
    pub data_dir: PathBuf,
    /// `None` for a location, which is a standalone node.
    pub cluster_addr: Option<String>,
}

impl DevNode {
    /// Each location is a cluster of its own, so the operator has to know which one answers.
    pub fn note_if_location(&self) {
        if self.cluster_addr.is_none() {
            let dir = shell::quoted(&self.data_dir.to_string_lossy());
            output::note(&format!(
                "millrace: using the location in {dir}; for another one, pass its --data-dir\n"
            ));
        }
    }
}

/// The nodes' directories must be directly in `data_dir`. Commands prefer the earlier ones. Keep the returned
/// file while the nodes run.
pub fn write(data_dir: &Path, nodes: impl Iterator<Item = DevNode>) -> anyhow::Result<File> {
    let mut text = String::new();
    for node in nodes {
        let name = node.data_dir.file_name().unwrap_or_default().display();
        text += &match node.cluster_addr {
            Some(addr) => format!("{name} {addr}\n"),
            None => format!("{name}\n"),
        };
    }
    let path = data_dir.join(FILE);
    let failed = || format!("failed to write {}", path.display());
    let mut file = File::options()
        .create(true)
        .append(true)
        .open(&path)
        .with_context(failed)?;
    // A command holds the lock for a moment.
    for _ in 0..50 {
        if !matches!(file.try_lock(), Err(TryLockError::WouldBlock)) {
            file.set_len(0)
                .and_then(|()| file.write_all(text.as_bytes()))
                .with_context(failed)?;
            return Ok(file);
        }
        std::thread::sleep(Duration::from_millis(10));
    }
    bail!(
        "data directory {} is in use by another `dev`: stop it first, or use another directory",
        data_dir.display()
    )
}

/// The nodes below this directory that may be running, those that serve first. Empty if a node runs on the directory itself.
pub fn below(data_dir: &Path) -> Vec<DevNode> {
    let is_served = |dir: &Path| socket::is_served(&socket_in(dir));
    let text = std::fs::read_to_string(data_dir.join(FILE)).ok();
    let text = text.filter(|_| !is_served(data_dir)).unwrap_or_default();
    let listed = text.lines().filter_map(|line| {
        let mut words = line.split(' ');
        Some(DevNode {
            data_dir: data_dir.join(words.next()?),
            cluster_addr: words.next().map(str::to_owned),
        })
    });
    let (mut nodes, others): (Vec<_>, Vec<_>) = listed.partition(|node| is_served(&node.data_dir));
    // A member that waits for its cluster answers at its cluster address, but has no socket yet.
    let is_locked = |file: File| matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock));
    if File::open(data_dir.join(FILE)).is_ok_and(is_locked) {
        nodes.extend(others.into_iter().filter(|node| node.cluster_addr.is_some()));
    }
    nodes
}

/// The cluster address of the running node that has this directory.
pub fn cluster_addr_of(data_dir: &Path) -> Option<String> {
    let dir = data_dir.canonicalize().ok()?;
    below(dir.parent()?)
        .into_iter()
        .find(|node| node.data_dir == dir)?
        .cluster_addr
}

/// The URL that `dev --ephemeral` has told the user to export. `S2_ACCOUNT_ENDPOINT` cannot take its place, because even
/// a loopback address may be a tunnel to a production cluster.
pub fn exported_url() -> Option<Url> {
    let url = Url::parse(&std::env::var(EPHEMERAL_URL).ok()?).ok()?;
    matches!(url.scheme(), "http" | "https").then_some(url)
}

/// Whether the examples of `dev` have turned off the verification of that URL's certificate.
pub fn exported_insecure() -> bool {
    std::env::var("S2_SSL_NO_VERIFY").is_ok_and(|it| it == "true")
}
