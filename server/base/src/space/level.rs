//! How much of a volume each kind of write may use. Plain arithmetic.
//!
//! | kind of write | must leave free |
//! |---|---|
//! | appends | the reserve, and room to flush everything that is not in segments |
//! | compaction | half of the reserve, and the same room |
//! | flushes | half of the reserve |
//! | writes to this node's replica store | three eighths of the reserve |
//! | whatever makes the metadata grow | an eighth of the reserve, and up to 96 MiB for large write buffers |

use millrace_raft::store::{STATE_BUFFER_BYTES_MAX, USUAL_BUFFER_BYTES};

use crate::env::Disk;

const DEFAULT_RESERVE_MIN: u64 = 32 << 20;
const DEFAULT_RESERVE_MAX: u64 = 1 << 30;

/// A sixteenth of the volume. The files of the local log and of the metadata are sized by the volume too, so that half of
/// this covers their next step of growth.
pub(super) fn default_reserve(disk: &Disk) -> u64 {
    (disk.bytes / 16).clamp(DEFAULT_RESERVE_MIN, DEFAULT_RESERVE_MAX)
}

/// What channels are going to write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Load {
    /// Bytes in the chunks of this node that are not in segments yet.
    pub unflushed_bytes: u64,
    /// Nodes that write to the stores. Each assumes that the others write as much as it does.
    pub writers: u64,
}

impl Default for Load {
    fn default() -> Self {
        Self {
            unflushed_bytes: 0,
            writers: 1,
        }
    }
}

/// How full a volume is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Level {
    pub free_bytes: u64,
    pub reserve_bytes: u64,
}

impl Level {
    /// Bytes that this node may still accept. Each is written twice, as a chunk and as a segment, and the chunk stays for
    /// `reader-grace`. `copies` is the number of stores on the volume.
    pub(super) fn for_appends(self, copies: u64, load: Load) -> u64 {
        self.share(self.reserve_bytes, copies, load) / 2
    }

    pub(super) fn for_compaction(self, copies: u64, load: Load) -> u64 {
        self.share(self.reserve_bytes / 2, copies, load)
    }

    pub(super) fn for_flushes(self, copies: u64) -> u64 {
        self.free_bytes.saturating_sub(self.reserve_bytes / 2) / copies
    }

    pub(super) fn for_own_zone(self) -> u64 {
        self.free_bytes.saturating_sub(self.reserve_bytes / 8 * 3)
    }

    pub(super) fn has_room_for_metadata(self) -> bool {
        // The state's write buffers are up to this large, and what they have beyond the usual size needs room of its own.
        let eighth = self.reserve_bytes / 8;
        let buffers = eighth.min(STATE_BUFFER_BYTES_MAX as u64);
        self.free_bytes >= eighth + buffers.saturating_sub(USUAL_BUFFER_BYTES as u64)
    }

    /// This node's part of what is free beyond `kept`, less what it has yet to flush.
    fn share(self, kept: u64, copies: u64, load: Load) -> u64 {
        let part = self.free_bytes.saturating_sub(kept) / copies / load.writers.max(1);
        part.saturating_sub(load.unflushed_bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metadata_stops_growing_while_its_write_buffers_still_fit() {
        for (reserve_mib, floor_mib) in [(32, 4), (256, 32), (1024, 224), (8192, 1120)] {
            let has_room = |free_bytes| {
                Level {
                    free_bytes,
                    reserve_bytes: reserve_mib << 20,
                }
                .has_room_for_metadata()
            };
            assert!(has_room(floor_mib << 20), "{reserve_mib}");
            assert!(!has_room((floor_mib << 20) - 1), "{reserve_mib}");
        }
    }
}
