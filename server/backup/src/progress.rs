//! How far a backup has come.

use std::time::Duration;

use tokio::time::Instant;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Phase {
    /// For another backup on this node.
    #[default]
    Waiting,
    /// Finding out what the target has.
    Preparing,
    /// Waiting for the leader to confirm this node's metadata.
    Confirming,
    Flushing,
    Metadata,
    Copying,
    Finishing,
}

impl Phase {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Waiting => "waiting",
            Self::Preparing => "preparing",
            Self::Confirming => "confirming",
            Self::Flushing => "flushing",
            Self::Metadata => "metadata",
            Self::Copying => "copying",
            Self::Finishing => "finishing",
        }
    }
}

/// Objects and bytes count only what the target lacked. The totals change if the backup starts again from newer
/// metadata.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Progress {
    pub phase: Phase,
    pub streams_unflushed: u64,
    pub objects: u64,
    pub objects_total: u64,
    pub bytes: u64,
    pub bytes_total: u64,
    pub copying_since: Option<Instant>,
}

impl Progress {
    /// The average since copying began.
    pub fn bytes_per_second(&self, now: Instant) -> u64 {
        let took = self.copying_since.map(|since| now.duration_since(since));
        let took = took.filter(|took| !took.is_zero());
        took.map_or(0, |took| (self.bytes as f64 / took.as_secs_f64()) as u64)
    }

    /// `None` until there is a rate.
    pub fn time_left(&self, now: Instant) -> Option<Duration> {
        let rate = self.bytes_per_second(now);
        let left = self.bytes_total.saturating_sub(self.bytes);
        (rate > 0).then(|| Duration::from_secs(left.div_ceil(rate)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_left_follows_from_the_rate_so_far() {
        let since = Instant::now();
        let progress = Progress {
            bytes: 100,
            bytes_total: 410,
            copying_since: Some(since),
            ..Progress::default()
        };
        assert_eq!(progress.time_left(since), None);
        let now = since + Duration::from_secs(2);
        assert_eq!(progress.bytes_per_second(now), 50);
        assert_eq!(progress.time_left(now), Some(Duration::from_secs(7)));
        assert_eq!(Progress::default().time_left(now), None);
    }
}
