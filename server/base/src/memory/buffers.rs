//! The sizes of the buffers that have no setting of their own, and follow `memory`.

const MIB: u64 = 1 << 20;

/// The default is for a node without a memory limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Buffers {
    /// A segment object is closed at this size. Compaction sorts as much at a time.
    pub object_bytes: u64,
    /// Downloads of pages at a time. Also bounds the answers to other nodes.
    pub downloads: usize,
    /// Chunks that wait for a slow Express zone, and as many bytes for those that a takeover keeps.
    pub chunk_bytes: u64,
    /// Objects on their way from this node's disk to other nodes, and as many bytes on their way to it.
    pub transfer_bytes: u64,
    /// Objects that a backup copies at a time, in MiB. A larger object is copied alone.
    pub backup_mib: u32,
    /// Prompt events of watches that wait, and as many bytes for those being written on each path. One tenant gets at most
    /// half of each.
    pub event_bytes: u64,
}

impl Default for Buffers {
    fn default() -> Self {
        Self {
            object_bytes: 64 * MIB,
            downloads: 64,
            chunk_bytes: 64 * MIB,
            transfer_bytes: 128 * MIB,
            // Two of the largest objects that a flush writes.
            backup_mib: 136,
            event_bytes: 16 * MIB,
        }
    }
}
