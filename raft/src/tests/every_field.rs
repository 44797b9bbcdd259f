//! Every field of every stored or sent message survives its codec.

use std::fmt::Debug;
use std::path::Path;

use millrace_api::id::*;
use millrace_api::name::AccessTokenId;
use millrace_api::segment::{SegmentObjectId, SegmentOrigin};
use millrace_metadata::pb::refusal::Reason;
use millrace_metadata::record::Issuer;
use millrace_metadata::record::erasure::ErasureMark;
use millrace_metadata::record::index::{Due, TrimmedSegment};
use millrace_metadata::record::prefix_tree::Tree;
use millrace_metadata::record::usage::Holder;
use millrace_metadata::state::keys::Family;
use millrace_metadata::state::table::*;
use millrace_metadata::version::Version;
use millrace_testkit::codecs::{Codecs, Rules, Sample, Value};
use millrace_testkit::known::Known;

use crate::codec::forward::*;
use crate::codec::log::*;
use crate::codec::rpc::*;
use crate::testing::harness::{basin_name, stream_name};

/// Knows every version that a sample can name.
pub const ANY_VERSION: Version = Version(u32::MAX);

const RULES: Rules = Rules {
    package: "millrace.raft.v1",
    valid_forms,
    never_empty: &[
        "BasinConfig.default_stream_config",
        "BucketPart.Section.rows",
        "Channel.closing",
        "Channel.retired",
        "CipherPatch.clear",
        "Introduction.release",
        "Introduction.version_max",
        "Membership.Member.node",
        "Membership.VoterSet.voters",
        "Membership.members",
        "Response.Activation.config.*",
        "Response.StreamsMarked.Marked.channel",
        "Response.StreamsMarked.Marked.streamlet",
        "RetentionPatch.clear",
        "SnapshotManifest.format",
        "SnapshotManifest.membership",
        "StorageClassPatch.clear",
        "StoredUsage.readings",
        "Stream.config.*",
        "StreamChangePatch.clear",
        "TimestampingModePatch.clear",
        "Usage.minutes",
        "UsageCount.value",
    ],
    renamed: &[
        ("AppendRequest.committed", "leader_commit"),
        ("AppendRequest.previous", "prev_log_id"),
        ("Applied.log_id", "last"),
        ("Applied.membership_log_id", "membership_at"),
        ("BoolPatch.clear", ""),
        ("BoolPatch.value", "set"),
        ("BucketPart.Row.key", ""),
        ("BucketPart.Row.value", ""),
        ("ChainIndex.Names.first", ""),
        ("ChainIndex.Names.last", ""),
        ("ChangeRequest.budget_ms", ""),
        ("SnapshotManifest.last_log_id", "last"),
        ("SnapshotManifest.membership_log_id", "membership_at"),
        ("StoredUsage.accruals", "accrual"),
        ("StreamPosition.seq_num", "seq"),
        ("StreamSummary.stored_bytes", "bytes"),
        // An object is printed as its key.
        ("SEGMENT_ORIGIN_FLUSH", "/f"),
        ("SEGMENT_ORIGIN_INDEX", "/i"),
        ("SEGMENT_ORIGIN_MERGE", "/m"),
        ("SegmentObjectId.channel", ""),
        ("SegmentObjectId.epoch", ""),
        ("SegmentObjectId.part", ""),
        ("SegmentObjectId.seq", ""),
    ],
};

/// The messages of this crate and of `millrace-metadata`.
pub fn known() -> Known {
    Known::read(&["proto", "metadata/proto"].map(|dir| Path::new(env!("CARGO_MANIFEST_DIR")).join(dir)))
}

pub fn codecs() -> Codecs {
    Codecs::with_messages(known(), RULES)
}

