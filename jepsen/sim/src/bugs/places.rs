//! The run that each bug is looked for with.

use millrace_api::bug::Bug;

use super::{GoesWrong, Setup};

pub(super) fn place(bug: Bug) -> Setup {
    use GoesWrong::{Drawn, Planned, Rounds, Series};
    let (workload, goes_wrong) = match bug {
        Bug::AckBeforeDurable => ("plain", Drawn("crash")),
        Bug::AckBeyondPrefix => ("sessions", Drawn("store-flaky,crash")),
        Bug::TailBeforeDurable => ("plain", Drawn("store-flaky")),
        Bug::ForeignNotFoundTrusted => ("recreate", Drawn("store-flaky,crash")),
        Bug::UploadUnchecked => ("plain", Drawn("store-flaky,crash")),
        Bug::ConditionOnDurable => ("matched", Drawn("store-slow")),
        Bug::RefusalBeforeDurable => ("matched", Drawn("store-flaky,crash")),
        Bug::ShownBeforeDurable => ("followers", Series("loss")),
        Bug::AckTailBeforeDurable => ("plain", Drawn("store-slow")),
        Bug::LeaseFromGrant => ("watched", Series("slow-grant")),
        Bug::FollowedFromFirst => ("watched", Rounds("refuse:leader:2-3.5", 4.0)),
        Bug::TimestampForgotten => ("resting", Drawn("crash")),
        Bug::RestUnremembered => ("resting", Series("absence")),
        Bug::DeletedByName => ("recreate", Series("far-behind")),
        Bug::GoneUntold => ("retention", Series("behind")),
        Bug::AnswerWithoutLease => ("many", Drawn("partition,hold")),
        // Whoever was the leader and an owner hears neither of the next leader nor, from the store, of the next owner.
        Bug::GrantUnconfirmed => ("many", Planned("hold:leader:1-9,store-hold:leader:1-9")),
        Bug::ExpireEarly
        | Bug::SuspectExpiredAtOnce
        | Bug::AnswerOnLongLease
        | Bug::HeldByEarlierGrant
        | Bug::FirstReadAsFollower => ("watched", Series("suspicion")),
        Bug::ShortWaitBeforeVersion => ("watched", Drawn("release,refuse")),
        Bug::OwnStallCounts | Bug::OneVoterElects => ("plain", Series("false-alarm")),
        Bug::OwnerReplaced => ("watched", Series("handover")),
        Bug::CondemnedGranted => ("watched", Planned(OWNER_SPEAKS_AGAIN)),
        Bug::OneVoterCounts => ("watched", Rounds(LEADER_IS_HEARD_BY_ONE, 5.0)),
        Bug::UnknownAsRefused => ("many", Rounds(ANSWERS_ARE_LOST, 4.0)),
        Bug::TokenForgotten => ("fenced", Drawn("crash")),
        Bug::TrimForgotten => ("trims", Drawn("crash")),
        // It shows at a takeover whose last portion has no fence.
        Bug::PortionWithoutCommands => (
            "fenced",
            Planned("crash:owner:2-3,crash:owner:6-7,crash:owner:10-11,crash:owner:14-15"),
        ),
        // The owner ends, and its successor is there before the store hears of what it wrote.
        Bug::TrimBeforeDurable => (
            "trims",
            Planned("store-hold:owner:1-9,crash:owner:2-3,store-hold:owner:11-19,crash:owner:12-13"),
        ),
        Bug::TimestampFromClock => ("plain", Drawn("clock-step")),
        Bug::ResendSequenced => ("sessions", Drawn("hold,crash")),
        Bug::WritersForgotten => ("sessions", Drawn("hold,crash")),
        Bug::RestUnflushed => ("many", Drawn("crash")),
        Bug::DormantUnconfirmed => ("many", Drawn("hold")),
        Bug::NameKeptAfterPurge | Bug::OpenedUnnoticed => ("plain", Drawn("none")),
        Bug::MissUnconfirmed => ("recreate", Drawn("hold")),
        Bug::AnsweredAfterMove => ("plain", Drawn("move")),
        Bug::RoomBeforeLock | Bug::OneAppendRoom | Bug::UnreachableKeeps | Bug::StalledKeeps => {
            ("plain", Series("pressure"))
        }
        Bug::StartingLeads | Bug::UnprobedOwns | Bug::CrashLoopOwns | Bug::WrongAddressKept => {
            ("plain", Series("unwell"))
        }
        Bug::JoinedAckFromStart => ("mixed", Drawn("hold-clients")),
        Bug::ResentAsRefused => ("mixed", Series("handover")),
        Bug::AnsweredUndecided | Bug::VoidFramesReplayed => ("sessions", Rounds(OFFERS_GO_VOID, 4.0)),
        Bug::WithdrawnOfferCompleted => ("mixed", Rounds(DECISIONS_ARE_LATE, 5.0)),
        Bug::CompletedFromAnyEpoch => ("mixed", Rounds("hold@asked:source:1-5,moves:owner:1-2", 5.0)),
        Bug::CompletedToAnyEpoch => ("mixed", Rounds(TARGETS_END_BEFORE_THE_DECISION, 4.0)),
        Bug::ResumedUndecided => ("plain", Rounds("hold@moved:source:1-3.8,moves:owner:1-2", 4.0)),
        Bug::AnsweredAfterAsking => ("watched", Rounds("hold@moved:source:1-2.4,moves:owner:1-2", 2.0)),
        Bug::WithdrawnInAnyEpoch | Bug::UndecidedAsRefused => (
            "plain",
            Rounds(
                "segment-hold@offered:source:1-1.4,hold@asked:target:1-5.5,moves:owner:1-2,moves:leader:4.5-5.5",
                6.0,
            ),
        ),
        Bug::CompletedWithoutWriters => ("mixed", Rounds(TARGETS_DIE_WITHOUT_A_CHUNK, 4.0)),
        Bug::CheckpointPastUndecided => (
            "many",
            Rounds("segment-hold@offered:source:1-2.7,moves:owner:1-2", 2.5),
        ),
        Bug::CutOfAnyOffer => (
            "mixed",
            Rounds("hold@cut:source+target:1-3,moves:owner:1-3.4", 3.0),
        ),
        Bug::CutWithoutWriters => ("sessions", Series("calm")),
        Bug::CutOfDurableState => ("fenced", Series("speculation")),
        Bug::DeletedStaysOpen => ("recreate", Drawn("none")),
        Bug::SealSkipped => ("plain", Drawn("hold,partition")),
        Bug::ExistsIsLanded => ("plain", Drawn("hold,partition")),
        Bug::EndOneEarly => ("plain", Drawn("crash")),
        Bug::ReleasedOneEarly => ("plain", Drawn("restart-rolling")),
        Bug::SealedNotReplayed => ("plain", Drawn("crash")),
        Bug::LogNotSynced => ("recreate", Drawn("power-loss-all")),
        // The other copies hide what one node alone loses.
        Bug::DiskNotSynced => ("plain", Drawn("power-loss-all")),
        Bug::UnansweredWriteAsDone => ("plain", Drawn("partition,crash")),
        Bug::ReadIndexLocal => ("recreate", Drawn("hold,partition")),
        Bug::EntryDropped => ("recreate", Drawn("hold,crash")),
        // What one zone alone has is lost when the owner is, and then the zone.
        Bug::DurableBelowQuorum => (
            "plain",
            Planned("zones-dark:1:1-4,crash:owner:3.5-4.5,zone-dark:1:4-14"),
        ),
        Bug::FlushBeyondDurable => ("plain", Drawn("crash")),
        Bug::ChunksGoBeforeCommit => ("plain", Drawn("hold,crash")),
        Bug::OwnFlushMovesCheckpoint | Bug::FlushesSideBySide => ("many", Series("speculation")),
        Bug::CommitBeforeChunks => ("sessions", Rounds(SOURCES_DIE_WITHOUT_A_CHUNK, 3.0)),
        Bug::WaitingUncounted => ("skewed", Drawn("none")),
        Bug::FlushOfAnyEpoch => ("plain", Planned(OWNER_COMES_BACK)),
        Bug::UnnamedSwept => ("plain", Rounds(COMMITS_ARE_LATE, 3.2)),
        Bug::SealsSwept => ("watched", Planned(OWNER_WAKES_LATE)),
        Bug::RetiredWithStreams | Bug::ReopenedAsNew | Bug::RetiredWithoutHeir => {
            ("many", Series("retirement"))
        }
        Bug::RetiredSealsSwept => ("watched", Series("retirement")),
        Bug::CreatedBesideRetired => ("many", Drawn("retire,worker")),
        Bug::MergeUnmarked | Bug::MarkNotInherited | Bug::FrameUncut | Bug::PackedUnmarked => {
            ("plain", Drawn("none"))
        }
        Bug::PackedSwept => ("plain", Drawn("none")),
        Bug::RetainedTooShort | Bug::DeletedUnlessEmpty => ("retention", Drawn("none")),
        Bug::DueNotMoved => ("plain", Drawn("none")),
        Bug::TrimmedStillStored => ("trims", Drawn("none")),
        Bug::StreamIdReused => ("recreate", Drawn("hold,crash")),
        Bug::CommandTooNew | Bug::RowTooNew | Bug::FinalizedUnasked | Bug::WayBackOpen => {
            ("plain", Drawn("release"))
        }
        Bug::TokenUnasked | Bug::LinkAnyStream | Bug::LinkForEver => ("plain", Drawn("hold,partition")),
        // It knows a token that is revoked while it is cut off.
        Bug::TokensForEver => ("plain", Planned("hold:follower:1-9,hold:follower:11-19")),
        Bug::ImportOpen
        | Bug::ImportBasinOpen
        | Bug::ImportEndedAnywhere
        | Bug::ImportEndedActive
        | Bug::ImporterAfterEnd => ("plain", Drawn("pause,crash")),
        Bug::UsageTwice => ("plain", Drawn("membership,lag")),
        Bug::RateUnshared | Bug::IssuerUnchecked | Bug::SecurityOwn => ("plain", Drawn("none")),
        Bug::EmptyFrame => ("lagging", Planned("hold:follower:1-14")),
        Bug::BucketAppliedBeforeStored => ("recreate", Series("late-create")),
        Bug::BucketCreatesOverlap => ("recreate", Drawn("store-flaky")),
        Bug::BucketStatesNotListed => ("recreate", Series("slow-start")),
        Bug::BucketExistsIsOwn => ("recreate", Series("late-create")),
        Bug::BucketLeaseFromRetry | Bug::BucketProbeOneSlot => ("many", Series("lost-answer")),
        Bug::BucketTakeoverDeleted
        | Bug::BucketLeaseNotAwaited
        | Bug::BucketStoppedEarly
        | Bug::BucketReadsWithoutLease => ("watched", Series("succession")),
        Bug::BackupUnflushed
        | Bug::BackupSkipsPacked
        | Bug::RestoreReusesEpochs
        | Bug::RestoreKeepsCheckpoint
        | Bug::RestoreKeepsOffsets
        | Bug::RestoreBasinUncounted => ("plain", Drawn("none")),
        // The follower knows none of the streams.
        Bug::BackupFromStaleReplica => ("resting", Planned("hold:follower:0-14")),
        Bug::BackupSkipsGone => ("retention", Drawn("none")),
        Bug::PruneBesideBackup | Bug::PruneUnfenced | Bug::PruneFilesFirst | Bug::BackupTrustsCondemned => {
            ("retention", Drawn("none"))
        }
        // The second one comes before the owner's successor has ended its epoch, or before the third zone is repaired.
        Bug::RelocatedUnsettled => (
            "plain",
            Planned("crash:owner:1.9-6,zone-relocated:1:2-2.1,zone-relocated:2:2.3-2.4"),
        ),
        Bug::RelocatedOnlyCopy => (
            "plain",
            Planned("zone-dark:3:0.5-6,zone-relocated:1:5.9-6,zone-relocated:2:6.1-6.2"),
        ),
        Bug::WorkerVotes | Bug::WorkerDeletesUnclaimed => ("watched", Series("scaling")),
        Bug::RecoveryAdoptsVoid | Bug::RecoveryDropsSpeculative | Bug::RecoveryTrustsTentative => {
            ("watched", Drawn("none"))
        }
        Bug::SweepsOnWorkers => ("many", Drawn("worker,crash")),
        Bug::ShareWithoutChannel => ("plain", Series("scaling")),
        Bug::CacheAbsenceBelieved | Bug::CacheStoreUnchecked => ("followers", Drawn("cache,moves")),
        Bug::LocationIgnored => ("plain", Drawn("zone-relocated")),
        Bug::RecoveryUnfenced
        | Bug::FenceUnwatched
        | Bug::RecoveryEpochsReused
        | Bug::RecoveryEpochsUnread
        | Bug::RecoveryFlushesUnread => ("many", Drawn("none")),
        Bug::FirstAppendOvertaken
        | Bug::UnflushedCreationRemoved
        | Bug::RefusalAdvancesProducer
        | Bug::ProducersAhead
        | Bug::ProducersBehind
        | Bug::CloseLostAtRest
        | Bug::RenewalUncommitted
        | Bug::PurgeTakesName => ("durable", Drawn("none")),
        Bug::PostInTwoChunks | Bug::DuplicateBeforeDurable | Bug::ClosedBeforeTail => {
            ("durable", Drawn("store-slow"))
        }
        Bug::StampsNotReplayed | Bug::CloseNotReplayed | Bug::CloseTrimmed => ("durable", Drawn("crash")),
        Bug::CutWithoutProducers | Bug::CutWithoutClose => ("durable", Series("calm")),
        Bug::LoneClockTrusted => ("plain", Series("wrong-clock")),
        Bug::OutageCountsAsIdle => ("plain", Series("outage")),
        Bug::WaitingIsNotUse | Bug::BacklogExpires | Bug::ExpiryUncommitted => {
            ("plain", Series("slow-commit"))
        }
        Bug::NameReusedEarly | Bug::ForkSkipsTrimmed => ("durable", Series("behind")),
        // The leader dies while its events wait for the store.
        Bug::OutboxForgottenEarly => ("plain", Rounds("store-down:1:1-2.5,crash-all:1:2.4-2.8", 5.0)),
        Bug::EventWhileUndecided => ("sessions", Rounds(OFFERS_GO_VOID, 4.0)),
        Bug::OverflowKeepsEpoch => ("plain", Drawn("crash")),
        Bug::QueueRowAtNewTail
        | Bug::QueueStaleLease
        | Bug::QueueAheadDeleted
        | Bug::QueueWakeLost
        | Bug::QueueRemovalUncounted
        | Bug::QueueRetriesWholeJob
        | Bug::QueueStalledAckIsFree
        | Bug::QueueRestoreKeepsTag
        | Bug::QueueFlushDropsAlarm
        | Bug::QueueSeekDropsAlarm
        | Bug::QueueRestoreDropsAlarm
        | Bug::QueueAlarmConsumedEarly
        | Bug::QueueAlarmPostponed
        | Bug::QueueExtendMovesSince
        | Bug::QueueAlarmJobAcked
        | Bug::QueueForcedLeaseCommits
        | Bug::QueueWakeIgnoresSuffix
        | Bug::QueueRestoreKeepsPosition
        | Bug::QueueRecoveryWithoutRow => ("plain", Drawn("none")),
        Bug::QueueReadByName => ("plain", Rounds("hold:3:1-1.7,hold:3:2-2.7,hold:3:3-3.7", 3.0)),
        Bug::NameFreedWhileDeleting
        | Bug::MirrorDropsBasin
        | Bug::CopyKeepsTokens
        | Bug::HomeUnasked
        | Bug::ForwardedNotApplied
        | Bug::RemovedServesAtStart
        | Bug::OlderMemberJoins
        | Bug::RestoreStaysJoined => ("locations", GoesWrong::Locations),
        Bug::SealIsStale
        | Bug::SealInOneZone
        | Bug::AdoptNothing
        | Bug::AdoptInPlace
        | Bug::TakeoverAsksCache
        | Bug::AdoptOnlyFirst
        | Bug::AdoptOnlyLast
        | Bug::EndBeforeAdopted
        | Bug::BlankZoneCounts => {
            return Setup {
                workload: None,
                class: "express",
                standalone: false,
                haste: false,
                tenants: false,
                goes_wrong: Drawn(""),
                besides: "",
                pause_ms: None,
                patience_ms: None,
                seconds: None,
            };
        }
    };
    let is_of_erasure = matches!(
        bug,
        Bug::MergeUnmarked | Bug::MarkNotInherited | Bug::FrameUncut | Bug::PackedUnmarked
    );
    Setup {
        workload: Some(workload),
        class: match bug {
            Bug::DurableBelowQuorum
            | Bug::DiskNotSynced
            | Bug::UnansweredWriteAsDone
            | Bug::RelocatedUnsettled
            | Bug::RelocatedOnlyCopy
            | Bug::LocationIgnored => "express",
            _ => "standard",
        },
        standalone: bug.name().starts_with("bucket-")
            || matches!(bug, Bug::ForeignNotFoundTrusted | Bug::JoinedAckFromStart),
        haste: is_of_erasure
            || matches!(
                bug,
                Bug::FlushBeyondDurable
                    | Bug::ChunksGoBeforeCommit
                    | Bug::SealsSwept
                    | Bug::RetiredSealsSwept
                    | Bug::CheckpointPastUndecided
                    | Bug::WithdrawnOfferCompleted
                    | Bug::WaitingUncounted
                    | Bug::SweepsOnWorkers
                    | Bug::ShareWithoutChannel
                    | Bug::CacheAbsenceBelieved
                    | Bug::CacheStoreUnchecked
                    | Bug::UnnamedSwept
                    | Bug::PackedSwept
                    | Bug::RetainedTooShort
                    | Bug::DeletedUnlessEmpty
                    | Bug::GoneUntold
                    | Bug::BackupSkipsPacked
                    | Bug::PruneBesideBackup
                    | Bug::PruneUnfenced
                    | Bug::PruneFilesFirst
                    | Bug::BackupTrustsCondemned
            ),
        tenants: matches!(
            bug,
            Bug::TokensForEver
                | Bug::TokenUnasked
                | Bug::LinkAnyStream
                | Bug::LinkForEver
                | Bug::UsageTwice
                | Bug::RateUnshared
                | Bug::IssuerUnchecked
                | Bug::SecurityOwn
                | Bug::ImportOpen
                | Bug::ImportBasinOpen
                | Bug::ImportEndedAnywhere
                | Bug::ImportEndedActive
                | Bug::ImporterAfterEnd
                | Bug::RestoreBasinUncounted
        ),
        goes_wrong,
        besides: match bug.name().split('-').next() {
            _ if is_of_erasure => " --erasure true",
            _ if bug == Bug::RelocatedOnlyCopy => " --layout zones",
            _ if matches!(bug, Bug::DiskNotSynced | Bug::UnansweredWriteAsDone) => " --layout disks",
            _ if matches!(
                bug,
                Bug::DueNotMoved | Bug::TrimmedStillStored | Bug::NameKeptAfterPurge | Bug::OpenedUnnoticed
            ) =>
            {
                " --lifetimes true"
            }
            _ if bug == Bug::PortionWithoutCommands => " --tight true",
            _ if is_of_a_recovery_after_moves(bug) => " --recover true --elastic true",
            _ if matches!(
                bug,
                Bug::QueueRestoreKeepsPosition | Bug::QueueRestoreKeepsTag | Bug::QueueRestoreDropsAlarm
            ) =>
            {
                " --queues true --backups true"
            }
            _ if bug == Bug::QueueRecoveryWithoutRow => " --queues true --recover true",
            Some("queue") => " --queues true",
            Some("backup" | "prune" | "restore") => " --backups true",
            Some("recovery" | "fence") => " --recover true",
            Some("outbox" | "event" | "overflow") => " --watches true",
            _ => "",
        },
        pause_ms: match bug {
            // Streams that are first used while a node does not hear of it, or that nobody uses for a while.
            Bug::DormantUnconfirmed | Bug::RestUnflushed => Some(400),
            Bug::BackupSkipsGone => Some(200),
            Bug::RecoveryTrustsTentative | Bug::UnknownAsRefused => Some(10),
            Bug::OwnerReplaced
            | Bug::ExpireEarly
            | Bug::CondemnedGranted
            | Bug::GrantUnconfirmed
            | Bug::OneVoterCounts
            | Bug::FollowedFromFirst => Some(20),
            _ => None,
        },
        patience_ms: match bug {
            // The append has to be waiting still when the target hears that its epoch is over.
            Bug::WithdrawnInAnyEpoch | Bug::UndecidedAsRefused => Some(12_000),
            Bug::UnknownAsRefused => Some(6_000),
            // Whoever waits for the former owner does not append through the next one while both answer.
            Bug::ExpireEarly | Bug::CondemnedGranted => Some(300),
            Bug::OwnerReplaced | Bug::OneVoterCounts | Bug::FollowedFromFirst => Some(200),
            // Otherwise all clients soon wait for the survivor, and the streams that move have no appends.
            Bug::RecoveryAdoptsVoid | Bug::RecoveryDropsSpeculative => Some(300),
            Bug::RecoveryTrustsTentative => Some(200),
            _ => None,
        },
        seconds: is_of_a_recovery_after_moves(bug).then_some(1),
    }
}

