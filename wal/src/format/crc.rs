//! The CRC32C of bodies, and of a frame without a second pass over its body.
//!
//! A CRC is the remainder of a polynomial over GF(2). Bytes that follow multiply it by a power of x. With the powers
//! for each power of two at hand, joining two CRCs takes one multiplication for each bit that is set in the second
//! one's length.

use crc_fast::{CrcAlgorithm, Digest};

use super::frame::{FRAME_HEADER_LEN, FrameHeader};

/// From this many bytes on `crc-fast` is the faster library: it takes longer to begin, and less than half for each byte.
const LONG: usize = 2 << 10;
/// Joining two CRCs costs about as much as summing this many bytes.
const COMBINE_ABOVE: usize = 4 << 10;
/// Castagnoli's polynomial without its highest term; the bit for x^0 is the highest, as everywhere here.
const POLYNOMIAL: u32 = 0x82f6_3b78;
/// The polynomial 1.
const ONE: u32 = 1 << 31;
/// At index n, the factor for 2^n bytes.
const BYTES: [u32; usize::BITS as usize] = {
    let mut powers = [ONE >> 8; usize::BITS as usize];
    let mut n = 1;
    while n < powers.len() {
        powers[n] = multiply(powers[n - 1], powers[n - 1]);
        n += 1;
    }
    powers
};

/// The CRC of bytes that may be many.
pub(crate) fn of(bytes: &[u8]) -> u32 {
    append(0, bytes)
}

/// Continues `crc` over bytes that may be many.
pub(crate) fn append(crc: u32, bytes: &[u8]) -> u32 {
    if bytes.len() < LONG {
        return crc32c::crc32c_append(crc, bytes);
    }
    // Its state is the CRC before the final inversion.
    let mut digest = Digest::new_with_init_state(CrcAlgorithm::Crc32Iscsi, u64::from(!crc));
    digest.update(bytes);
    digest.finalize() as u32
}

/// Continues `crc` over a frame as stored. `header.body_crc` must be the CRC of the body that `bytes` holds.
pub(super) fn append_frame(crc: u32, header: &FrameHeader, bytes: &[u8]) -> u32 {
    let (head, body) = bytes.split_at(FRAME_HEADER_LEN);
    append_body(append(crc, head), header.body_crc, body)
}

/// Continues `crc` over a body, whose own CRC is `body_crc`.
pub(crate) fn append_body(crc: u32, body_crc: u32, body: &[u8]) -> u32 {
    if body.len() > COMBINE_ABOVE {
        combine(crc, body_crc, body.len())
    } else {
        append(crc, body)
    }
}

/// The CRC of two byte strings, one behind the other, from that of each and the second one's length.
pub(super) fn combine(first: u32, second: u32, second_len: usize) -> u32 {
    let (mut crc, mut bits) = (first, second_len);
    while bits != 0 {
        crc = multiply(BYTES[bits.trailing_zeros() as usize], crc);
        bits &= bits - 1;
    }
    crc ^ second
}

/// The product of two polynomials, modulo Castagnoli's.
const fn multiply(a: u32, mut b: u32) -> u32 {
    let mut product = 0;
    let mut term = ONE;
    while term != 0 {
        if a & term != 0 {
            product ^= b;
        }
        b = (b >> 1) ^ (POLYNOMIAL * (b & 1));
        term >>= 1;
    }
    product
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn both_libraries_give_the_same_crc(
            crc: u32,
            skipped in 0..64_usize,
            bytes in prop::collection::vec(any::<u8>(), 64..8 * LONG),
        ) {
            let bytes = &bytes[skipped..];
            prop_assert_eq!(append(crc, bytes), crc32c::crc32c_append(crc, bytes));
        }

        #[test]
        fn joined_crcs_are_those_of_the_joined_bytes(
            first in prop::collection::vec(any::<u8>(), 0..2000),
            second in prop::collection::vec(any::<u8>(), 0..100_000),
        ) {
            let crc = crc32c::crc32c(&first);
            let expected = crc32c::crc32c_append(crc, &second);
            prop_assert_eq!(combine(crc, crc32c::crc32c(&second), second.len()), expected);
        }
    }

    #[test]
    fn lengths_beyond_any_frame_are_joined_as_well() {
        for len in [1, 1 << 20, (1 << 31) + 5, 1 << 40] {
            let expected = crc32c::crc32c_combine(0x1234_5678, 0x9abc_def0, len);
            assert_eq!(combine(0x1234_5678, 0x9abc_def0, len), expected);
        }
    }
}