fn valid_forms(sample: Sample) -> Vec<Sample> {
    let text = |text: &str| Value::String(text.into());
    let numbers = |numbers: &[u64]| Value::List(numbers.iter().copied().map(Value::U64).collect());
    let hash = |field| {
        sample.with(
            field,
            Value::Bytes(sample.get(field).as_bytes().unwrap().repeat(2).into()),
        )
    };
    match sample.name().as_str() {
        "AccessToken" => vec![
            hash("secret_hash")
                .with("operations", Value::List(vec![text("trim"), text("append")]))
                .with("expires_at", text("2030-01-02T03:04:05.000000006Z")),
        ],
        "AccessTokenId" | "RevokeToken" => vec![hash("secret_hash")],
        "Basin" | "CreateMode.CreateOnly" | "Stream" => vec![hash("request_key")],
        name if name.ends_with("Patch") => vec![sample.only(&["value"]), sample.only(&["clear"])],
        "Channel" => vec![
            sample.without(&["retired"]),
            sample.without(&["closing"]),
            sample.without(&["closing", "retired", "pinned"]),
        ],
        "Segment" => vec![
            sample.without(&["index"]),
            sample.without(&["offset", "frames_len", "index_len", "marks"]),
        ],
        "DurableSettings" => vec![sample.with("content_type", text("Text/plain; charset=utf-8"))],
        "Usage" => [1, 60, 1440]
            .map(|minutes| sample.with("minutes", Value::U32(minutes)))
            .into(),
        "StoredUsage" => vec![
            sample
                .with("readings", numbers(&[5, 1 << 40, 7, 1 << 41]))
                .with("accruals", numbers(&[3, 1 << 42, 9, 59, 1 << 43, 11])),
        ],
        "Membership" => vec![
            sample
                .map_list("members", |at, member| {
                    member.with("node", Value::U64([1, 1 << 40][at]))
                })
                .map_list("configs", |at, set| {
                    set.with("voters", numbers(&[1, 1 << 40][at..]))
                }),
        ],
        "Response.StreamsMarked.Marked" => vec![sample.clone(), sample.only(&["stream"])],
        // Of the failures, only a refusal can come from a log entry.
        "Answer" if sample.has("failure") => {
            let is_refusal = sample
                .get("failure")
                .as_message()
                .unwrap()
                .has_field_by_name("refused");
            let decided = is_refusal.then(|| sample.clone());
            decided
                .into_iter()
                .chain([sample.without(&["log_index"])])
                .collect()
        }
        "Refusal" => {
            let reason = sample.get("reason");
            let fields = fields_of(reason.as_enum_number().unwrap().try_into().unwrap());
            vec![sample.only(fields).with("reason", reason)]
        }
        "SnapshotManifest" => {
            let name = |at, file: Sample| file.with("name", text(&format!("{at}.sst")));
            vec![sample.map_list("files", name)]
        }
        "BucketPart" => {
            let family = |at: usize, section: Sample| section.with("family", text(Family::ALL[at].name()));
            vec![sample.map_list("sections", family)]
        }
        _ => vec![sample],
    }
}

/// The fields that a refusal has besides its reason.
fn fields_of(reason: Reason) -> &'static [&'static str] {
    use Reason::*;
    match reason {
        Unspecified | StreamGone | IdTaken | IssuerGone | StreamsUncounted | Importing | NotFlushed => &[],
        NotDeleting | TermOver | MoveOutdated | SegmentsLeft | Retained | NotEmpty => &[],
        BasinNotFound | BasinDeletionPending | BasinExists | BasinNotEmpty | Invalid | LimitReached => {
            &["text"]
        }
        StreamNotFound | StreamDeletionPending | StreamExists | AccessTokenExists => &["text"],
        TailMismatch => &["end"],
        CellInitialized => &["id"],
        ZoneRegistered => &["zone", "id"],
        NodeUnknown => &["node"],
        IncarnationEnded | NodeRegistered => &["node", "id"],
        ChannelUnknown | ChannelClass | ChannelInactive => &["channel"],
        ChannelOwned => &["channel", "node", "id", "epoch"],
        EpochMoved | SealOutOfOrder | EarlierEpochUnsealed => &["channel", "epoch"],
        AlreadySealed => &["channel", "epoch", "end", "by", "adopted"],
        StreamletNotOpen | OfferVoid => &["streamlet"],
        StreamletOpen => &["channel", "streamlet", "epoch"],
        FlushOutOfOrder => &["channel", "last", "checkpoint"],
        MergeOutOfOrder | PackOutOfOrder => &["channel", "last"],
        ObjectLive => &["object"],
    }
}

#[test]
fn every_field_of_the_metadata_survives_its_codec() {
    let mut codecs = codecs();
    check_log_and_consensus(&mut codecs);
    check_forwarding(&mut codecs);
    check_tables(&mut codecs);
    // These are tested in `bucket` and `store::snapshot`, whose codecs are private.
    codecs.expect_every_message_except(&[
        "BucketLogObject",
        "BucketManifest",
        "BucketPart",
        "SnapshotManifest",
        "SnapshotPiece",
    ]);
    codecs.finish(&[]);
}

