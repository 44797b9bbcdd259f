//! What the memory limit means for the whole process, and how local nodes share it.

use anyhow::ensure;
use bytesize::ByteSize;
use millrace_server_node::config::{MEMORY_MIN, MemoryLimit, NodeConfig};

/// What the process of `millrace dev --nodes` keeps for itself.
const PARENT_BYTES: u64 = 8 << 20;

/// Applies the parts of `memory` that belong to the process. Call it before the node starts.
pub fn apply(config: &NodeConfig) {
    let mut bytes = config.memory.database_bytes();
    // Large write buffers need the default reserve to be flushed on a nearly full disk.
    if config.disk_reserve.is_some_and(|reserve| reserve < 1 << 30) {
        bytes = bytes.min(millrace_raft::store::USUAL_BUFFER_BYTES);
    }
    millrace_raft::store::limit_memory(bytes);
    if config.memory.limit.is_some_and(|limit| limit.bytes < 1 << 30) {
        disable_huge_pages();
    }
}

/// Each heap and thread rounds its memory up to huge pages, which a small node cannot afford.
#[cfg(target_os = "linux")]
#[allow(unsafe_code, reason = "a system call without pointers")]
fn disable_huge_pages() {
    let (on, unused): (libc::c_ulong, libc::c_ulong) = (1, 0);
    // SAFETY: this option takes four integers and touches no memory.
    if unsafe { libc::prctl(libc::PR_SET_THP_DISABLE, on, unused, unused, unused) } != 0 {
        let error = std::io::Error::last_os_error();
        tracing::warn!(%error, "failed to disable transparent huge pages; the node may use more memory");
    }
}

#[cfg(not(target_os = "linux"))]
fn disable_huge_pages() {}

/// The argument that gives each of `nodes` local processes an equal part of the limit.
pub fn argument_for_each(limit: Option<MemoryLimit>, nodes: u16) -> anyhow::Result<String> {
    let Some(limit) = limit else {
        return Ok("--memory=0".into());
    };
    let each = limit.bytes.saturating_sub(PARENT_BYTES) / u64::from(nodes);
    let needed = ByteSize::b(MEMORY_MIN * u64::from(nodes) + PARENT_BYTES);
    ensure!(
        each >= MEMORY_MIN,
        "{nodes} nodes need at least {} of memory, but there is {limit}: raise it, or lower --nodes",
        needed.display().iec()
    );
    Ok(format!("--memory={}MiB", each >> 20))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn local_nodes_share_the_limit() {
        let limit = MemoryLimit::of(None, Some(256 << 20));
        assert_eq!(argument_for_each(limit, 3).unwrap(), "--memory=82MiB");
        let why = argument_for_each(limit, 5).unwrap_err().to_string();
        assert!(why.contains("5 nodes need at least 408"), "{why}");
        assert_eq!(argument_for_each(None, 3).unwrap(), "--memory=0");
    }
}
