//! Sample producer tables.

use millrace_metadata::record::{ProducerEntry, Producers};

/// The change that an append makes.
pub fn stamp(key: u128, end: u64) -> Producers {
    Producers {
        entries: vec![ProducerEntry {
            key,
            epoch: end / 4,
            first_seq: end % 2,
            last_seq: end % 4,
            end,
        }],
        forgotten: None,
        stream_seq: (!end.is_multiple_of(3)).then(|| end.to_be_bytes().into()),
        key_check: None,
    }
}