fn check_log_and_consensus(codecs: &mut Codecs) {
    codecs.check("Entry", decode_entry, |entry| encode_entry(&entry));
    codecs.check("LogId", decode_log_id, |id| encode_log_id(&id));
    codecs.check("Vote", decode_vote, |vote| encode_vote(&vote));
    let decode = |bytes: &[u8]| decode_append(bytes, ANY_VERSION);
    codecs.check("AppendRequest", decode, |it| encode_append(&it));
    codecs.check("AppendResponse", decode_appended, |it| {
        encode_appended(&it.0, it.1)
    });
    codecs.check("VoteRequest", decode_vote_request, |it| encode_vote_request(&it));
    codecs.check("VoteResponse", decode_vote_response, |it| {
        encode_vote_response(&it)
    });
    codecs.check("TransferRequest", decode_transfer, |it| encode_transfer(&it));
    codecs.check("TransferResponse", decode_transferred, |it| {
        encode_transferred(&it)
    });
    codecs.check("SnapshotOpening", decode_opening, |it| {
        encode_opening(&it.0, it.1)
    });
    codecs.check("SnapshotResponse", decode_installed, |it| encode_installed(&it));
}

fn check_forwarding(codecs: &mut Codecs) {
    codecs.check("ProposeRequest", decode_propose, |it| {
        encode_propose(it.0.iter(), it.1)
    });
    codecs.check("ProposeResponse", decode_answers, |it| encode_answers(&it));
    codecs.check("ReadIndexRequest", decode_read_index, encode_read_index);
    codecs.check("ReadIndexResponse", decode_index, |it| encode_index(&it));
    codecs.check("ChangeRequest", decode_change, |it| encode_change(&it.0, it.1));
    codecs.check("ChangeResponse", decode_changed, |it| encode_changed(&it));
    codecs.check("Introduction", decode_introduction, |it| encode_introduction(&it));
}

/// Checks a table's key, and its rows, which are encoded as `message`.
fn table<T: Table<Key: Debug + PartialEq, Row: Debug>>(codecs: &mut Codecs, message: &str, key: T::Key) {
    assert_eq!(T::parse_key(&T::key(&key)).unwrap(), key, "{message}");
    codecs.check(message, |bytes| T::decode(&key, bytes), |row| T::encode(&row));
}

