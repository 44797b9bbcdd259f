//! Judges the series `false-alarm`, whose faults are no reason for a failover.
//!
//! While all machines are only suspended together, no node expires. While a majority hears the leader, there is no election.

use std::time::Duration;

use millrace_api::id::Incarnation;
use millrace_raft::group::Meta;

use crate::faults::{Faults, Kind};

/// Longer than a suspect's silence, and shorter than the election timeout.
pub const STALL: Duration = Duration::from_millis(2_500);
/// A new cluster may still hand its leadership over.
pub const SETTLES_WITHIN: Duration = Duration::from_secs(2);

#[derive(Default)]
pub struct FalseAlarms {
    /// The term and the registrations before the first fault.
    before: (u64, Vec<Incarnation>),
}

impl FalseAlarms {
    pub fn check(&mut self, meta: &Meta, faults: &Faults) -> anyhow::Result<()> {
        let living = meta.state().nodes()?.into_iter().filter(|it| !it.expired);
        let (term, living) = (
            meta.metrics().term,
            Vec::from_iter(living.map(|it| it.incarnation)),
        );
        if !faults.has_begun(Kind::Stall) {
            self.before = (term, living);
            return Ok(());
        }
        anyhow::ensure!(
            term == self.before.0,
            "term {term} has begun, although a majority hears the leader"
        );
        anyhow::ensure!(
            living == self.before.1 || faults.has_begun(Kind::Refuse),
            "a node has expired, although all were suspended together"
        );
        Ok(())
    }
}
