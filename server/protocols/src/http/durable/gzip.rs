//! Compresses a response page by page into one gzip stream.
//!
//! Each page gets a compressor of its own, so a stalled reader holds only a checksum. The trailer follows only the last page.
//! Browsers accept a stream without it, so it does not replace the other signs of a cut.

use flate2::{Compress, Compression, Crc, FlushCompress, Status};
use millrace_server_base::compression_budget::CompressionBudget;

/// Shorter responses and pages are not compressed.
pub(super) const COMPRESS_ABOVE: usize = 1024;
/// Higher levels save 5% of a conversation, and take up to ten times as long on some content.
const LEVEL: u32 = 2;
/// Deflate, without a name or time, from an unknown system.
const HEADER: [u8; 10] = [0x1f, 0x8b, 8, 0, 0, 0, 0, 0, 0, 0xff];

pub(super) struct Gzip {
    budget: CompressionBudget,
    /// `None` before the first page.
    checksum: Option<Crc>,
}

impl Gzip {
    pub fn within(budget: &CompressionBudget) -> Self {
        Self {
            budget: budget.clone(),
            checksum: None,
        }
    }

    /// The result is at most a thousandth and 64 bytes longer than the page.
    pub fn encode(&mut self, page: &[u8], is_last: bool) -> Vec<u8> {
        let mut out = Vec::with_capacity(page.len() / 4 + 64);
        let checksum = self.checksum.get_or_insert_with(|| {
            out.extend(HEADER);
            Crc::new()
        });
        checksum.update(page);
        if page.len() > COMPRESS_ABOVE && self.budget.has_room() {
            self.budget.timed(|| deflate(page, is_last, &mut out));
        } else {
            store(page, is_last, &mut out);
        }
        if is_last {
            out.extend([checksum.sum().to_le_bytes(), checksum.amount().to_le_bytes()].as_flattened());
        }
        out
    }
}

/// Appends uncompressed blocks.
fn store(mut page: &[u8], is_last: bool, out: &mut Vec<u8>) {
    out.reserve_exact(page.len() + page.len() / 1000 + 32);
    loop {
        let len = u16::try_from(page.len()).unwrap_or(u16::MAX);
        let (block, rest) = page.split_at(len.into());
        out.push((is_last && rest.is_empty()).into());
        out.extend([len.to_le_bytes(), (!len).to_le_bytes()].as_flattened());
        out.extend(block);
        if rest.is_empty() {
            return;
        }
        page = rest;
    }
}

/// Appends blocks that end at a byte boundary, and refer to nothing before them.
fn deflate(page: &[u8], is_last: bool, out: &mut Vec<u8>) {
    let mut compressor = Compress::new(Compression::new(LEVEL), false);
    let flush = if is_last {
        FlushCompress::Finish
    } else {
        FlushCompress::Sync
    };
    loop {
        let rest = &page[compressor.total_in() as usize..];
        let status = compressor.compress_vec(rest, out, flush);
        let status = status.expect("any input can be compressed");
        // A flush is complete when it leaves room in the output.
        if status == Status::StreamEnd || (!is_last && out.len() < out.capacity()) {
            return;
        }
        out.reserve(page.len() / 4 + 64);
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::time::Duration;

    use flate2::read::GzDecoder;
    use rand::rngs::SmallRng;
    use rand::{Rng, SeedableRng};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn pages_beyond_the_budget_are_stored_until_time_has_passed() {
        let (mut gzip, page) = (Gzip::within(&CompressionBudget::default()), vec![b'x'; 1 << 20]);
        let mut pages = vec![gzip.encode(&page, false)];
        gzip.budget.charge(Duration::from_secs(1));
        pages.push(gzip.encode(&page, false));
        tokio::time::advance(Duration::from_secs(3)).await;
        pages.push(gzip.encode(&page, false));
        gzip.budget.charge(Duration::from_secs(1));
        pages.push(gzip.encode(&page, true));
        let stored = (0..).zip(&pages).filter(|(_, it)| it.len() > page.len());
        assert_eq!(Vec::from_iter(stored.map(|(number, _)| number)), [1, 3]);
        let mut decoded = Vec::new();
        GzDecoder::new(&pages.concat()[..])
            .read_to_end(&mut decoded)
            .unwrap();
        assert!(decoded == page.repeat(4));
    }

    #[tokio::test]
    async fn any_pages_decode_as_one_stream_that_is_complete_only_with_the_last() {
        let mut rng = SmallRng::seed_from_u64(1);
        for _ in 0..40 {
            let (mut gzip, mut plain, mut sent) = (
                Gzip::within(&CompressionBudget::default()),
                Vec::new(),
                Vec::new(),
            );
            for left in (0..rng.random_range(1..6)).rev() {
                let len = [0, 1, COMPRESS_ABOVE, COMPRESS_ABOVE + 1, 9000, 130_000][rng.random_range(0..6)];
                let highest = [0, 3, 255][rng.random_range(0..3)];
                let page: Vec<u8> = (0..len).map(|_| rng.random_range(0..=highest)).collect();
                let encoded = gzip.encode(&page, left == 0);
                assert!(encoded.len() <= len + len / 1000 + 64);
                assert!(highest == 255 || len <= COMPRESS_ABOVE || encoded.len() < len / 2);
                plain.extend(page);
                sent.extend(encoded);
                let mut decoded = Vec::new();
                let is_whole = GzDecoder::new(&sent[..]).read_to_end(&mut decoded).is_ok();
                assert_eq!(is_whole, left == 0);
                assert!(!is_whole || decoded == plain);
            }
        }
    }
}
