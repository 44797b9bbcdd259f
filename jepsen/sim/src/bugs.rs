//! Whether what is wrong would be found: every rule that can be broken is, and seeds are tried until somebody says so.
//!
//! Each bug is looked for where it can show: with the workload and the faults that it takes. What the faults are, when
//! they come, and everything else is up to the seed, as in any run.
//!
//! Some rules of the design have no bug here:
//!
//! - Two are held in two places, so that leaving out one of them shows nothing: that a stream is purged only when nobody
//!   answers for it, and that the current epoch alone deactivates a stream.
//! - Two have nothing to hold, because a stream changes its channel with all that is in no segment, and a flush passes over
//!   a streamlet that is not open any more: that a frame belongs to its stream by the id of the streamlet, and that a late
//!   flush brings no former fencing token back.
//! - Some of those for moves of streams take an order of steps within milliseconds that no seed hits. `millrace-model moves`
//!   has every order of them.
//! - Two of a forced recovery have unit tests: that it keeps unconfirmed log entries, which matters only for changes of
//!   metadata that no run with a recovery makes, and that it ignores chunks behind a seal.
//! - One takes more entries than a run has: that a snapshot of the metadata names the version of its state.

use std::fmt;
use std::ops::Range;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, ensure};
use millrace_api::bug::Bug;
use millrace_server::config::MetadataMode;
use parking_lot::Mutex;

use crate::{RunArgs, jobs};

/// Where a bug shows.
struct Setup {
    /// What runs: a cluster with this workload, or the log alone.
    workload: Option<&'static str>,
    class: &'static str,
    /// Whether it is a standalone node with its metadata in the store.
    standalone: bool,
    /// Whether nodes do in seconds what takes them hours.
    haste: bool,
    /// Whether others than those of the workload look at tokens, limits and usage.
    tenants: bool,
    goes_wrong: GoesWrong,
    /// Further options, each after a space.
    besides: &'static str,
    /// Mean pause of clients, if it is not the usual one.
    pause_ms: Option<u64>,
    /// When clients give up, if it is not as usual.
    patience_ms: Option<u64>,
}