fn is_of_a_recovery_after_moves(bug: Bug) -> bool {
    matches!(
        bug,
        Bug::RecoveryAdoptsVoid | Bug::RecoveryDropsSpeculative | Bug::RecoveryTrustsTentative
    )
}

/// What is special about a bug.
pub(super) fn note(bug: Bug) -> Option<&'static str> {
    match bug {
        Bug::RestUnflushed => Some(
            "Breaks two rules, because one alone shows nothing: the owner waits for the flush, and metadata \
             refuse to deactivate a stream that is not flushed.",
        ),
        Bug::PortionWithoutCommands => Some(
            "Breaks two rules, as earlier releases did: each commit has the effect of its commands, and a takeover \
             applies those of flushed records too. An invariant finds it: clients notice only if the owner ends \
             between two commits.",
        ),
        Bug::VoidFramesReplayed => Some(
            "Breaks two rules, because a void frame's position mostly gives it away: a replay goes by the \
             streamlet, and it skips what is flushed.",
        ),
        Bug::CompletedWithoutWriters => Some(
            "Breaks two rules, because one alone only ends sessions: the metadata have the writers, and an \
             unknown writer begins with its first input.",
        ),
        Bug::CompletedFromAnyEpoch | Bug::WithdrawnInAnyEpoch => Some(
            "Breaks two rules, because the new owner reacts first when its replica shows the end of an epoch.",
        ),
        Bug::CutOfAnyOffer => Some(
            "Breaks two rules, because one alone only delays the move: a cut names its offer, and the next one \
             waits until the first is decided.",
        ),
        Bug::SealIsStale => Some(
            "Breaks two rules, because one alone shows nothing: only the current owner ends an epoch, and an \
             end that was recorded stays.",
        ),
        Bug::CondemnedGranted => Some(
            "The rule matters between a proposal and its commit, a few milliseconds that no seed hits. So the \
             group is slow to hear of it as well. `millrace-model lease --drop condemned-is-final` has every \
             order of these steps.",
        ),
        _ => None,
    }
}

