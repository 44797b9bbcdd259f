//! What a node that is alone has noted about its clock, in the file `clock` of its data directory.
//!
//! ```text
//! seen 1766200000000                              when the node looked at its clock for the last time
//! leap 1764000000000 1766199000000 2073600000     from when until when stamps were too early, and by how much at most
//! leap 0 0 0 doubt 86400000 120000                a doubted jump, and the time run since. An empty leap to older releases
//! ```
//!
//! A machine without a battery starts with the time at which it was switched off, or with one of decades ago, until
//! somebody sets its clock. So the time does not go back behind `seen`. When the clock leaps ahead, what was stamped since
//! the start looks older than it is, and would for good. So the next processes are told. Where the clock had been right,
//! and is wrong now, records stay too long.
//!
//! A start long after `seen` may be a clock that is ahead. Until the node has run for [`DOUBT_MS`], which gives a time
//! server or an operator the time to correct it, older data ages as if the node had never been stopped.

use std::io;
use std::path::{Path, PathBuf};

use millrace_raft::store::write_durably;
use parking_lot::Mutex;

use super::APART_MAX_MS;

/// Starts with a clock that was set later; of more, the oldest are forgotten.
const LEAPS_MAX: usize = 1000;
/// A longer time between two runs is doubted, for as long.
pub const DOUBT_MS: u64 = 3_600_000;

const DOUBT_LINE: &str = "leap 0 0 0 doubt ";

/// A time between two runs that does not count yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Doubt {
    by_ms: u64,
    /// How long the node has run since.
    waited_ms: u64,
}

/// The contents of the file.
#[derive(Debug, Default, PartialEq, Eq)]
struct Saved {
    seen_ms: u64,
    leaps: Vec<Leap>,
    doubt: Option<Doubt>,
}

/// What was stamped `from_ms` or later, and before `until_ms`, may be younger by `by_ms` than it looks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Leap {
    from_ms: u64,
    until_ms: u64,
    by_ms: u64,
}

impl Leap {
    /// Until when everything is as old as something of `horizon_ms` looks.
    fn settled(&self, horizon_ms: u64) -> u64 {
        if (self.from_ms..self.until_ms).contains(&horizon_ms) {
            horizon_ms
                .saturating_sub(self.by_ms)
                .max(self.from_ms.saturating_sub(1))
        } else {
            horizon_ms
        }
    }
}

pub struct Past {
    file: PathBuf,
    /// Before this process.
    pub seen_ms: u64,
    /// What the clock showed at the start, but not less than was seen.
    pub started_ms: u64,
    /// Of earlier processes.
    leaps: Vec<Leap>,
    /// Of this one, which goes by what the clock would show without it.
    own_leap: Mutex<Option<Leap>>,
    /// At the start. If an earlier process began it, the clock may have jumped further since.
    doubt: Option<Doubt>,
}

impl Past {
    /// Reads the file. What cannot be read is not known.
    pub fn open(file: PathBuf, own_ms: u64) -> Self {
        let Saved {
            seen_ms,
            leaps,
            doubt,
        } = match read(&file) {
            Ok(known) => known,
            Err(error) => {
                tracing::warn!(file = %file.display(), %error,
                    "failed to read the saved clock state; records written while the clock was wrong may \
                     expire too early");
                Default::default()
            }
        };
        if own_ms + APART_MAX_MS < seen_ms {
            tracing::warn!(
                behind_ms = seen_ms - own_ms,
                "the system clock is earlier than when this node last ran; correct it. Until then, time \
                 continues from the last saved value"
            );
        }
        let is_doubted = seen_ms > 0 && own_ms > seen_ms + DOUBT_MS;
        if is_doubted {
            tracing::info!(
                ahead_ms = own_ms - seen_ms,
                "the system clock is much later than when this node last ran; in case it is wrong, that time \
                 counts toward retention and expiry only after an hour of running"
            );
        }
        Self {
            doubt: is_doubted.then(|| Doubt {
                by_ms: doubt.map_or(u64::MAX, |it| it.by_ms).min(own_ms - seen_ms),
                waited_ms: doubt.map_or(0, |it| it.waited_ms),
            }),
            file,
            seen_ms,
            started_ms: own_ms.max(seen_ms),
            leaps,
            own_leap: Mutex::default(),
        }
    }

    /// While the time between the last run and this one is doubted: the time without it. `unset_ms` is what the clock
    /// would show if nobody had set it since the start.
    pub fn undoubted_ms(&self, unset_ms: u64) -> Option<u64> {
        self.doubt_at(unset_ms).map(|(_, undoubted_ms)| undoubted_ms)
    }

    /// A further jump during a doubt waits for an hour of its own afterwards.
    fn doubt_at(&self, unset_ms: u64) -> Option<(Doubt, u64)> {
        let (first, running_ms) = (self.doubt?, unset_ms.saturating_sub(self.started_ms));
        let waited_ms = first.waited_ms.saturating_add(running_ms);
        if waited_ms < DOUBT_MS {
            return Some((Doubt { waited_ms, ..first }, self.seen_ms + running_ms));
        }
        let further = Doubt {
            by_ms: self.started_ms - self.seen_ms - first.by_ms,
            waited_ms: waited_ms - DOUBT_MS,
        };
        (further.by_ms > DOUBT_MS && further.waited_ms < DOUBT_MS)
            .then_some((further, self.seen_ms + first.by_ms + running_ms))
    }