enum GoesWrong {
    /// Faults of these kinds, drawn.
    Drawn(&'static str),
    /// This series of faults, which is drawn often enough by itself.
    Series(&'static str),
    /// These faults at these times: what it takes comes together rarely by itself.
    Planned(&'static str),
}

/// How bugs are looked for.
pub struct Search<'a> {
    pub seeds: Range<u64>,
    /// Bugs that are looked for at a time.
    pub jobs: usize,
    /// Every seed is run, to say how many of them find a bug.
    pub exhaustive: bool,
    /// Seeds draw what clients do and what goes wrong, whatever the bug.
    pub drawn: bool,
    pub args: &'a RunArgs,
}

/// What became of looking for one.
struct Row {
    bug: Bug,
    /// The first seed that found it, how many were tried, and what it said.
    found: Option<(u64, u64, String)>,
    /// Seeds that found it, of those that were tried to the end.
    hits: usize,
    tried: usize,
    took: Duration,
}

/// Prints of each bug the rule that it breaks, and the run that it is looked for with.
pub fn list(bugs: &[Bug]) {
    for bug in bugs {
        println!("{}: {}", bug.name(), bug.rule());
        println!("    {}", place(*bug));
        if let Some(note) = note(*bug) {
            println!("    {note}");
        }
    }
}

/// Looks for all of `bugs`; `true` if each was found.
pub fn run(bugs: &[Bug], how: &Search<'_>) -> anyhow::Result<bool> {
    ensure!(!how.seeds.is_empty(), "there are no seeds");
    let rows = Mutex::new(Vec::new());
    jobs::each(bugs, how.jobs, |bug| {
        let row = look(*bug, how)?;
        println!("{row}");
        rows.lock().push(row);
        Ok(())
    })?;
    let rows = rows.into_inner();
    let missed: Vec<_> = rows
        .iter()
        .filter(|row| row.found.is_none())
        .map(|row| row.bug.name())
        .collect();
    let mut tries: Vec<u64> = rows
        .iter()
        .filter_map(|row| Some(row.found.as_ref()?.1))
        .collect();
    tries.sort_unstable();
    let median = tries.get(tries.len() / 2).copied().unwrap_or(0);
    println!(
        "{} bugs, {} found, by {median} seeds in the median; not found: {missed:?}",
        rows.len(),
        tries.len()
    );
    Ok(missed.is_empty())
}

fn look(bug: Bug, how: &Search<'_>) -> anyhow::Result<Row> {
    let mut row = Row {
        bug,
        found: None,
        hits: 0,
        tried: 0,
        took: Duration::ZERO,
    };
    let place = place(bug);
    let first = how.seeds.start;
    // Others run the same seeds at the same time.
    let args = &how.args.below(bug.name());
    for seed in how.seeds.clone() {
        let (finding, took) = try_seed(bug, &place, seed, how.drawn, args)?;
        row.tried += 1;
        row.took += took;
        if let Some(finding) = finding {
            row.hits += 1;
            row.found.get_or_insert((seed, seed - first + 1, finding));
            if !how.exhaustive {
                break;
            }
        }
    }
    Ok(row)
}

impl Setup {
    /// What the run is told of its workload and its faults.
    fn args(&self, workload: &str) -> String {
        let (faults, which) = match self.goes_wrong {
            GoesWrong::Drawn(kinds) => ("--faults", kinds),
            GoesWrong::Series(name) => ("--faults none --series", name),
            GoesWrong::Planned(schedule) => ("--schedule", schedule),
        };
        let Self {
            class,
            haste,
            tenants,
            besides,
            ..
        } = self;
        let place = if self.standalone {
            "--metadata store".to_owned()
        } else {
            format!("--class {class}")
        };
        format!("--workload {workload} {place} --haste {haste} --tenants {tenants} {faults} {which}{besides}")
    }

    /// Settings of clients that may not be the usual ones.
    fn unusual(&self) -> [(&'static str, Option<u64>); 2] {
        [("--pause-ms", self.pause_ms), ("--patience-ms", self.patience_ms)]
    }
}

/// The run as a command line, without its seed.
impl fmt::Display for Setup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(workload) = self.workload else {
            return f.write_str("millrace-sim log");
        };
        write!(f, "millrace-sim run {}", self.args(workload))?;
        for (name, value) in self.unusual() {
            if let Some(value) = value {
                write!(f, " {name} {value}")?;
            }
        }
        Ok(())
    }
}

/// What the run says that is wrong, if it says something, and how long it took.
fn try_seed(
    bug: Bug,
    place: &Setup,
    seed: u64,
    drawn: bool,
    args: &RunArgs,
) -> anyhow::Result<(Option<String>, Duration)> {
    let mut command = Command::new(std::env::current_exe().context("cannot find this program")?);
    match place.workload {
        Some(_) if drawn => {
            let metadata = Some(if place.standalone {
                MetadataMode::Store
            } else {
                MetadataMode::Disk
            });
            let args = RunArgs {
                metadata,
                ..args.clone()
            };
            command.arg("run").args(args.of(seed));
        }
        Some(workload) => {
            let mut args = args.of(seed);
            for (name, value) in place.unusual() {
                let usual = args.iter().position(|arg| arg == name);
                if let (Some(at), Some(value)) = (usual, value) {
                    args[at + 1] = value.to_string();
                }
            }
            command
                .arg("run")
                .args(args)
                .args(place.args(workload).split(' '));
        }
        None => {
            command.args(["log", "--seed", &seed.to_string()]);
        }
    }
    command
        .args(["--quiet", "--bug", bug.name()])
        .stdin(Stdio::null());
    let began = real_time();
    let output = command.output().context("cannot run this program")?;
    let took = real_time().saturating_sub(began);
    let printed = String::from_utf8_lossy(&output.stdout);
    let status = output.status;
    let went_on = matches!(status.code(), Some(0 | 1));
    ensure!(
        went_on,
        "{}, seed {seed}: the run ended with {status}",
        bug.name()
    );
    let mut wrong = printed.lines().filter_map(|line| line.strip_prefix("WRONG: "));
    Ok((wrong.find(|text| says_something(text)).map(str::to_owned), took))
}

/// A run that did not come to its end has found nothing.
fn says_something(wrong: &str) -> bool {
    !wrong.contains("is not over after") && !wrong.contains("could not be decided")
}

/// The machine's, which the C library does not tell in this program.
fn real_time() -> Duration {
    let now = rustix::time::clock_gettime(rustix::time::ClockId::Monotonic);
    Duration::new(now.tv_sec.unsigned_abs(), now.tv_nsec as u32)
}

fn place(bug: Bug) -> Setup {
    use GoesWrong::{Drawn, Planned, Series};
    let (workload, goes_wrong) = match bug {
        Bug::CacheAbsenceBelieved | Bug::CacheStoreUnchecked => ("lagging", Drawn("crash")),
        Bug::CacheKeepsSeals => ("followers", Drawn("hold,partition")),
        Bug::AckBeforeDurable => ("plain", Drawn("crash")),
        Bug::AckBeyondPrefix => ("sessions", Drawn("store-flaky,crash")),
        Bug::TailBeforeDurable => ("plain", Drawn("store-flaky")),
        Bug::ConditionOnDurable => ("matched", Drawn("store-slow")),
        Bug::RefusalBeforeDurable => ("matched", Drawn("store-flaky,crash")),
        Bug::ShownBeforeDurable => ("followers", Series("loss")),
        Bug::AckTailBeforeDurable => ("plain", Drawn("store-slow")),
        Bug::LeaseFromGrant => ("watched", Series("slow-grant")),
        Bug::FollowedFromFirst => ("watched", Series("other-leader")),
        Bug::TimestampForgotten => ("resting", Drawn("crash")),
        Bug::RestUnremembered => ("resting", Series("absence")),
        Bug::DeletedByName => ("recreate", Series("far-behind")),
        Bug::GoneUntold => ("retention", Series("behind")),
        Bug::AnswerWithoutLease => ("many", Drawn("partition,hold")),
        // Whoever was the leader and an owner hears neither of the next leader nor, from the store, of the next owner.
        Bug::GrantUnconfirmed => ("many", Planned("hold:leader:1-9,store-hold:leader:1-9")),
        Bug::ExpireEarly | Bug::OwnerReplaced => ("watched", Planned(OWNER_IS_DEAF)),
        Bug::CondemnedGranted => ("watched", Planned(OWNER_SPEAKS_AGAIN)),
        Bug::OneVoterCounts => ("watched", Planned(LEADER_IS_HEARD_BY_ONE)),
        Bug::UnknownAsRefused => ("many", Planned(ANSWERS_ARE_LOST)),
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
        Bug::MissUnconfirmed => ("recreate", Drawn("hold")),
        Bug::MovedInFlight => ("plain", Drawn("move,store-slow")),
        Bug::MovedUnflushed | Bug::AnsweredAfterMove => ("plain", Drawn("move")),
        Bug::MovedAsRefused => ("mixed", Series("long-handover")),
        Bug::ResentAsRefused => ("mixed", Series("handover")),
        Bug::MoveForgotten => ("many", Planned(LEADER_DIES_DURING_MOVES)),
        Bug::BroughtUnwritten => ("plain", Drawn("move")),
        Bug::BroughtTwice => ("sessions", Planned(NEXT_OWNER_DIES)),
        Bug::AnsweredOnArrival => ("plain", Drawn("move,store-slow")),
        Bug::BroughtUntimed => ("plain", Planned(NEXT_OWNER_IS_BEHIND)),
        Bug::VoidFramesReplayed
        | Bug::WithdrawnOfferCompleted
        | Bug::CompletedFromAnyEpoch
        | Bug::CompletedToAnyEpoch
        | Bug::CompletedWithoutWriters
        | Bug::WithdrawnInAnyEpoch => ("sessions", Series("handover")),
        Bug::AnsweredUndecided
        | Bug::UndecidedAsRefused
        | Bug::ResumedUndecided
        | Bug::AnsweredAfterAsking
        | Bug::CheckpointPastUndecided
        | Bug::CutOfAnyOffer
        | Bug::CutWithoutWriters
        | Bug::SegmentsKnownAtOffer => ("mixed", Series("handover")),
        Bug::CutOfDurableState => ("fenced", Drawn("move,store-slow")),
        Bug::DeletedStaysOpen => ("recreate", Drawn("none")),
        Bug::SealSkipped => ("plain", Drawn("hold,partition")),
        Bug::ExistsIsLanded => ("plain", Drawn("hold,partition")),
        Bug::EndOneEarly => ("plain", Drawn("crash")),
        Bug::ReleasedOneEarly => ("plain", Drawn("restart-rolling")),
        Bug::SealedNotReplayed => ("plain", Drawn("crash")),
        Bug::LogNotSynced => ("recreate", Drawn("power-loss-all")),
        Bug::ReadIndexLocal => ("recreate", Drawn("hold,partition")),
        Bug::EntryDropped => ("recreate", Drawn("hold,crash")),
        // What one zone alone has is lost when the owner is, and then the zone.
        Bug::DurableBelowQuorum => (
            "plain",
            Planned("zones-dark:1:1-4,crash:owner:3.5-4.5,zone-dark:1:4-14"),
        ),
        Bug::FlushBeyondDurable => ("plain", Drawn("crash")),
        Bug::ChunksGoBeforeCommit => ("plain", Drawn("hold,crash")),
        Bug::OwnFlushMovesCheckpoint => ("many", Planned(NEXT_OWNER_DIES)),
        Bug::FlushesSideBySide => ("many", Drawn("move,store-slow")),
        Bug::CommitBeforeChunks => ("sessions", Drawn("move,store-flaky,crash")),
        Bug::WaitingUncounted => ("many", Drawn("none")),
        Bug::FlushOfAnyEpoch => ("plain", Planned(OWNER_COMES_BACK)),
        Bug::UnnamedSwept => ("plain", Planned(COMMITS_ARE_LATE)),
        Bug::SealsSwept => ("watched", Planned(OWNER_WAKES_LATE)),
        Bug::RetiredWithStreams
        | Bug::ReopenedAsNew
        | Bug::RetiredWithoutHeir
        | Bug::CreatedBesideRetired => ("many", Drawn("retire")),
        Bug::RetiredSealsSwept => ("watched", Drawn("retire,pause")),
        Bug::PackedSwept => ("plain", Drawn("none")),
        Bug::RetainedTooShort | Bug::DeletedUnlessEmpty => ("retention", Drawn("none")),
        Bug::StreamIdReused => ("recreate", Drawn("hold,crash")),
        Bug::CommandTooNew | Bug::RowTooNew | Bug::FinalizedUnasked | Bug::WayBackOpen => {
            ("plain", Drawn("release"))
        }
        Bug::TokenUnasked => ("plain", Drawn("hold,partition")),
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
        | Bug::RestoreBasinUncounted => ("plain", Drawn("none")),
        Bug::BackupFromStaleReplica => ("resting", Drawn("lag,hold")),
        Bug::BackupForgetsMoved => ("plain", Drawn("store-slow,store-hold")),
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
        Bug::WorkerVotes
        | Bug::WorkerForgottenOwning
        | Bug::WorkerDeletesUnclaimed
        | Bug::SweepsOnWorkers
        | Bug::ShareWithoutChannel => ("many", Drawn("crash,partition")),
        Bug::LocationIgnored => ("plain", Drawn("zone-relocated")),
        Bug::RecoveryUnfenced
        | Bug::FenceUnwatched
        | Bug::RecoveryEpochsReused
        | Bug::RecoveryEpochsUnread
        | Bug::RecoveryAdoptsVoid
        | Bug::RecoveryDropsSpeculative
        | Bug::RecoveryTrustsTentative
        | Bug::RecoveryFlushesUnread => ("many", Drawn("none")),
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
            };
        }
    };
    Setup {
        workload: Some(workload),
        class: match bug {
            Bug::DurableBelowQuorum
            | Bug::RelocatedUnsettled
            | Bug::RelocatedOnlyCopy
            | Bug::LocationIgnored => "express",
            _ => "standard",
        },
        standalone: bug.name().starts_with("bucket-"),
        haste: matches!(
            bug,
            Bug::FlushBeyondDurable
                | Bug::ChunksGoBeforeCommit
                | Bug::SealsSwept
                | Bug::RetiredSealsSwept
                | Bug::RetiredWithoutHeir
                | Bug::UnnamedSwept
                | Bug::PackedSwept
                | Bug::RetainedTooShort
                | Bug::DeletedUnlessEmpty
                | Bug::OneVoterCounts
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
            _ if bug == Bug::RelocatedOnlyCopy => " --layout zones",
            _ if bug == Bug::PortionWithoutCommands => " --tight true",
            Some("backup" | "prune" | "restore") => " --backups true",
            Some("recovery" | "fence") => " --recover true",
            _ => "",
        },
        pause_ms: match bug {
            // Streams that are first used while a node does not hear of it, or that nobody uses for a while.
            Bug::DormantUnconfirmed | Bug::RestUnflushed => Some(400),
            Bug::BackupSkipsGone => Some(200),
            Bug::OwnerReplaced
            | Bug::ExpireEarly
            | Bug::CondemnedGranted
            | Bug::GrantUnconfirmed
            | Bug::OneVoterCounts
            | Bug::UnknownAsRefused => Some(20),
            _ => None,
        },
        patience_ms: match bug {
            // Whoever waits for the former owner does not append through the next one while both answer.
            Bug::OwnerReplaced | Bug::ExpireEarly | Bug::CondemnedGranted | Bug::OneVoterCounts => Some(300),
            _ => None,
        },
    }
}