/// The owner is given up, and heard again before the group knows of it. Then it is deaf once more, for less than a lease.
const OWNER_SPEAKS_AGAIN: &str = "hold:follower:1-3.7,hold:follower:4.7-9,store-hold:follower:4.7-9";

/// The leader is an owner, too. One voter alone hears it for a second longer, and then both suspect it.
const LEADER_IS_HEARD_BY_ONE: &str = "refuse:follower+leader:1-3.5,refuse:leader:2-3.5";

/// The leader gives the owner up while it waits for chunks that have landed without an answer. The store is well again when
/// the next owner comes.
const ANSWERS_ARE_LOST: &str = "store-flaky:1:1-2,refuse:follower+leader:1.8-2.6";

/// The source's flush stalls until the offer is withdrawn. The stream then moves there after all, and the target dies.
const OFFERS_GO_VOID: &str = "segment-hold@offered:source:1-3.6,moves:owner:1-3.8,crash:target:4-4.2";

/// The target has withdrawn the offer when the source's decision arrives, and its chunks are replayed. A slow flush takes
/// half of that time, because a longer silence would end the source's epoch.
const DECISIONS_ARE_LATE: &str =
    "segment-hold@cut:source:1-2.5,hold@asked:source+leader:1-3.9,moves:owner:1-1.2,crash:target:4.6-4.8";

