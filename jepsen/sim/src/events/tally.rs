//! How often the cell has changed in a run, or in many.

use std::fmt;

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Tally {
    pub moves: u64,
    pub withdrawn: u64,
    pub retirements: u64,
    pub reopenings: u64,
    /// Registrations of workers.
    pub workers: u64,
    /// Requests that caches have answered with bytes.
    pub cache_hits: u64,
}

impl Tally {
    fn counts(&mut self) -> [(&'static str, &mut u64); 6] {
        [
            (" speculative moves", &mut self.moves),
            (" withdrawn offers", &mut self.withdrawn),
            (" retirements", &mut self.retirements),
            (" reopenings", &mut self.reopenings),
            (" workers", &mut self.workers),
            (" cache hits", &mut self.cache_hits),
        ]
    }

    /// Adds the one that a line shows.
    pub fn add(&mut self, line: &str) {
        for (name, count) in self.counts() {
            let number = line
                .split_once(name)
                .and_then(|(before, _)| before.rsplit(' ').next());
            *count += number.and_then(|number| number.parse().ok()).unwrap_or(0u64);
        }
    }
}

/// Each count that is not zero, with a comma and a space behind it.
impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut tally = *self;
        for (name, count) in tally.counts() {
            if *count > 0 {
                write!(f, "{count}{name}, ")?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_printed_is_read_back() {
        let tally = Tally {
            moves: 12,
            cache_hits: 40,
            ..Tally::default()
        };
        let mut read = Tally::default();
        read.add(&format!("seed 1: ok, {tally}9.0 s simulated"));
        assert_eq!(read, tally);
    }
}
