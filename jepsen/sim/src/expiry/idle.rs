//! The earliest time at which a stream has been idle for its TTL. Time counts as idle whenever that is in doubt, so
//! only two kinds of outage are credited: no running majority, and up to a margin the failure of a single node.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use super::subject::Presence;

/// After an outage, clients have this multiple of its length to return, up to the maximum.
const GRACE_FACTOR: u32 = 5;
const GRACE_MAX: Duration = Duration::from_secs(30);
/// The cluster may measure an outage as this much shorter.
const UNNOTICED: Duration = Duration::from_secs(1);
/// No silent node is given up sooner: the shortest lease, less a heartbeat.
const FAILOVER: Duration = Duration::from_millis(1500);
/// Single nodes postpone an expiry by at least this much, if they fail for long enough.
const MARGIN: Duration = Duration::from_secs(40);
/// A node that was cut off has registered again after this.
const REJOINS_WITHIN: Duration = Duration::from_secs(3);

/// A read or append that was answered.
#[derive(Debug)]
pub struct Use {
    pub node: u64,
    pub time: Range<Duration>,
    pub found: Presence,
}

/// The effect of a run's faults, in true time.
#[derive(Default)]
pub struct Availability {
    noted: Duration,
    outages: Vec<Range<Duration>>,
    /// Of a node that had served, until it ran again or may have been given up.
    failures: Vec<(u64, Range<Duration>)>,
    /// By node: when requests may not have reached it, or the leader may have expired it.
    absences: BTreeMap<u64, Vec<Range<Duration>>>,
}

impl Availability {
    /// Records the nodes that are off or paused. Call it before [`note`](Self::note).
    pub fn note_failed(&mut self, now: Duration, failed: impl IntoIterator<Item = u64>) {
        let since = self.noted;
        for node in failed {
            let absence = self.absences.get(&node).and_then(|all| all.last());
            if absence.is_none_or(|it| it.end < since) {
                self.failures.push((node, since..since));
            }
            let mut failures = self.failures.iter_mut();
            if let Some((_, time)) = failures.find(|(of, time)| *of == node && time.end == since) {
                time.end = now.min(time.start + FAILOVER);
            }
        }
    }

    /// Records the time since the last call.
    pub fn note(&mut self, now: Duration, has_majority: bool, absent: impl IntoIterator<Item = u64>) {
        let since = std::mem::replace(&mut self.noted, now);
        if !has_majority {
            extend(&mut self.outages, since..now);
        }
        for node in absent {
            extend(
                self.absences.entry(node).or_default(),
                since..now + REJOINS_WITHIN,
            );
        }
    }

    /// `uses` are in order and do not overlap.
    pub(super) fn earliest_expiry(&self, created: Duration, ttl: Duration, uses: &[Use]) -> Duration {
        let mut expiry = self.after_idling(created, ttl);
        for Use { node, time, found } in uses {
            let mut absences = self.absences.get(node).into_iter().flatten();
            let absence = absences.find(|it| it.end > time.start);
            let until = absence.map_or(time.end, |it| it.start.clamp(time.start, time.end));
            let has_arrived_in_time = until > time.start && time.start < expiry;
            if has_arrived_in_time || *found == Presence::Exists {
                expiry = self.after_idling(until, ttl);
            }
        }
        expiry
    }

    fn after_idling(&self, since: Duration, ttl: Duration) -> Duration {
        let failures = self.failures.iter().map(|(_, time)| time);
        let mut all: Vec<_> = failures
            .filter(|it| !it.is_empty())
            .chain(&self.outages)
            .collect();
        all.sort_by_key(|it| it.start);
        let bounded = postponed(since, ttl, all).min(since + ttl + MARGIN);
        postponed(since, ttl, &self.outages).max(bounded)
    }
}

/// `outages` are in the order of their starts.
fn postponed<'a>(
    since: Duration,
    ttl: Duration,
    outages: impl IntoIterator<Item = &'a Range<Duration>>,
) -> Duration {
    let mut expiry = since + ttl;
    for outage in outages {
        if outage.end > since && outage.start < expiry {
            let length = outage.end - outage.start.max(since);
            let grace = (length.saturating_sub(UNNOTICED) * GRACE_FACTOR).min(GRACE_MAX);
            expiry = expiry.max(outage.end + grace);
        }
    }
    expiry
}

fn extend(spans: &mut Vec<Range<Duration>>, span: Range<Duration>) {
    match spans.last_mut() {
        Some(last) if last.end >= span.start => last.end = span.end,
        _ => spans.push(span),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// In seconds, for a stream that is created at 0 with a TTL of 3, and used once through node 1.
    fn expiry(availability: &Availability, time: Range<u64>, found: Presence) -> u64 {
        let time = Duration::from_secs(time.start)..Duration::from_secs(time.end);
        let uses = [Use { node: 1, time, found }];
        let expiry = availability.earliest_expiry(Duration::ZERO, Duration::from_secs(3), &uses);
        expiry.as_secs()
    }

    fn disturbed(time: Range<u64>, has_majority: bool) -> Availability {
        let mut availability = Availability::default();
        availability.note(Duration::from_secs(time.start), true, []);
        availability.note(Duration::from_secs(time.end), has_majority, [1]);
        availability
    }

    #[test]
    fn a_request_counts_until_its_answer_if_it_came_in_time_or_succeeded() {
        let calm = Availability::default();
        assert_eq!(expiry(&calm, 2..9, Presence::Gone), 12);
        assert_eq!(expiry(&calm, 4..9, Presence::Gone), 3);
        assert_eq!(expiry(&calm, 4..9, Presence::Exists), 12);
    }

    #[test]
    fn waiting_at_an_absent_node_does_not_count() {
        assert_eq!(expiry(&disturbed(5..8, true), 2..9, Presence::Gone), 8);
        assert_eq!(expiry(&disturbed(1..8, true), 2..9, Presence::Gone), 3);
    }

    #[test]
    fn an_outage_postpones_only_an_expiry_that_was_not_due() {
        assert_eq!(expiry(&disturbed(2..5, false), 0..1, Presence::Exists), 15);
        assert_eq!(expiry(&disturbed(2..50, false), 0..1, Presence::Exists), 80);
        assert_eq!(expiry(&disturbed(5..50, false), 0..1, Presence::Exists), 4);
    }

    #[test]
    fn a_failing_node_postpones_an_expiry_by_its_failover_and_grace_up_to_the_margin() {
        // From second 2 on, so many nodes fail for good, one each second.
        for (nodes, expiry_secs) in [(1, 6), (60, 44)] {
            let mut availability = Availability::default();
            for second in 1..70 {
                let (now, failed) = (Duration::from_secs(second), 3..=second.min(2 + nodes));
                availability.note_failed(now, failed.clone());
                availability.note(now, true, failed);
            }
            assert_eq!(expiry(&availability, 0..1, Presence::Exists), expiry_secs);
        }
    }
}