/// What is special about a bug.
fn note(bug: Bug) -> Option<&'static str> {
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

/// The owner hears neither that it is one no more, nor, from the store, that it is fenced.
const OWNER_IS_DEAF: &str =
    "hold:follower:1-5,store-hold:follower:1-5,hold:follower:8-12,store-hold:follower:8-12";

/// The owner is given up, and heard again before the group knows of it. Then it is deaf once more, for less than a lease.
const OWNER_SPEAKS_AGAIN: &str = "hold:follower:1-3.7,hold:follower:4.7-9,store-hold:follower:4.7-9";

/// The leader is an owner, too. One voter alone hears it for some time longer, and what it writes is slow to land.
const LEADER_IS_HEARD_BY_ONE: &str = "partition:follower+leader:1-12,hold:leader:7-12,store-hold:leader:7-12";

/// The leader gives the owner up, and all others reach it as before. The store is well again when the next owner comes,
/// so that this one comes across a seal before all clients give up whose chunks landed while the answer was lost.
const ANSWERS_ARE_LOST: &str = "hold:follower+leader:1-3.7,store-flaky:1:1.5-3.2,\
                                hold:follower+leader:7-9.7,store-flaky:1:7.5-9.2,\
                                hold:follower+leader:13-15.7,store-flaky:1:13.5-15.2";

