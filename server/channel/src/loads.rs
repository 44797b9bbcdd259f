//! What the streams of a channel write, for whoever spreads load over the cell.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::time::Duration;

use millrace_api::id::StreamId;

/// The streams that are named; all others count in the sum alone.
const HEAVIEST: usize = 64;
/// An append costs as much as so many bytes, whatever is in it.
const APPEND_BYTES: u64 = 16 << 10;

/// What one stream writes.
#[derive(Debug, Default)]
pub struct Load {
    /// Since the last look.
    written: u64,
    /// A second, over the last few looks.
    rate: u64,
}

impl Load {
    /// An append is durable.
    pub fn appended(&mut self, metered_bytes: u64) {
        self.written += metered_bytes + APPEND_BYTES;
    }

    /// What it writes in a second, after another `passed`. One look in between that finds nothing does not make it 0.
    fn look(&mut self, passed: Duration) -> u64 {
        let now = std::mem::take(&mut self.written) as f64 / passed.as_secs_f64().max(f64::MIN_POSITIVE);
        let now = now as u64;
        self.rate = match self.rate {
            0 => now,
            before => before / 2 + now / 2,
        };
        self.rate
    }
}

/// What a channel carries in a second. An append counts as its bytes and 16 KiB.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Loads {
    pub sum: u64,
    /// The heaviest streams, the heaviest first.
    pub streams: Vec<(StreamId, u64)>,
}

impl Loads {
    pub fn of<'a>(streams: impl Iterator<Item = (StreamId, &'a mut Load)>, passed: Duration) -> Self {
        let mut sum = 0;
        let mut heaviest = BinaryHeap::with_capacity(HEAVIEST + 1);
        for (stream, load) in streams {
            let load = load.look(passed);
            sum += load;
            let lightest = heaviest.peek().filter(|_| heaviest.len() == HEAVIEST);
            if load > 0 && lightest.is_none_or(|Reverse(it)| (load, stream) > *it) {
                heaviest.push(Reverse((load, stream)));
            }
            if heaviest.len() > HEAVIEST {
                heaviest.pop();
            }
        }
        let streams = heaviest.into_sorted_vec().into_iter();
        Self {
            sum,
            streams: streams.map(|Reverse((load, stream))| (stream, load)).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_heaviest_streams_are_named_and_all_count() {
        let mut loads: Vec<Load> = (0..100).map(|_| Load::default()).collect();
        let second = Duration::from_secs(1);
        let look = |loads: &mut Vec<Load>| {
            let streams = loads.iter_mut().enumerate();
            Loads::of(streams.map(|(id, load)| (StreamId(id as u128), load)), second)
        };
        assert_eq!(look(&mut loads), Loads::default());
        for (id, load) in loads.iter_mut().enumerate() {
            load.appended(id as u64);
        }
        let seen = look(&mut loads);
        assert_eq!(seen.sum, 100 * APPEND_BYTES + (0..100).sum::<u64>());
        let heaviest = (0..HEAVIEST as u64).map(|at| (StreamId(u128::from(99 - at)), APPEND_BYTES + 99 - at));
        assert_eq!(seen.streams, heaviest.collect::<Vec<_>>());
        let later = look(&mut loads);
        assert!(later.sum < seen.sum / 2 + 1 && later.sum > 0, "{}", later.sum);
    }
}
