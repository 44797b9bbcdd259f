//! The version of the cluster that the fields of a command need, where it got some later than itself.

use super::{
    ChangeQueues, ChangeRoster, CommitFlush, CommitMerge, CreateWatch, FinishFork, ForgetProducers,
    ForgetRevocation, MirrorAccount, QueueChange, ReconfigureStream, RecordUsage, RevokeToken,
    RevokeTokenTree, SetAccount, SetUptime, UnpackChain,
};
use crate::version::{Feature, Version};

impl RecordUsage {
    pub fn fields_need(&self) -> Version {
        needed_if(Feature::AccruedStorage, self.second > 0)
    }
}

impl CommitFlush {
    pub fn fields_need(&self) -> Version {
        let mut producers = self.streams.iter().flat_map(|it| &it.producers);
        needed_if(Feature::KeyChecks, producers.any(|it| it.key_check.is_some())).max(needed_if(
            Feature::QueueSkips,
            self.streams.iter().any(|it| !it.commands.is_empty()),
        ))
    }
}

impl CommitMerge {
    pub fn fields_need(&self) -> Version {
        needed_if(Feature::Erasure, self.read_at_ms.is_some() || self.omits_trimmed)
    }
}

impl UnpackChain {
    pub fn fields_need(&self) -> Version {
        needed_if(Feature::Erasure, self.for_erasure)
    }
}

impl SetUptime {
    pub fn fields_need(&self) -> Version {
        let by_class = [&self.uptime.standard, &self.uptime.express];
        needed_if(
            Feature::ClassUptime,
            by_class.iter().any(|it| !it.periods.is_empty()),
        )
    }
}

impl CreateWatch {
    pub fn fields_need(&self) -> Version {
        let watch = &self.watch;
        needed_if(
            Feature::WatchTenants,
            watch.creator.is_some() || watch.is_without_deletions,
        )
        .max(needed_if(Feature::Queues, watch.is_queue()))
        .max(needed_if(Feature::Alarms, !watch.suffix.is_empty()))
    }
}

impl ReconfigureStream {
    pub fn fields_need(&self) -> Version {
        needed_if(Feature::Alarms, self.max_attempts.is_some())
    }
}

impl ChangeQueues {
    pub fn fields_need(&self) -> Version {
        let needs = self.items.iter().map(|item| match &item.change {
            QueueChange::Ack {
                alarm_ms: Some(_), ..
            }
            | QueueChange::Fail {
                delay_ms: Some(_), ..
            }
            | QueueChange::Seek {
                alarm_ms: Some(_), ..
            }
            | QueueChange::Seek { force: true, .. } => Feature::Alarms.since(),
            QueueChange::Claim { worker, .. } if !worker.is_empty() => Feature::Alarms.since(),
            QueueChange::Claim { job_len, .. } => needed_if(Feature::QueueJobEnds, *job_len > 0),
            QueueChange::Ack { tail, .. } | QueueChange::Fail { tail, .. } => {
                needed_if(Feature::QueueJobEnds, tail.is_some())
            }
            QueueChange::Seek { expected, .. } => needed_if(Feature::ConditionalSeeks, expected.is_some()),
            QueueChange::Release { keeps_turn, .. } => needed_if(Feature::KeptTurns, *keeps_turn),
            QueueChange::Skip { .. } => Feature::QueueSkips.since(),
            _ => Version::FIRST,
        });
        needs.max().unwrap_or(Version::FIRST)
    }
}

impl FinishFork {
    pub fn fields_need(&self) -> Version {
        needed_if(Feature::Queues, self.body_from.is_some())
    }
}

impl ForgetProducers {
    pub fn fields_need(&self) -> Version {
        needed_if(Feature::TakeoverLosses, self.takeover.is_some())
    }
}

impl RevokeToken {
    pub fn fields_need(&self) -> Version {
        needed_if(Feature::AccountActors, self.by.is_some())
    }
}

impl RevokeTokenTree {
    pub fn fields_need(&self) -> Version {
        needed_if(Feature::AccountActors, self.by.is_some())
    }
}

impl ForgetRevocation {
    pub fn fields_need(&self) -> Version {
        needed_if(Feature::AccountActors, self.revocation.by.is_some())
    }
}

impl ChangeRoster {
    pub fn fields_need(&self) -> Version {
        self.roster.fields_need()
    }
}

impl MirrorAccount {
    pub fn fields_need(&self) -> Version {
        self.roster.fields_need()
    }
}

impl SetAccount {
    pub fn fields_need(&self) -> Version {
        let before = self.expected.as_ref().unwrap_or(&self.account);
        before.roster.fields_need().max(self.account.roster.fields_need())
    }
}

fn needed_if(feature: Feature, is_used: bool) -> Version {
    if is_used { feature.since() } else { Version::FIRST }
}