/// Owners have asked whether their streams may move, and do not hear what the next leader makes of it.
const LEADER_DIES_DURING_MOVES: &str = "move:1:1.000-1.010,move:2:1.020-1.030,move:3:1.040-1.050,move:1:1.060-1.070,move:2:1.080-1.090,\
                                        move:3:1.100-1.110,move:1:1.120-1.130,move:2:1.140-1.150,crash:leader:1.090-3.0,\
                                        move:1:6.000-6.010,move:2:6.020-6.030,move:3:6.040-6.050,move:1:6.060-6.070,move:2:6.080-6.090,\
                                        move:3:6.100-6.110,move:1:6.120-6.130,move:2:6.140-6.150,crash:leader:6.090-8.0,\
                                        move:1:11.000-11.010,move:2:11.020-11.030,move:3:11.040-11.050,move:1:11.060-11.070,\
                                        move:2:11.080-11.090,move:3:11.100-11.110,move:1:11.120-11.130,move:2:11.140-11.150,\
                                        crash:leader:11.090-13.0,move:1:16.000-16.010,move:2:16.020-16.030,move:3:16.040-16.050,\
                                        move:1:16.060-16.070,move:2:16.080-16.090,move:3:16.100-16.110,move:1:16.120-16.130,\
                                        move:2:16.140-16.150,crash:leader:16.090-18.0";

