//! The health conditions and metrics of an account.

use std::sync::Arc;

use millrace_server_base::lifecycle::condition::{
    ACCOUNT_DETACHED, ACCOUNT_LOST, BASIN_DISOWNED, HOME_UNREACHABLE, LOCATION_UNREACHABLE, Rule,
};
use millrace_server_base::metrics::{Registry, Samples};

use super::{Clusters, Pool};

/// What a leader's tasks can fail at.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Problem {
    Mirror,
    Reports,
    Members,
    Disowned,
}

impl Clusters {
    /// `None` resolves it.
    pub(crate) fn report(&self, problem: Problem, why: Option<String>) {
        match why {
            Some(why) => self.problems.lock().insert(problem, why),
            None => self.problems.lock().remove(&problem),
        };
    }

    pub(crate) fn problem(&self, problem: Problem) -> Option<String> {
        self.problems.lock().get(&problem).cloned()
    }

    pub fn conditions(&self) -> Vec<(&'static Rule, String)> {
        let rule = |problem: &Problem| match problem {
            Problem::Mirror | Problem::Reports => &HOME_UNREACHABLE,
            Problem::Members => &LOCATION_UNREACHABLE,
            Problem::Disowned => &BASIN_DISOWNED,
        };
        let mut found = Vec::from_iter(
            self.problems
                .lock()
                .iter()
                .map(|(problem, why)| (rule(problem), why.clone())),
        );
        found.dedup_by_key(|(rule, _)| rule.name);
        if let Ok(membership) = self.membership() {
            let rule = if membership.serves() {
                &ACCOUNT_DETACHED
            } else {
                &ACCOUNT_LOST
            };
            found.extend(membership.problem().map(|why| (rule, why.to_owned())));
        }
        found
    }

    pub fn register(self: &Arc<Self>, registry: &mut Registry) {
        let mut metrics = registry.computed(self.clone());
        let help = "Changes to the account's tokens, basins and locations that this node has applied";
        metrics.gauge_if_known("account_revision", help, |it| {
            Some(it.account().ok()??.cursor.revision)
        });
        let help = "Time since this member cluster recorded contact with its home; up to a minute is normal";
        metrics.gauge_if_known("account_sync_age_seconds", help, |it| {
            let account = it.account().ok()?.filter(|it| it.is_member())?;
            Some(it.since(account.synced_at_ms).as_secs())
        });
        let help = "Requests for another location that this node has received";
        metrics.counters("location_requests", help, |it| {
            it.samples(|pool| pool.forwarded.get())
        });
        let help = "Requests for another location that could not be forwarded, or broke off";
        metrics.counters("location_failures", help, |it| {
            it.samples(|pool| pool.failures.get())
        });
        let help = "Memory held by request bodies that are being forwarded to a location";
        metrics.gauges("location_memory_bytes", help, |it| {
            it.samples(|pool| pool.budget.used() as u64)
        });
    }

    fn samples(&self, read: fn(&Pool) -> u64) -> Samples<u64> {
        let Ok(Some(account)) = self.account() else {
            return Vec::new();
        };
        let others = account
            .roster
            .clusters
            .iter()
            .filter(|it| it.location != account.location);
        others
            .map(|it| {
                (
                    vec![("location", it.location.to_string())],
                    read(&self.pool_at(&it.url)),
                )
            })
            .collect()
    }
}
