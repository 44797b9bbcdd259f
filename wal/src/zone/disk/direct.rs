//! Writes past the page cache. What a node writes it has in memory of its own, and it reads the log when it starts: pages of
//! the kernel's would only take memory from others, and time to be filled.

use std::cell::RefCell;
use std::fs::File;
use std::io::{self, IoSlice, Read};
use std::os::unix::fs::FileExt;

use super::format::BLOCK;

const BLOCK_LEN: usize = BLOCK as usize;
/// Blocks that are copied and written at a time: so many stay in the processor's caches.
const BLOCKS_MAX: usize = 256;

thread_local! {
    /// Devices want blocks that begin at a multiple of their length in memory, too. As long as the thread's longest write.
    static BUFFER: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

/// Whether such slices can be written there.
pub(super) fn fits(slices: &[IoSlice<'_>], offset: u64) -> bool {
    let len: usize = slices.iter().map(|slice| slice.len()).sum();
    offset.is_multiple_of(BLOCK) && len.is_multiple_of(BLOCK_LEN)
}

/// Writes whole blocks, one behind the other.
pub(super) fn write(file: &File, slices: &[IoSlice<'_>], offset: u64) -> io::Result<()> {
    let len: usize = slices.iter().map(|slice| slice.len()).sum();
    let room = len.min(BLOCKS_MAX * BLOCK_LEN);
    BUFFER.with_borrow_mut(|buffer| {
        if buffer.len() < room + BLOCK_LEN {
            *buffer = vec![0; room.next_power_of_two() + BLOCK_LEN];
        }
        let address = buffer.as_ptr().addr();
        let aligned = &mut buffer[address.next_multiple_of(BLOCK_LEN) - address..];
        write_through(&mut aligned[..room], file, slices, offset)
    })
}

fn write_through(blocks: &mut [u8], file: &File, slices: &[IoSlice<'_>], mut offset: u64) -> io::Result<()> {
    let mut filled = 0;
    for slice in slices {
        let mut rest: &[u8] = slice;
        while !rest.is_empty() {
            filled += rest.read(&mut blocks[filled..])?;
            if filled == blocks.len() {
                file.write_all_at(blocks, offset)?;
                offset += filled as u64;
                filled = 0;
            }
        }
    }
    file.write_all_at(&blocks[..filled], offset)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slices_of_any_length_arrive_as_they_are() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("log");
        let blocks = BLOCKS_MAX * 2 + 3;
        let bytes: Vec<u8> = (0..blocks * BLOCK_LEN).map(|at| (at / 7) as u8).collect();
        std::fs::write(&path, vec![0; BLOCK_LEN]).expect("a file");
        let cuts = [0, 1, 4095, 4097, 100_000, BLOCKS_MAX * BLOCK_LEN, bytes.len()];
        let slices: Vec<_> = cuts
            .windows(2)
            .map(|cut| IoSlice::new(&bytes[cut[0]..cut[1]]))
            .collect();
        assert!(fits(&slices, BLOCK) && !fits(&slices, 1) && !fits(&slices[1..], BLOCK));
        let file = File::options().write(true).open(&path).expect("a file");
        // In memory there may be no other way.
        let file = crate::zone::platform::open_direct(&file, &path).unwrap_or(file);
        write(&file, &slices, BLOCK).expect("it is written");
        let read = std::fs::read(&path).expect("it is read");
        assert!(read[..BLOCK_LEN].iter().all(|byte| *byte == 0) && read[BLOCK_LEN..] == bytes[..]);
    }
}
