//! Cuts rows into parts at places that the rows themselves decide, so that a changed row changes only its own part.

use super::Part;
use super::codec::hash;

/// The average size of a part.
const PART_BYTES: usize = 64 << 10;
/// A part ends with the row that brings it to this size, at the latest.
pub(super) const PART_BYTES_MAX: usize = 8 * PART_BYTES;

/// Takes the rows of one section, in key order.
pub struct Cutter {
    section: &'static str,
    rows: Vec<(Vec<u8>, Vec<u8>)>,
    bytes: usize,
}

impl Cutter {
    pub fn new(section: &'static str) -> Self {
        Self {
            section,
            rows: Vec::new(),
            bytes: 0,
        }
    }

    /// Returns the part that ends with this row, if one does.
    pub fn push(&mut self, key: Vec<u8>, value: Vec<u8>) -> Option<Part> {
        let len = key.len() + value.len();
        let [a, b, c, d, ..] = hash(&key).0;
        // The chance is proportional to the row's size.
        let ends = u32::from_le_bytes([a, b, c, d]) as usize % PART_BYTES < len;
        self.bytes += len;
        self.rows.push((key, value));
        if ends || self.bytes >= PART_BYTES_MAX {
            self.finish()
        } else {
            None
        }
    }

    /// The remaining rows, if there are any.
    pub fn finish(&mut self) -> Option<Part> {
        self.bytes = 0;
        let rows = std::mem::take(&mut self.rows);
        (!rows.is_empty()).then(|| Part {
            section: self.section.to_owned(),
            rows,
        })
    }
}