/// Streams move, and whoever has got one dies before its next flush.
const NEXT_OWNER_DIES: &str = "move:1:1-1.1,crash:owner:1.3-3,move:2:5-5.1,crash:owner:5.3-7,move:3:9-9.1,crash:owner:9.3-11,\
                               move:1:13-13.1,crash:owner:13.3-15";

/// The clocks of two nodes are behind, and streams move to and fro.
const NEXT_OWNER_IS_BEHIND: &str = "clock-step:2:0.5-20,clock-step:3:0.5-20,move:1:1-1.1,move:2:2-2.1,move:3:3-3.1,move:1:4-4.1,\
                                    move:2:5-5.1,move:3:6-6.1,move:1:7-7.1,move:2:8-8.1,move:3:9-9.1,move:1:10-10.1";

/// The owner hears nothing, and its chunks come to the store when its epoch is over, flushed, and swept.
const OWNER_WAKES_LATE: &str = "hold:follower:1-14,store-hold:follower:1-11";

/// The owner's flush arrives when there is another owner, which has not flushed yet.
const OWNER_COMES_BACK: &str = "hold:follower:1-6,hold:follower:9-14,hold:follower:17-22";

/// Flushes that are written and wait to be named, for as long as a lease lasts.
const COMMITS_ARE_LATE: &str =
    "hold:follower:1-4.8,hold:follower:6-9.8,hold:follower:11-14.8,hold:follower:16-19.8";

