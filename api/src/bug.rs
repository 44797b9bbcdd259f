//! Rules of the design that can be broken on purpose, to see that it is found.
//!
//! A checker that has never refused anything proves nothing. So each rule here has a place in the code that leaves it
//! out when the process was told to, and `millrace-sim bugs` shows after how many seeds that is found. This exists
//! with the feature `bugs` alone: without it [`planted`] is `false` at compile time, and with it nothing but a build
//! with debug assertions compiles.

#[cfg(all(feature = "bugs", not(debug_assertions)))]
compile_error!("the feature `bugs` breaks the promises of a server and is for simulations only");

macro_rules! bugs {
    ($($(#[doc = $rule:literal])+ $bug:ident => $name:literal,)+) => {
        /// What is left out, named for what happens then.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
        #[repr(u8)]
        pub enum Bug {
            $($(#[doc = $rule])+ $bug,)+
        }

        impl Bug {
            /// All of them.
            pub const ALL: &[Bug] = &[$(Bug::$bug,)+];

            /// As it is called on a command line.
            pub const fn name(self) -> &'static str {
                match self {
                    $(Bug::$bug => $name,)+
                }
            }

            /// The rule that it breaks.
            pub fn rule(self) -> String {
                match self {
                    $(Bug::$bug => concat!($($rule),+).trim().to_owned(),)+
                }
            }
        }
    };
}

bugs! {
    /// An append is acknowledged when its chunk is durable, not when it was sequenced.
    AckBeforeDurable => "ack-before-durable",
    /// A chunk is acknowledged when every slot before it is durable, too.
    AckBeyondPrefix => "ack-beyond-prefix",
    /// A tail is what is durable, not what was sequenced.
    TailBeforeDurable => "tail-before-durable",
    /// Readers that wait are shown a record when it is durable, not when it was sequenced.
    ShownBeforeDurable => "shown-before-durable",
    /// The tail that an acknowledgement names is durable, too.
    AckTailBeforeDurable => "ack-tail-before-durable",
    /// Conditions are judged against all that was sequenced, not against what is durable.
    ConditionOnDurable => "condition-on-durable",
    /// A failed condition is told when the state that it was judged by is durable.
    RefusalBeforeDurable => "refusal-before-durable",
    /// Reads and tails are answered while the lease runs, and not after.
    AnswerWithoutLease => "answer-without-lease",
    /// An owner answers at once only while its lease is fresh.
    AnswerOnLongLease => "answer-on-long-lease",
    /// A held answer waits for the grant of a heartbeat that was sent after it was made.
    HeldByEarlierGrant => "held-by-earlier-grant",
    /// Only followers get records on a lease that is not fresh.
    FirstReadAsFollower => "first-read-as-follower",
    /// A suspect is expired only when its last grant is no longer fresh.
    SuspectExpiredAtOnce => "suspect-expired-at-once",
    /// An owner of the previous release is never expired early.
    ShortWaitBeforeVersion => "short-wait-before-version",
    /// A node does not count its own stall as the silence of others.
    OwnStallCounts => "own-stall-counts",
    /// An early election needs a majority that suspects the leader at the same time.
    OneVoterElects => "one-voter-elects",
    /// A lease runs from the moment that it was asked for, and not from when its grant came.
    LeaseFromGrant => "lease-from-grant",
    /// A lease is granted after leadership was confirmed, and not by who led once.
    GrantUnconfirmed => "grant-unconfirmed",
    /// A silent node is expired when its lease has run out, and not before.
    ExpireEarly => "expire-early",
    /// A node that is given up is granted nothing more, also before the group has expired it.
    CondemnedGranted => "condemned-granted",
    /// A new leader waits for the leases that any voter of a majority can have answered for, and not one of them alone.
    OneVoterCounts => "one-voter-counts",
    /// A voter tells when it last followed an earlier leader, and not when it began to.
    FollowedFromFirst => "followed-from-first",
    /// What storage may have is of unknown outcome when its owner stops.
    UnknownAsRefused => "unknown-as-refused",
    /// The fencing token in force is found again by a recovery.
    TokenForgotten => "token-forgotten",
    /// The trim point is found again by a recovery.
    TrimForgotten => "trim-forgotten",
    /// Every commit of a flush has the effect of the fences and trims among its records.
    PortionWithoutCommands => "portion-without-commands",
    /// A trim is in force when its record is durable.
    TrimBeforeDurable => "trim-before-durable",
    /// Timestamps of a stream never decrease, whatever the clocks of its owners do.
    TimestampFromClock => "timestamp-from-clock",
    /// The last timestamp of a stream is found again by a recovery, also if all of the stream is in segments.
    TimestampForgotten => "timestamp-forgotten",
    /// An input that is sent again gets its first answer.
    ResendSequenced => "resend-sequenced",
    /// The writers of a stream, and what they sent, are found again by a recovery.
    WritersForgotten => "writers-forgotten",
    /// Whoever wakes a stream knows that its writers were forgotten when it went to rest.
    RestUnremembered => "rest-unremembered",
    /// A stream rests when nothing of it is in chunks alone.
    RestUnflushed => "rest-unflushed",
    /// An owner serves the streams that were opened on its channel without a request, so that they become dormant.
    OpenedUnnoticed => "opened-unnoticed",
    /// What metadata say of a dormant stream is asked of the group, not of one replica.
    DormantUnconfirmed => "dormant-unconfirmed",
    /// That there is no such stream is asked of the group, not of one replica.
    MissUnconfirmed => "miss-unconfirmed",
    /// A node forgets a cached name when its stream is purged.
    NameKeptAfterPurge => "name-kept-after-purge",
    /// A session does not answer "not applied" for an input that it has sent again and that is still unanswered.
    ResentAsRefused => "resent-as-refused",
    /// Each input of a joined batch is acknowledged with the positions of its own records.
    JoinedAckFromStart => "joined-ack-from-start",
    /// A session holds no room for an append while it waits for its own lock.
    RoomBeforeLock => "room-before-lock",
    /// Appends that a node forwards do not take the room of those for its own channels.
    OneAppendRoom => "one-append-room",
    /// A node that the others cannot reach loses its channels, although its heartbeats arrive.
    UnreachableKeeps => "unreachable-keeps",
    /// So does a node whose metadata replica stands still.
    StalledKeeps => "stalled-keeps",
    /// A leader that is still starting hands the leadership over.
    StartingLeads => "starting-leads",
    /// A node gets no channels before a voter has reached its forward port.
    UnprobedOwns => "unprobed-owns",
    /// A node in a crash loop gets no channels while others can have them.
    CrashLoopOwns => "crash-loop-owns",
    /// A wrong address does not stay in the membership after the node's setting is corrected.
    WrongAddressKept => "wrong-address-kept",
    /// An owner answers nothing more for a stream that has moved.
    AnsweredAfterMove => "answered-after-move",
    /// A takeover replays speculative frames only if their streamlet was opened.
    VoidFramesReplayed => "void-frames-replayed",
    /// A move does not complete after its offer was withdrawn.
    WithdrawnOfferCompleted => "withdrawn-offer-completed",
    /// A move completes only while the old owner's epoch is current.
    CompletedFromAnyEpoch => "completed-from-any-epoch",
    /// A move completes only while the new owner's epoch is current.
    CompletedToAnyEpoch => "completed-to-any-epoch",
    /// A completed move leaves the table of writers in the metadata, for the new owner's successor.
    CompletedWithoutWriters => "completed-without-writers",
    /// Only an owner whose epoch is current is told what became of an offer.
    WithdrawnInAnyEpoch => "withdrawn-in-any-epoch",
    /// The new owner of a moving stream answers nothing for it before the move is decided.
    AnsweredUndecided => "answered-undecided",
    /// Appends that wait for the decision of a move have an unknown outcome when their channel ends.
    UndecidedAsRefused => "undecided-as-refused",
    /// The old owner numbers again after the cut only when the log says that the offer is void.
    ResumedUndecided => "resumed-undecided",
    /// The old owner answers no read and no tail once it has proposed to complete the move.
    AnsweredAfterAsking => "answered-after-asking",
    /// The new owner's checkpoint passes no frame of an undecided move.
    CheckpointPastUndecided => "checkpoint-past-undecided",
    /// A cut counts only for the offer that it names.
    CutOfAnyOffer => "cut-of-any-offer",
    /// A cut has the table of the stream's writers.
    CutWithoutWriters => "cut-without-writers",
    /// A cut has the fencing token and trim point as of the last numbered record, durable or not.
    CutOfDurableState => "cut-of-durable-state",
    /// An owner stops answering for a stream that is deleted.
    DeletedStaysOpen => "deleted-stays-open",
    /// An epoch ends where seals stand, and not where nothing was found.
    SealSkipped => "seal-skipped",
    /// A key that is taken holds this writer's chunk, or the writer is fenced.
    ExistsIsLanded => "exists-is-landed",
    /// An epoch is ended by the channel's current owner alone, and once.
    SealIsStale => "seal-is-stale",
    /// An epoch ends behind its last chunk.
    EndOneEarly => "end-one-early",
    /// An owner that gives a channel back says where its epoch ends, behind its last chunk.
    ReleasedOneEarly => "released-one-early",
    /// A recovery replays the sealed epochs, too.
    SealedNotReplayed => "sealed-not-replayed",
    /// An entry of the log is on disk before anybody counts on it.
    LogNotSynced => "log-not-synced",
    /// A disk store acknowledges a create only after it has synced the object.
    DiskNotSynced => "disk-not-synced",
    /// A linearizable read of metadata begins with a confirmation of the leader.
    ReadIndexLocal => "read-index-local",
    /// Every entry of the log changes every replica.
    EntryDropped => "entry-dropped",
    /// A channel that has an owner is not given to another.
    OwnerReplaced => "owner-replaced",
    /// A chunk is durable when a write quorum of zones holds it.
    DurableBelowQuorum => "durable-below-quorum",
    /// A write to another node's disk has failed if its shared call ends without an answer.
    UnansweredWriteAsDone => "unanswered-write-as-done",
    /// A slot is sealed when so many seals stand that no write quorum is left.
    SealInOneZone => "seal-in-one-zone",
    /// What is not known to be at a write quorum is written again.
    AdoptNothing => "adopt-nothing",
    /// What is written again counts in its new place, and not where it was found.
    AdoptInPlace => "adopt-in-place",
    /// A takeover asks no cache: a chunk that one store has counts once.
    TakeoverAsksCache => "takeover-asks-cache",
    /// A cache that says "absent" is not believed: the store is asked.
    CacheAbsenceBelieved => "cache-absence-believed",
    /// A cache reads only stores whose markers are those of its cell.
    CacheStoreUnchecked => "cache-store-unchecked",
    /// All that follows a chunk that is written again is written again.
    AdoptOnlyFirst => "adopt-only-first",
    /// All that is uncertain is written again, and not its last chunk alone.
    AdoptOnlyLast => "adopt-only-last",
    /// An end is recorded when what was written again is durable.
    EndBeforeAdopted => "end-before-adopted",
    /// A zone that was replaced says nothing about what was written before.
    BlankZoneCounts => "blank-zone-counts",
    /// A flush takes what is durable, and no chunk that comes after.
    FlushBeyondDurable => "flush-beyond-durable",
    /// Chunks are let go of when metadata name the segments that have their records.
    ChunksGoBeforeCommit => "chunks-go-before-commit",
    /// An own flush leaves the checkpoint where it is: the chunks behind it have the records of other streams.
    OwnFlushMovesCheckpoint => "own-flush-moves-checkpoint",
    /// A channel has one flush under way at a time: its number names its objects.
    FlushesSideBySide => "flushes-side-by-side",
    /// A flush of records that were not durable yet is committed when their chunks are.
    CommitBeforeChunks => "commit-before-chunks",
    /// What a flush of heavy streams leaves behind stays counted, so that a takeover has a bound.
    WaitingUncounted => "waiting-uncounted",
    /// A flush is taken from the owner in the current epoch, and from no earlier one.
    FlushOfAnyEpoch => "flush-of-any-epoch",
    /// A sweep leaves the seals that ended an epoch.
    SealsSwept => "seals-swept",
    /// A sweep leaves what is written and may yet be named.
    UnnamedSwept => "unnamed-swept",
    /// A sweep leaves what is named by a manifest alone.
    PackedSwept => "packed-swept",
    /// A compaction marks the objects in which it leaves the originals of its runs for erasure.
    MergeUnmarked => "merge-unmarked",
    /// A compaction that copies trimmed records passes their erasure mark on.
    MarkNotInherited => "mark-not-inherited",
    /// Erasure splits the frame in which a trim point lies.
    FrameUncut => "frame-uncut",
    /// An object that loses its row to a manifest passes its erasure mark on.
    PackedUnmarked => "packed-unmarked",
    /// Records are kept as long as their stream's retention says.
    RetainedTooShort => "retained-too-short",
    /// A stream that is to go when it is empty is empty when it goes.
    DeletedUnlessEmpty => "deleted-unless-empty",
    /// A deletion is of the stream that had the name when it was asked for.
    DeletedByName => "deleted-by-name",
    /// Every stream has an id that no other ever had.
    StreamIdReused => "stream-id-reused",
    /// Nobody is told that old records or a stream are gone before the stream's owner knows it.
    GoneUntold => "gone-untold",
    /// A frame that a reader over S2S is sent has records or a tail.
    EmptyFrame => "empty-frame",
    /// A command gets into the log when the version of the cluster allows for it.
    CommandTooNew => "command-too-new",
    /// A row has no field that the previous release does not know before the version is raised.
    RowTooNew => "row-too-new",
    /// An upgrade is finalised when every voter and learner has said that it can follow.
    FinalizedUnasked => "finalized-unasked",
    /// A directory shuts out releases that do not know a version before its state is of that version.
    WayBackOpen => "way-back-open",
    /// A node that has not heard the leader for long takes no access token.
    TokensForEver => "tokens-for-ever",
    /// A node refuses an access token that it does not know when the leader has said that there is no such one.
    TokenUnasked => "token-unasked",
    /// A read link is accepted only for the stream that it was signed for.
    LinkAnyStream => "link-any-stream",
    /// A read link is refused after its expiry.
    LinkForEver => "link-for-ever",
    /// A node requires access tokens if its cluster does, whatever its own settings say.
    SecurityOwn => "security-own",
    /// What was appended is counted once.
    UsageTwice => "usage-twice",
    /// A change of a stream's configuration moves its entry in the retention queue.
    DueNotMoved => "due-not-moved",
    /// Segments below the trim point do not count as stored.
    TrimmedStillStored => "trimmed-still-stored",
    /// A node uses the part of a rate that its clients have of the demand.
    RateUnshared => "rate-unshared",
    /// A token that is revoked while it issues another leaves none behind.
    IssuerUnchecked => "issuer-unchecked",
    /// A metadata log in the store applies an entry only after its object exists.
    BucketAppliedBeforeStored => "bucket-applied-before-stored",
    /// A metadata log in the store takes its next slot only when the outcome of the previous create is known.
    BucketCreatesOverlap => "bucket-creates-overlap",
    /// A takeover of a metadata log in the store is never deleted.
    BucketTakeoverDeleted => "bucket-takeover-deleted",
    /// After its takeover a process lists the states, and starts over if there is a later one.
    BucketStatesNotListed => "bucket-states-not-listed",
    /// After its takeover a process waits until its predecessor's lease has expired.
    BucketLeaseNotAwaited => "bucket-lease-not-awaited",
    /// A process records a clean stop only after its own wait for the lease.
    BucketStoppedEarly => "bucket-stopped-early",
    /// A node whose metadata log is in the store answers reads only while its lease is valid.
    BucketReadsWithoutLease => "bucket-reads-without-lease",
    /// A slot of the metadata log that is taken counts as one's own only if it has the same bytes.
    BucketExistsIsOwn => "bucket-exists-is-own",
    /// A create in the metadata log renews the lease from its first attempt.
    BucketLeaseFromRetry => "bucket-lease-from-retry",
    /// While a create in the metadata log is in doubt, a lease probe also checks the following slot.
    BucketProbeOneSlot => "bucket-probe-one-slot",
    /// Only the importer uses a stream until its import ends.
    ImportOpen => "import-open",
    /// A missing stream of an importing basin is neither created nor reported as missing.
    ImportBasinOpen => "import-basin-open",
    /// An import ends only at the tail that the importer names.
    ImportEndedAnywhere => "import-ended-anywhere",
    /// An import ends only while its stream is dormant, when the metadata have the true tail.
    ImportEndedActive => "import-ended-active",
    /// The importer's appends are refused once the import has ended.
    ImporterAfterEnd => "importer-after-end",
    /// A backup waits until segments have every tail that owners reported.
    BackupUnflushed => "backup-unflushed",
    /// A backup confirms its metadata with the leader before it looks for active streams.
    BackupFromStaleReplica => "backup-from-stale-replica",
    /// A backup copies the objects that only a chain index names.
    BackupSkipsPacked => "backup-skips-packed",
    /// A backup starts from newer metadata if an object was deleted before it was copied.
    BackupSkipsGone => "backup-skips-gone",
    /// A prune deletes files only after it has condemned them and then found no backup that could count on them.
    PruneBesideBackup => "prune-beside-backup",
    /// An unfinished backup is given up by a tombstone at its manifest's key, so that it cannot complete later.
    PruneUnfenced => "prune-unfenced",
    /// A manifest is deleted before its files.
    PruneFilesFirst => "prune-files-first",
    /// A backup does not count on files that a prune has condemned.
    BackupTrustsCondemned => "backup-trusts-condemned",
    /// A 404 means "absent" only if the store has sent it, and not a proxy.
    ForeignNotFoundTrusted => "foreign-404-trusted",
    /// Every upload has a checksum, by which the store rejects damaged bytes.
    UploadUnchecked => "upload-unchecked",
    /// A restored channel continues after its last epoch and flush, so that new objects get new keys.
    RestoreReusesEpochs => "restore-reuses-epochs",
    /// A restored stream gets a new offset tag, so that offsets of lost records do not fit later ones.
    RestoreKeepsOffsets => "restore-keeps-offsets",
    /// A restored channel has no history to replay, because a backup has no chunks.
    RestoreKeepsCheckpoint => "restore-keeps-checkpoint",
    /// A restore of one basin counts the live segments of each object anew.
    RestoreBasinUncounted => "restore-basin-uncounted",
    /// A channel does not retire while a stream is open on it.
    RetiredWithStreams => "retired-with-streams",
    /// A retired channel keeps its epoch and counters for when it is reopened.
    ReopenedAsNew => "reopened-as-new",
    /// The seals of a retired channel stay.
    RetiredSealsSwept => "retired-seals-swept",
    /// The objects of a retired channel are compacted by the owner of its heir.
    RetiredWithoutHeir => "retired-without-heir",
    /// Retired channels are reopened before any is created.
    CreatedBesideRetired => "created-beside-retired",
    /// A zone is not replaced by URL while an epoch that is needed has already lost another zone.
    RelocatedUnsettled => "relocated-unsettled",
    /// A zone is not replaced by URL while it holds the only copy of a segment object.
    RelocatedOnlyCopy => "relocated-only-copy",
    /// The recorded location of a zone overrides the `express` setting.
    LocationIgnored => "location-ignored",
    /// A worker never becomes a voter.
    WorkerVotes => "worker-votes",
    /// A worker deletes only after a majority of the voters has claimed the store anew.
    WorkerDeletesUnclaimed => "worker-deletes-unclaimed",
    /// Workers have no share of the sweeps, because they may not live for two of them.
    SweepsOnWorkers => "sweeps-on-workers",
    /// Manifests and shortening are divided among the nodes that own a channel.
    ShareWithoutChannel => "share-without-channel",
    /// A forced recovery fences the lost nodes, in the store and in the metadata.
    RecoveryUnfenced => "recovery-unfenced",
    /// A running node that misses a member looks for the fence of a forced recovery.
    FenceUnwatched => "fence-unwatched",
    /// After a forced recovery, channels continue beyond every epoch in the stores.
    RecoveryEpochsReused => "recovery-epochs-reused",
    /// A forced recovery reads the chunks of epochs that the survivor does not know.
    RecoveryEpochsUnread => "recovery-epochs-unread",
    /// A forced recovery uses the segment objects that the survivor does not know.
    RecoveryFlushesUnread => "recovery-flushes-unread",
    /// A forced recovery leaves out the speculative frames of a move that did not complete.
    RecoveryAdoptsVoid => "recovery-adopts-void",
    /// A forced recovery keeps the speculative frames of a move that may have completed.
    RecoveryDropsSpeculative => "recovery-drops-speculative",
    /// A forced recovery prefers a later owner's records to those of a tentative flush.
    RecoveryTrustsTentative => "recovery-trusts-tentative",
    /// All frames of one append are in one chunk.
    PostInTwoChunks => "post-in-two-chunks",
    /// No append overtakes the one that completes a creation.
    FirstAppendOvertaken => "first-append-overtaken",
    /// A creation counts as abandoned only while its stream is dormant, when the metadata have the true tail.
    UnflushedCreationRemoved => "unflushed-creation-removed",
    /// A producer's retry is answered only when the original is durable.
    DuplicateBeforeDurable => "duplicate-before-durable",
    /// A cut has the stream's producers.
    CutWithoutProducers => "cut-without-producers",
    /// A takeover replays the changes of producers.
    StampsNotReplayed => "stamps-not-replayed",
    /// A flush has no producer's request whose records it lacks.
    ProducersAhead => "producers-ahead",
    /// A flush has every producer's request whose records it has.
    ProducersBehind => "producers-behind",
    /// A refused append does not change its producer.
    RefusalAdvancesProducer => "refusal-advances-producer",
    /// A closed stream stays closed when it moves.
    CutWithoutClose => "cut-without-close",
    /// A takeover replays `close`.
    CloseNotReplayed => "close-not-replayed",
    /// A closed stream stays closed when it becomes dormant.
    CloseLostAtRest => "close-lost-at-rest",
    /// A stream stays closed when its `close` record is trimmed.
    CloseTrimmed => "close-trimmed",
    /// A reader gets the tail and the closedness of the same moment.
    ClosedBeforeTail => "closed-before-tail",
    /// A use extends a TTL only by a renewal that is committed.
    RenewalUncommitted => "renewal-uncommitted",
    /// An expired stream is reported missing only after its deletion is committed.
    ExpiryUncommitted => "expiry-uncommitted",
    /// Cluster time needs the clocks of a majority of the voters, whichever nodes are alive.
    LoneClockTrusted => "lone-clock-trusted",
    /// A request uses its stream from its arrival until its answer, however long it waits.
    WaitingIsNotUse => "waiting-is-not-use",
    /// Time in which a stream cannot be used or renewed does not count toward its TTL.
    OutageCountsAsIdle => "outage-counts-as-idle",
    /// Expiry waits for renewals that are queued or slow to commit.
    BacklogExpires => "backlog-expires",
    /// A deleted stream's name is reused only when no owner can answer for that stream.
    NameReusedEarly => "name-reused-early",
    /// A purge leaves a name that another stream has taken.
    PurgeTakesName => "purge-takes-name",
    /// A fork fails if a trim overtakes its copy.
    ForkSkipsTrimmed => "fork-skips-trimmed",
    /// A watch's outbox is forgotten only after its events are durable.
    OutboxForgottenEarly => "outbox-forgotten-early",
    /// No watch event names a record of a move that is undecided.
    EventWhileUndecided => "event-while-undecided",
    /// An outbox that drops a change gives its watch a new epoch.
    OverflowKeepsEpoch => "overflow-keeps-epoch",
    /// A flush that finds no position in a queue creates one at the stream's old tail.
    QueueRowAtNewTail => "queue-row-at-new-tail",
    /// Only a stream's current lease can acknowledge.
    QueueStaleLease => "queue-stale-lease",
    /// A queue keeps a position for as long as it is ahead of the flushed tail.
    QueueAheadDeleted => "queue-ahead-deleted",
    /// An append during a lease wakes its stream when the lease ends.
    QueueWakeLost => "queue-wake-lost",
    /// A claim reads the stream that it has leased, and no later stream of that name.
    QueueReadByName => "queue-read-by-name",
    /// A restore lowers the positions of queues to the restored tails.
    QueueRestoreKeepsPosition => "queue-restore-keeps-position",
    /// Records that a forced recovery adds to a stream reach its queues.
    QueueRecoveryWithoutRow => "queue-recovery-without-row",
    /// A queue counts the records that are removed before a worker has handled them.
    QueueRemovalUncounted => "queue-removal-uncounted",
    /// The records of a failed job are retried one at a time.
    QueueRetriesWholeJob => "queue-retries-whole-job",
    /// An acknowledgement without progress counts as a failure.
    QueueStalledAckIsFree => "queue-stalled-ack-is-free",
    /// A record that reuses the sequence number of a lost one is delivered with another tag.
    QueueRestoreKeepsTag => "queue-restore-keeps-tag",
    /// A flush keeps a stream's alarm.
    QueueFlushDropsAlarm => "queue-flush-drops-alarm",
    /// A seek keeps a stream's alarm.
    QueueSeekDropsAlarm => "queue-seek-drops-alarm",
    /// A restore keeps a stream's alarm.
    QueueRestoreDropsAlarm => "queue-restore-drops-alarm",
    /// Only a job that was claimed at or after an alarm's time consumes it.
    QueueAlarmConsumedEarly => "queue-alarm-consumed-early",
    /// A later alarm does not replace an earlier one.
    QueueAlarmPostponed => "queue-alarm-postponed",
    /// An extension keeps the time of its claim, which decides whether the job consumes an alarm.
    QueueExtendMovesSince => "queue-extend-moves-since",
    /// A job without records goes to a worker if its alarm is due.
    QueueAlarmJobAcked => "queue-alarm-job-acked",
    /// A lease that a seek has ended by force cannot acknowledge.
    QueueForcedLeaseCommits => "queue-forced-lease-commits",
    /// An append to a stream without a queue's suffix proposes no wake-up.
    QueueWakeIgnoresSuffix => "queue-wake-ignores-suffix",
    /// An account frees a basin's name only when its cluster has purged the basin.
    NameFreedWhileDeleting => "name-freed-while-deleting",
    /// Mirroring the directory of basins changes no basin.
    MirrorDropsBasin => "mirror-drops-basin",
    /// A full copy of the account removes the tokens that the home no longer has.
    CopyKeepsTokens => "copy-keeps-tokens",
    /// A member asks the home before it refuses an unknown token.
    HomeUnasked => "home-unasked",
    /// A forwarded append whose response is lost has an unknown outcome.
    ForwardedNotApplied => "forwarded-not-applied",
    /// A starting node learns that its cluster was removed before it serves.
    RemovedServesAtStart => "removed-serves-at-start",
    /// No member of an account has an older cluster version than the home.
    OlderMemberJoins => "older-member-joins",
    /// A restored cluster is detached from its account.
    RestoreStaysJoined => "restore-stays-joined",
}

/// Whether the rule is broken in this process. Never, without the feature `bugs`.
#[cfg(not(feature = "bugs"))]
#[inline(always)]
pub const fn planted(_bug: Bug) -> bool {
    false
}

#[cfg(feature = "bugs")]
pub use self::planting::{plant, planted};

#[cfg(feature = "bugs")]
mod planting {
    use std::sync::atomic::{AtomicU8, Ordering};

    use super::Bug;

    const NONE: u8 = u8::MAX;

    static PLANTED: AtomicU8 = AtomicU8::new(NONE);

    /// Breaks the rule in this process from now on, instead of any other.
    pub fn plant(bug: Bug) {
        PLANTED.store(bug as u8, Ordering::SeqCst);
    }

    /// Whether the rule is broken in this process.
    pub fn planted(bug: Bug) -> bool {
        PLANTED.load(Ordering::Relaxed) == bug as u8
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_bug_has_a_name_of_its_own() {
        let names: std::collections::HashSet<_> = Bug::ALL.iter().map(|bug| bug.name()).collect();
        assert_eq!(names.len(), Bug::ALL.len());
        assert!(Bug::ALL.len() >= 20);
    }
}