fn check_tables(codecs: &mut Codecs) {
    let (basin, stream) = (BasinId(u128::MAX - 1), StreamId(u128::MAX - 2));
    let (node, channel, number) = (NodeId(u64::MAX - 3), ChannelId(u32::MAX - 4), u64::MAX - 5);
    let (token, secret) = (AccessTokenId::new("token").unwrap(), *b"0123456789abcdef");
    table::<AppliedTable>(codecs, "Applied", ());
    table::<CellTable>(codecs, "Cell", ());
    table::<VersionTable>(codecs, "Version", ());
    table::<UptimeTable>(codecs, "Uptime", ());
    table::<SecurityTable>(codecs, "Security", ());
    table::<SecuritySetTable>(codecs, "SecuritySet", ());
    table::<ZoneRows>(codecs, "Zone", 6);
    table::<Nodes>(codecs, "Node", node);
    table::<Channels>(codecs, "Channel", channel);
    table::<Epochs>(codecs, "EpochState", (channel, Epoch(number)));
    table::<Basins>(codecs, "Basin", basin_name());
    table::<BasinIds>(codecs, "BasinId", basin);
    table::<DeletingBasins>(codecs, "DeletingBasin", basin);
    table::<StreamNames>(codecs, "StreamName", (basin, stream_name("s")));
    table::<Streams>(codecs, "Stream", stream);
    table::<ChannelStreamlets>(codecs, "ChannelStreamlet", (channel, stream));
    table::<DeletingStreams>(codecs, "DeletingStream", (number, stream));
    table::<ReplacedStreams>(codecs, "ReplacedStream", (basin, stream));
    table::<ProducerChanges>(codecs, "Producers", stream);
    table::<StreamProducers>(codecs, "Producers", stream);
    table::<Segments>(codecs, "Segment", (stream, number));
    table::<TrimmedStreams>(codecs, "TrimmedStream", stream);
    for origin in [SegmentOrigin::Flush, SegmentOrigin::Merge, SegmentOrigin::Index] {
        let object = SegmentObjectId {
            channel,
            epoch: Epoch(7),
            origin,
            seq: FlushSeq(8),
            part: 9,
        };
        table::<SegmentObjects>(codecs, "SegmentObject", object);
        table::<ErasureMarks>(codecs, "ErasureMark", object);
        table::<ErasureQueue>(
            codecs,
            "ErasureQueueEntry",
            ErasureMark {
                at_ms: number,
                object,
            },
        );
        table::<DeadObjects>(codecs, "DeadObject", (number, object));
        table::<Manifests>(codecs, "ChainIndex", object);
    }
    table::<AccessTokens>(codecs, "AccessToken", secret);
    table::<AccessTokenIds>(codecs, "AccessTokenId", token.clone());
    table::<ExpiringTokens>(codecs, "ExpiringToken", (number, secret));
    table::<RootSecrets>(codecs, "RootSecret", [10; 32]);
    table::<TokenHoldings>(codecs, "Holdings", token.clone());
    let issuer = Issuer {
        id: token,
        key: [11; 16],
    };
    table::<IssuedTokens>(codecs, "IssuedToken", (issuer, secret));
    table::<BasinHolders>(codecs, "BasinHolders", basin);
    table::<StreamCounts>(codecs, "StreamCount", basin);
    table::<Usage>(codecs, "Usage", (None, 12));
    table::<Usage>(codecs, "Usage", (Some(basin_name()), 12));
    table::<StoredUsage>(codecs, "StoredUsage", Holder::Basin(basin_name()));
    table::<StoredUsage>(codecs, "StoredUsage", Holder::Stream(stream));
    table::<UsageReports>(codecs, "UsageReports", node);
    table::<ErasureTable>(codecs, "Erasure", ());
    table::<AuditRuns>(codecs, "AuditRun", node);
    table::<DeclaredSettings>(codecs, "DeclaredSettings", node);
    table::<IndexProgressTable>(codecs, "StreamIndexProgress", ());
    table::<Summaries>(codecs, "StreamSummary", stream);
    table::<DueStreams>(
        codecs,
        "StreamIndexEntry",
        Due {
            at_ms: number,
            stream,
        },
    );
    table::<LongStreams>(codecs, "StreamIndexEntry", stream);
    table::<UnnotedStreams>(codecs, "StreamIndexEntry", stream);
    let frames_len = number;
    table::<TrimmedSegments>(codecs, "StreamIndexEntry", TrimmedSegment { frames_len, stream });
    table::<AccountTable>(codecs, "Account", ());
    table::<AccountChanges>(codecs, "AccountChange", number);
    table::<Directory>(codecs, "DirectoryEntry", basin_name());
    table::<LocalRevocations>(codecs, "LocalRevocation", secret);
    table::<UnreportedBasins>(codecs, "Unreported", basin_name());
    table::<WatchTotalsTable>(codecs, "WatchTotals", ());
    table::<WatchPrefixLengths>(codecs, "WatchPrefixLengths", basin);
    table::<WatchPrefixes>(codecs, "WatchPrefix", (basin, true, b"s/".to_vec()));
    table::<Outboxes>(codecs, "Outbox", stream);
    table::<OutboxRows>(codecs, "OutboxRow", (stream, Default::default()));
    table::<OutboxShares>(codecs, "OutboxShare", number);
    table::<WatchRevisions>(codecs, "WatchRevision", basin);
    table::<PrefixNodes>(codecs, "PrefixNode", (Tree { number, basin }, b"s/".to_vec()));
    table::<QueueTotalsTable>(codecs, "QueueTotals", ());
    table::<QueueStates>(codecs, "QueueState", stream);
    table::<QueueRows>(codecs, "QueueRow", (stream, StreamId(13)));
    table::<QueueTickets>(codecs, "QueueTicket", (stream, number));
    table::<QueueTimers>(codecs, "QueueTimer", (stream, number, StreamId(13)));
    table::<QueueAlarms>(codecs, "QueueTimer", (stream, number, StreamId(13)));
    table::<BasinBytes>(codecs, "BasinBytes", basin);
}
