//! The version of the cluster that the fields of a command need, where it got some later than itself.

use millrace_api::config::{Cipher, Patch};
use millrace_api::name::ClassName;

use super::{
    BeginImport, ChangeQueues, ChangeRoster, Command, CommitFlush, CommitMerge, CompleteMove, CreateBasin,
    CreateStream, CreateWatch, DeactivateStream, DeactivateStreams, EndImport, FinishFork, ForgetRevocation,
    IssueToken, MirrorAccount, QueueChange, ReconfigureBasin, ReconfigureStream, RecordUsage, RevokeToken,
    RevokeTokenTree, SetAccount, SetUptime, UnpackChain,
};
use crate::version::{Feature, Version};

impl CreateBasin {
    pub fn fields_need(&self) -> Version {
        let encrypts = self.config.stream_cipher.is_some();
        needed_if(Feature::ClassNames, self.class_name.is_some())
            .max(needed_if(Feature::Encryption, encrypts))
    }
}

impl ReconfigureBasin {
    pub fn fields_need(&self) -> Version {
        let encrypts = matches!(self.change.stream_cipher, Patch::Set(_));
        needed_if(Feature::ClassNames, self.class_name.is_some())
            .max(needed_if(Feature::Encryption, encrypts))
    }
}

impl CreateStream {
    pub fn fields_need(&self) -> Version {
        needed_if(Feature::ClassNames, self.class_name.is_some())
    }
}

impl ReconfigureStream {
    pub fn fields_need(&self) -> Version {
        needed_if(Feature::ClassNames, self.class_name.is_some())
            .max(needed_if(Feature::EmptyTimerReset, self.now_ms.is_some()))
    }
}

impl RecordUsage {
    pub fn fields_need(&self) -> Version {
        needed_if(Feature::AccruedStorage, self.second > 0)
    }
}

impl IssueToken {
    pub fn fields_need(&self) -> Version {
        if self.token.issuers.is_empty() && self.quotas.is_empty() {
            Version::FIRST
        } else {
            Feature::Quotas.since()
        }
    }
}

impl CommitFlush {
    pub fn fields_need(&self) -> Version {
        let mut producers = self.streams.iter().flat_map(|it| &it.producers);
        needed_if(
            Feature::DurableStreams,
            self.streams
                .iter()
                .any(|it| it.fencing.closed_at.is_some() || it.producers.is_some()),
        )
        .max(needed_if(
            Feature::KeyChecks,
            producers.any(|it| it.key_check.is_some()),
        ))
        .max(needed_if(
            Feature::QueueSkips,
            self.streams.iter().any(|it| !it.commands.is_empty()),
        ))
    }
}

impl DeactivateStream {
    pub fn fields_need(&self) -> Version {
        needed_if(Feature::DurableStreams, self.fencing.closed_at.is_some())
    }
}

impl DeactivateStreams {
    pub fn fields_need(&self) -> Version {
        needed_if(
            Feature::DurableStreams,
            self.streams.iter().any(|it| it.fencing.closed_at.is_some()),
        )
    }
}

impl CompleteMove {
    pub fn fields_need(&self) -> Version {
        needed_if(Feature::DurableStreams, self.fencing.closed_at.is_some())
    }
}

impl BeginImport {
    pub fn fields_need(&self) -> Version {
        needed_if(Feature::DurableStreams, self.json)
    }
}

impl EndImport {
    pub fn fields_need(&self) -> Version {
        needed_if(Feature::DurableStreams, self.durable.is_some())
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
    }
}

impl ChangeQueues {
    pub fn fields_need(&self) -> Version {
        let needs = self.items.iter().map(|item| match &item.change {
            QueueChange::Claim { job_len, .. } => needed_if(Feature::QueueJobEnds, *job_len > 0),
            QueueChange::Ack { tail, .. } | QueueChange::Fail { tail, .. } => {
                needed_if(Feature::QueueJobEnds, tail.is_some())
            }
            QueueChange::Seek { expected, .. } => needed_if(Feature::ConditionalSeeks, expected.is_some()),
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

impl Command {
    /// The storage class that it asks for, if that is none of those that version 1 of the cluster can keep.
    pub fn class_name(&self) -> Option<&ClassName> {
        match self {
            Command::CreateBasin(c) => c.class_name.as_ref(),
            Command::ReconfigureBasin(c) => c.class_name.as_ref(),
            Command::CreateStream(c) => c.class_name.as_ref(),
            Command::ReconfigureStream(c) => c.class_name.as_ref(),
            _ => None,
        }
    }

    /// The cipher that it has a basin give its streams. Members of version 1 of the cluster would store their records in
    /// clear.
    pub fn cipher(&self) -> Option<Cipher> {
        match self {
            Command::CreateBasin(c) => c.config.stream_cipher,
            Command::ReconfigureBasin(c) => match c.change.stream_cipher {
                Patch::Set(cipher) => Some(cipher),
                Patch::Keep | Patch::Clear => None,
            },
            _ => None,
        }
    }
}
