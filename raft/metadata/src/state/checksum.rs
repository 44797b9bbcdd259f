//! One checksum over a whole state, to compare replicas at the same applied index.

use crate::error::StoreError;
use crate::state::keys::{Family, key_after};
use crate::state::kv::Read;

const PAGE: usize = 1024;

/// CRC32C over every family's name, keys and values, in order, each with its length.
pub fn checksum(state: &dyn Read) -> Result<u32, StoreError> {
    let mut crc = 0;
    for family in Family::ALL {
        crc = with_length(crc, family.name().as_bytes());
        let mut from = Vec::new();
        loop {
            let page = state.scan(family, &from, None, PAGE)?;
            for (key, value) in &page {
                crc = with_length(with_length(crc, key), value);
            }
            match page.last() {
                Some((key, _)) if page.len() == PAGE => from = key_after(key),
                _ => break,
            }
        }
    }
    Ok(crc)
}

fn with_length(crc: u32, bytes: &[u8]) -> u32 {
    let crc = crc32c::crc32c_append(crc, &(bytes.len() as u64).to_be_bytes());
    crc32c::crc32c_append(crc, bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::memory::MemoryState;

    #[test]
    fn every_row_of_every_page_counts_once() {
        let (mut state, mut expected) = (MemoryState::default(), 0);
        for family in Family::ALL {
            expected = with_length(expected, family.name().as_bytes());
            for key in (0..=2 * PAGE).map(usize::to_be_bytes) {
                state.commit([((family, key.to_vec()), Some(b"row".to_vec()))].into());
                expected = with_length(with_length(expected, &key), b"row");
            }
        }
        assert_eq!(checksum(&state).unwrap(), expected);
    }
}