/// The target has another epoch when the source's decision arrives, and its chunks are replayed again later.
const TARGETS_END_BEFORE_THE_DECISION: &str =
    "hold@asked:source+leader:1-2.5,moves:owner:1-1.5,crash:target:1.6-1.7,crash:target:3.4-3.6";

/// The move completes, and the metadata alone have the stream's writers.
const TARGETS_DIE_WITHOUT_A_CHUNK: &str = "chunk-cut@offered:target:1-2,hold-clients@offered:source:1-2,\
    crash@moved:target:1-1.9,crash@moved:source:1-1.9,moves:owner:1-1.5";

/// The move's flush lands and the source's last chunk does not.
const SOURCES_DIE_WITHOUT_A_CHUNK: &str =
    "chunk-cut@offered:source:1-2,crash@flushed:source:1-1.9,moves:owner:1-1.5";

/// The owner hears nothing, and its chunks come to the store when its epoch is over, flushed, and swept.
const OWNER_WAKES_LATE: &str = "hold:follower:1-14,store-hold:follower:1-11";

/// The owner's flush arrives when there is another owner, which has not flushed yet.
const OWNER_COMES_BACK: &str = "hold:follower:1-6,hold:follower:9-14,hold:follower:17-22";

/// Flushes that are written and wait to be named, almost until their owner is suspected.
const COMMITS_ARE_LATE: &str = "hold:follower:1-2.4,hold:follower:2.6-4";