    /// Whether the clock has stepped ahead since the last [`note`](Self::note).
    pub fn is_new_leap(&self, own_ms: u64, unset_ms: u64) -> bool {
        let noted_ms = self.own_leap.lock().map_or(0, |leap| leap.by_ms);
        own_ms.saturating_sub(unset_ms) > noted_ms + APART_MAX_MS
    }

    /// Notes what the clock shows, and what it would if nobody had set it since the start. Durable on `Ok`. Blocks.
    pub fn note(&self, own_ms: u64, unset_ms: u64) -> io::Result<()> {
        let ahead_ms = own_ms.saturating_sub(unset_ms);
        let mut own_leap = self.own_leap.lock();
        if ahead_ms <= APART_MAX_MS {
            *own_leap = None;
        } else if own_leap.is_none_or(|known| known.by_ms.abs_diff(ahead_ms) > APART_MAX_MS) {
            *own_leap = Some(Leap {
                from_ms: self.started_ms,
                until_ms: own_ms,
                by_ms: ahead_ms,
            });
        }
        let all: Vec<Leap> = self.leaps.iter().copied().chain(*own_leap).collect();
        let kept = &all[all.len().saturating_sub(LEAPS_MAX)..];
        let saved = Saved {
            seen_ms: own_ms
                .min(self.undoubted_ms(unset_ms).unwrap_or(unset_ms))
                .max(self.seen_ms),
            leaps: kept.to_vec(),
            doubt: self.doubt_at(unset_ms).map(|(doubt, _)| doubt),
        };
        write_durably(&self.file, encode(&saved).as_bytes())
    }

    /// Until when everything is as old as something that was stamped at `horizon_ms` looks.
    pub fn settled(&self, horizon_ms: u64) -> u64 {
        let settled = self.leaps.iter().map(|leap| leap.settled(horizon_ms));
        settled.min().unwrap_or(horizon_ms)
    }
}

fn read(file: &Path) -> io::Result<Saved> {
    match std::fs::read_to_string(file) {
        Ok(text) => decode(&text).ok_or_else(|| io::Error::other("the file is corrupt")),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Default::default()),
        Err(error) => Err(error),
    }
}

fn encode(saved: &Saved) -> String {
    let lines = saved
        .leaps
        .iter()
        .map(|leap| format!("leap {} {} {}\n", leap.from_ms, leap.until_ms, leap.by_ms));
    std::iter::once(format!("seen {}\n", saved.seen_ms))
        .chain(lines)
        .chain(
            saved
                .doubt
                .map(|it| format!("{DOUBT_LINE}{} {}\n", it.by_ms, it.waited_ms)),
        )
        .collect()
}

fn decode(text: &str) -> Option<Saved> {
    let (text, doubt) = match text.split_once(DOUBT_LINE) {
        Some((text, doubt)) => {
            let (by, waited) = doubt.trim_end().split_once(' ')?;
            let (by_ms, waited_ms) = (by.parse().ok()?, waited.parse().ok()?);
            (text, Some(Doubt { by_ms, waited_ms }))
        }
        None => (text, None),
    };
    let mut lines = text.lines();
    let seen_ms = lines.next()?.strip_prefix("seen ")?.parse().ok()?;
    let leap = |line: &str| {
        let mut times = line.strip_prefix("leap ")?.split(' ').map(str::parse);
        Some(Leap {
            from_ms: times.next()?.ok()?,
            until_ms: times.next()?.ok()?,
            by_ms: times.next()?.ok()?,
        })
    };
    Some(Saved {
        seen_ms,
        leaps: lines.map(leap).collect::<Option<_>>()?,
        doubt,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_looks_too_old_is_younger_by_the_leap_and_the_rest_is_not() {
        let leap = Leap {
            from_ms: 100,
            until_ms: 150,
            by_ms: 20,
        };
        // A record of 110 is one of 130, but what was stamped before the leap is as old as it looks.
        for (horizon, settled) in [(99, 99), (100, 99), (119, 99), (130, 110), (149, 129), (150, 150)] {
            assert_eq!(leap.settled(horizon), settled, "{horizon}");
        }
    }

    #[test]
    fn what_was_noted_is_read_again_and_nothing_else() {
        let leap = |from_ms, until_ms, by_ms| Leap {
            from_ms,
            until_ms,
            by_ms,
        };
        let doubt = Doubt {
            by_ms: 8,
            waited_ms: 4,
        };
        for (doubt, last_line) in [(None, ""), (Some(doubt), "leap 0 0 0 doubt 8 4\n")] {
            let saved = Saved {
                seen_ms: 7,
                leaps: vec![leap(5, 9, 3), leap(12, 100, 70)],
                doubt,
            };
            let text = encode(&saved);
            assert_eq!(text, format!("seen 7\nleap 5 9 3\nleap 12 100 70\n{last_line}"));
            assert_eq!(decode(&text), Some(saved));
        }
        for damaged in ["", "seen\n", "seen 7\nleap 5 9\n", "\0\0\0"] {
            assert_eq!(decode(damaged), None, "{damaged:?}");
        }
    }
}