/// As findings begin that are about one.
const INVARIANTS: [&str; 18] = [
    "A1:", "A2:", "A3:", "A4:", "B1:", "B2:", "D1:", "I1:", "I2:", "I4:", "I5:", "I6:", "I7:", "I8:", "P1:",
    "P3:", "E1:", "upgrade:",
];

/// Who would have found it: the part of the simulator that says so.
fn judge(finding: &str) -> &'static str {
    let has = |text: &str| finding.contains(text);
    match () {
        () if finding.starts_with("backup:") => "backups",
        () if finding.starts_with("recover:") => "recovery",
        () if has("not linearizable") => "history",
        () if has("lost:") || has("duplicate:") || has("torn:") || has("should not be there") => "records",
        () if has("show different") || has("tail is") || has("comes record") => "records",
        () if has("is missing, and") => "records",
        () if has("a panic") => "assertion",
        () if has("ended by itself") || has("ended with") => "the node itself",
        () if has("did not serve") || has("did not end") || has("could not go on") || has("no cluster") => {
            "progress"
        }
        () if has("no owner has written") => "progress",
        () if INVARIANTS.iter().any(|invariant| has(invariant)) => "invariant",
        () => "workload",
    }
}

impl fmt::Display for Row {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let place = place(self.bug);
        let place = match place.workload {
            Some(workload) => match place.goes_wrong {
                GoesWrong::Drawn(what) | GoesWrong::Series(what) | GoesWrong::Planned(what) => {
                    format!("{workload}; {what}")
                }
            },
            None => "log".to_owned(),
        };
        write!(f, "| {} | {place} | ", self.bug.name())?;
        match &self.found {
            Some((seed, tries, finding)) => write!(
                f,
                "{} | seed {seed} | {tries} | {}/{} | {:.0} s | {}",
                judge(finding),
                self.hits,
                self.tried,
                self.took.as_secs_f64(),
                finding.chars().take(110).collect::<String>()
            ),
            None => write!(
                f,
                "NOT FOUND | | {} | | {:.0} s |",
                self.tried,
                self.took.as_secs_f64()
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::schedule::Schedule;
    use crate::{Cli, kinds};

    #[test]
    fn every_bug_is_looked_for_with_a_run_that_there_is() {
        for bug in Bug::ALL {
            let place = place(*bug);
            let command = format!("{place} --seed 1");
            assert!(Cli::try_parse_from(command.split(' ')).is_ok(), "{command}");
            if place.workload.is_none() {
                continue;
            }
            let faults = match place.goes_wrong {
                GoesWrong::Drawn(names) => {
                    let names: Vec<_> = names.split(',').map(str::to_owned).collect();
                    kinds(&names).map(drop)
                }
                GoesWrong::Series(_) => Ok(()),
                GoesWrong::Planned(schedule) => schedule.parse::<Schedule>().map(drop),
            };
            assert!(faults.is_ok(), "{command}: {faults:?}");
        }
    }
}
