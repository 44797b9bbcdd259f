//! Typed rows over families. Only this module knows which key and which encoding belong together.

use millrace_api::id::{BasinId, ChannelId, Epoch, FlushSeq, NodeId, StreamId, ZoneGen};
use millrace_api::name::{AccessTokenId, BasinName, StreamName};
use millrace_api::position::SeqNum;
use millrace_api::segment::{SegmentObjectId, SegmentOrigin};
use prost::Message;

use crate::codec::{DecodeError, Name, Row, strictly};
use crate::error::StoreError;
use crate::pb;
use crate::record::account::{Account, AccountChange, DirectoryEntry, LocalRevocation, Unreported};
use crate::record::erasure::{Erasure, ErasureMark};
use crate::record::index::{Due, IndexProgress, Summary, TrimmedSegment};
use crate::record::prefix_tree::{PrefixNode, Tree};
use crate::record::queue::{QueueRow, QueueState, QueueTotals};
use crate::record::segment::{ChainRow, ManifestNamesRow, SegmentObjectRow};
use crate::record::usage::{Holder, Readings, ReportsRow, UsageRow};
use crate::record::watch::{Outbox, OutboxPosition, OutboxRow, PrefixLength, WatchTotals};
use crate::record::*;
pub use crate::record::{SecretKey, secret_key};
use crate::state::keys::{Family, key_after, prefix_end};
use crate::state::kv::Read;
use crate::state::txn::Txn;
use crate::version::Version;

/// One family: the types of its keys and rows, and their encodings.
pub trait Table {
    const FAMILY: Family;
    type Key;
    type Row;

    fn key(key: &Self::Key) -> Vec<u8>;
    fn parse_key(bytes: &[u8]) -> Result<Self::Key, DecodeError>;
    fn encode(row: &Self::Row) -> Vec<u8>;
    fn decode(key: &Self::Key, bytes: &[u8]) -> Result<Self::Row, DecodeError>;
}

/// Rows with their keys, in key order.
pub type Rows<T> = Vec<(<T as Table>::Key, <T as Table>::Row)>;

/// Reads of typed rows.
pub trait ReadTable: Read {
    fn row<T: Table>(&self, key: &T::Key) -> Result<Option<T::Row>, StoreError> {
        let Some(bytes) = self.get(T::FAMILY, &T::key(key))? else {
            return Ok(None);
        };
        let row = T::decode(key, &bytes).map_err(|error| error.in_store(T::FAMILY.name()))?;
        Ok(Some(row))
    }

    /// See [`Read::prefetch`].
    fn prefetch_rows<'k, T: Table<Key: 'k>>(
        &self,
        keys: impl IntoIterator<Item = &'k T::Key>,
    ) -> Result<(), StoreError> {
        let mut keys = keys.into_iter().peekable();
        match (keys.next(), keys.peek()) {
            (Some(first), Some(_)) => {
                self.prefetch(T::FAMILY, [first].into_iter().chain(keys).map(T::key).collect())
            }
            _ => Ok(()),
        }
    }

    /// The version of the cluster. `apply` goes by it where a later version does otherwise than an earlier one.
    fn version(&self) -> Result<Version, StoreError> {
        Ok(self.row::<VersionTable>(&())?.unwrap_or(Version::FIRST))
    }

    /// The first `limit` rows whose keys start with `prefix` and, if given, come after `after`.
    fn rows<T: Table>(
        &self,
        prefix: &[u8],
        after: Option<&[u8]>,
        limit: usize,
    ) -> Result<Rows<T>, StoreError> {
        let from = match after.map(key_after) {
            Some(after) if after.as_slice() > prefix => after,
            _ => prefix.to_vec(),
        };
        self.rows_between::<T>(&from, prefix_end(prefix).as_deref(), limit)
    }

    /// The first `limit` rows with `from <= key < end`.
    fn rows_between<T: Table>(
        &self,
        from: &[u8],
        end: Option<&[u8]>,
        limit: usize,
    ) -> Result<Rows<T>, StoreError> {
        self.scan(T::FAMILY, from, end, limit)?
            .into_iter()
            .map(|(key, value)| {
                let key = T::parse_key(&key)?;
                let row = T::decode(&key, &value)?;
                Ok((key, row))
            })
            .collect::<Result<_, DecodeError>>()
            .map_err(|error| error.in_store(T::FAMILY.name()))
    }
}

impl<R: Read + ?Sized> ReadTable for R {}

impl Txn<'_> {
    pub fn write<T: Table>(&mut self, key: &T::Key, row: &T::Row) {
        self.put(T::FAMILY, T::key(key), T::encode(row));
    }

    pub fn remove<T: Table>(&mut self, key: &T::Key) {
        self.delete(T::FAMILY, T::key(key));
    }

    /// The keys with this prefix that the transaction has changed, in order, each with whether it has a row now.
    pub(crate) fn written<T: Table>(&self, prefix: &[u8]) -> Result<Vec<(T::Key, bool)>, StoreError> {
        let parse = |key: &[u8]| T::parse_key(key).map_err(|error| error.in_store(T::FAMILY.name()));
        self.changed(T::FAMILY, prefix, prefix_end(prefix).as_deref())
            .map(|(key, value)| Ok((parse(key)?, value.is_some())))
            .collect()
    }
}

fn number<const N: usize>(bytes: &[u8], at: usize) -> Result<[u8; N], DecodeError> {
    bytes
        .get(at..at + N)
        .and_then(|part| part.try_into().ok())
        .ok_or_else(|| DecodeError::unknown("key", format_args!("{} bytes", bytes.len())))
}

fn whole<const N: usize>(bytes: &[u8]) -> Result<[u8; N], DecodeError> {
    bytes
        .try_into()
        .map_err(|_| DecodeError::unknown("key", format_args!("{} bytes", bytes.len())))
}

fn parse_name<T: Name>(bytes: &[u8]) -> Result<T, DecodeError> {
    T::decode(std::str::from_utf8(bytes).map_err(|error| DecodeError::unknown("key", error))?)
}

/// The origin of an object in its key. The numbers are stored: see [`Family`].
const ORIGIN_FLUSH: u8 = 1;
const ORIGIN_MERGE: u8 = 2;
const ORIGIN_INDEX: u8 = 3;

fn object_key(object: &SegmentObjectId) -> Vec<u8> {
    let origin = match object.origin {
        SegmentOrigin::Flush => ORIGIN_FLUSH,
        SegmentOrigin::Merge => ORIGIN_MERGE,
        SegmentOrigin::Index => ORIGIN_INDEX,
    };
    [
        &object.channel.0.to_be_bytes()[..],
        &object.epoch.0.to_be_bytes(),
        &[origin],
        &object.seq.0.to_be_bytes(),
        &object.part.to_be_bytes(),
    ]
    .concat()
}

fn object_at(bytes: &[u8], at: usize) -> Result<SegmentObjectId, DecodeError> {
    let origin = match number::<1>(bytes, at + 12)? {
        [ORIGIN_FLUSH] => SegmentOrigin::Flush,
        [ORIGIN_MERGE] => SegmentOrigin::Merge,
        [ORIGIN_INDEX] => SegmentOrigin::Index,
        [other] => return Err(DecodeError::unknown("segment origin", other)),
    };
    Ok(SegmentObjectId {
        channel: ChannelId(u32::from_be_bytes(number(bytes, at)?)),
        epoch: Epoch(u64::from_be_bytes(number(bytes, at + 4)?)),
        origin,
        seq: FlushSeq(u64::from_be_bytes(number(bytes, at + 13)?)),
        part: u32::from_be_bytes(number(bytes, at + 21)?),
    })
}

macro_rules! table {
    (
        $(#[$doc:meta])* $table:ident in $family:ident: $key_type:ty => $row_type:ty;
        key $key:pat => $key_bytes:expr, $bytes:ident => $parsed:expr;
        row $message:ty;
    ) => {
        $(#[$doc])*
        pub struct $table;

        impl Table for $table {
            const FAMILY: Family = Family::$family;
            type Key = $key_type;
            type Row = $row_type;

            fn key($key: &Self::Key) -> Vec<u8> {
                $key_bytes
            }

            fn parse_key($bytes: &[u8]) -> Result<Self::Key, DecodeError> {
                $parsed
            }

            fn encode(row: &Self::Row) -> Vec<u8> {
                Row::<Self::Key, $message>::to_row(row).encode_to_vec()
            }

            fn decode(key: &Self::Key, bytes: &[u8]) -> Result<Self::Row, DecodeError> {
                strictly("row", bytes, |message: $message| Row::from_row(key, message))
            }
        }
    };
}

/// The keys of the `system` family.
pub const APPLIED: &[u8] = b"applied";
pub const CELL: &[u8] = b"cell";
pub const VERSION: &[u8] = b"version";
pub const SECURITY: &[u8] = b"security";
pub const SECURITY_SET: &[u8] = b"security_set";
pub const UPTIME: &[u8] = b"uptime";

table! {
    /// How far the state follows the log.
    AppliedTable in System: () => Applied;
    key () => APPLIED.to_vec(), _bytes => Ok(());
    row pb::Applied;
}
table! {
    CellTable in System: () => u128;
    key () => CELL.to_vec(), _bytes => Ok(());
    row pb::Cell;
}
table! {
    /// Without a row until the version is raised: replicas of the first release have none, and compare their states.
    VersionTable in System: () => Version;
    key () => VERSION.to_vec(), _bytes => Ok(());
    row pb::Version;
}
table! {
    /// Without a row until a voter or an operator records something, which takes version 3.
    SecurityTable in System: () => Security;
    key () => SECURITY.to_vec(), _bytes => Ok(());
    row pb::Security;
}
table! {
    /// Has a row once an operator has set the security settings.
    SecuritySetTable in System: () => ();
    key () => SECURITY_SET.to_vec(), _bytes => Ok(());
    row pb::SecuritySet;
}
impl DeclaredSettings {
    pub const PREFIX: &[u8] = b"declared_settings/";
}
table! {
    DeclaredSettings in System: NodeId => Vec<DeclaredSetting>;
    key node => [Self::PREFIX, &node.0.to_be_bytes()].concat(),
        bytes => Ok(NodeId(u64::from_be_bytes(whole(behind(Self::PREFIX, bytes)?)?)));
    row pb::DeclaredSettings;
}
impl AuditRuns {
    pub const PREFIX: &[u8] = b"audit_run/";
}
table! {
    AuditRuns in System: NodeId => AuditRun;
    key node => [Self::PREFIX, &node.0.to_be_bytes()].concat(),
        bytes => Ok(NodeId(u64::from_be_bytes(whole(behind(Self::PREFIX, bytes)?)?)));
    row pb::AuditRun;
}
table! {
    /// Has a row from version 5 on, in clusters that have had a stream with a TTL.
    UptimeTable in System: () => Uptimes;
    key () => UPTIME.to_vec(), _bytes => Ok(());
    row pb::Uptime;
}
table! {
    /// The generations of [`ZoneRows`]. Writing one clears the location, which belongs to the previous generation.
    Zones in Zones: u32 => ZoneGen;
    key zone => zone.to_be_bytes().to_vec(), bytes => Ok(u32::from_be_bytes(whole(bytes)?));
    row pb::Zone;
}
table! {
    ZoneRows in Zones: u32 => ZoneRow;
    key zone => Zones::key(zone), bytes => Zones::parse_key(bytes);
    row pb::Zone;
}
table! {
    Nodes in Nodes: NodeId => NodeRecord;
    key node => node.0.to_be_bytes().to_vec(), bytes => Ok(NodeId(u64::from_be_bytes(whole(bytes)?)));
    row pb::Node;
}
table! {
    Channels in Channels: ChannelId => ChannelRow;
    key channel => channel.0.to_be_bytes().to_vec(), bytes => Ok(ChannelId(u32::from_be_bytes(whole(bytes)?)));
    row pb::Channel;
}
table! {
    Epochs in Epochs: (ChannelId, Epoch) => EpochState;
    key (channel, epoch) => [&channel.0.to_be_bytes()[..], &epoch.0.to_be_bytes()].concat(),
        bytes => Ok((
            ChannelId(u32::from_be_bytes(number(bytes, 0)?)),
            Epoch(u64::from_be_bytes(number(bytes, 4)?)),
        ));
    row pb::EpochState;
}
table! {
    Basins in Basins: BasinName => BasinRecord;
    key name => name.as_bytes().to_vec(), bytes => parse_name(bytes);
    row pb::Basin;
}
table! {
    BasinIds in BasinIds: BasinId => BasinName;
    key basin => basin.to_bytes().to_vec(), bytes => Ok(BasinId::from_bytes(whole(bytes)?));
    row pb::BasinId;
}
table! {
    DeletingBasins in DeletingBasins: BasinId => DeletingBasin;
    key basin => basin.to_bytes().to_vec(), bytes => Ok(BasinId::from_bytes(whole(bytes)?));
    row pb::DeletingBasin;
}
table! {
    StreamNames in StreamNames: (BasinId, StreamName) => StreamEntry;
    key (basin, name) => [&basin.to_bytes()[..], name.as_bytes()].concat(),
        bytes => Ok((BasinId::from_bytes(number(bytes, 0)?), parse_name(&bytes[16..])?));
    row pb::StreamName;
}
table! {
    Streams in Streams: StreamId => StreamRecord;
    key stream => stream.to_bytes().to_vec(), bytes => Ok(StreamId::from_bytes(whole(bytes)?));
    row pb::Stream;
}
table! {
    ChannelStreamlets in ChannelStreamlets: (ChannelId, StreamId) => StreamletRow;
    key (channel, stream) => [&channel.0.to_be_bytes()[..], &stream.to_bytes()].concat(),
        bytes => Ok((
            ChannelId(u32::from_be_bytes(number(bytes, 0)?)),
            StreamId::from_bytes(number(bytes, 4)?),
        ));
    row pb::ChannelStreamlet;
}
table! {
    DeletingStreams in DeletingStreams: (u64, StreamId) => ();
    key (log_index, stream) => [&log_index.to_be_bytes()[..], &stream.to_bytes()].concat(),
        bytes => Ok((u64::from_be_bytes(number(bytes, 0)?), StreamId::from_bytes(number(bytes, 8)?)));
    row pb::DeletingStream;
}
table! {
    Segments in Segments: (StreamId, SeqNum) => ChainRow;
    key (stream, last) => [&stream.to_bytes()[..], &last.to_be_bytes()].concat(),
        bytes => Ok((StreamId::from_bytes(number(bytes, 0)?), u64::from_be_bytes(number(bytes, 16)?)));
    row pb::Segment;
}
table! {
    SegmentObjects in SegmentObjects: SegmentObjectId => SegmentObjectRow;
    key object => object_key(object), bytes => object_at(bytes, 0);
    row pb::SegmentObject;
}
table! {
    DeadObjects in DeadObjects: (u64, SegmentObjectId) => ();
    key (log_index, object) => [&log_index.to_be_bytes()[..], &object_key(object)].concat(),
        bytes => Ok((u64::from_be_bytes(number(bytes, 0)?), object_at(bytes, 8)?));
    row pb::DeadObject;
}
table! {
    TrimmedStreams in TrimmedStreams: StreamId => ();
    key stream => stream.to_bytes().to_vec(), bytes => Ok(StreamId::from_bytes(whole(bytes)?));
    row pb::TrimmedStream;
}
table! {
    Manifests in Manifests: SegmentObjectId => ManifestNamesRow;
    key object => object_key(object), bytes => object_at(bytes, 0);
    row pb::ChainIndex;
}

/// The part of a key behind what all keys of its table begin with, where several share a family.
fn behind<'a>(prefix: &[u8], key: &'a [u8]) -> Result<&'a [u8], DecodeError> {
    key.strip_prefix(prefix)
        .ok_or_else(|| DecodeError::unknown("key", String::from_utf8_lossy(key)))
}

impl AccessTokens {
    pub const PREFIX: &[u8] = b"access_token/";
}
impl AccessTokenIds {
    pub const PREFIX: &[u8] = b"access_token_id/";
}
impl ExpiringTokens {
    pub const PREFIX: &[u8] = b"access_token_expiry/";
}
impl RootSecrets {
    pub const PREFIX: &[u8] = b"root_secret/";
}

table! {
    AccessTokens in System: SecretKey => AccessTokenRecord;
    key secret => [Self::PREFIX, secret].concat(), bytes => whole(behind(Self::PREFIX, bytes)?);
    row pb::AccessToken;
}
table! {
    /// The hash of the secret of the token with an id.
    AccessTokenIds in System: AccessTokenId => [u8; 32];
    key id => [Self::PREFIX, id.as_bytes()].concat(), bytes => parse_name(behind(Self::PREFIX, bytes)?);
    row pb::AccessTokenId;
}
table! {
    /// Those that expire, by their time in milliseconds since the Unix epoch.
    ExpiringTokens in System: (u64, SecretKey) => ();
    key (expires_ms, secret) => [Self::PREFIX, &expires_ms.to_be_bytes(), secret].concat(),
        bytes => {
            let key = behind(Self::PREFIX, bytes)?;
            Ok((u64::from_be_bytes(number(key, 0)?), number(key, 8)?))
        };
    row pb::ExpiringToken;
}
table! {
    /// Hashes of the secrets that root tokens had, revoked ones among them.
    RootSecrets in System: [u8; 32] => ();
    key secret_hash => [Self::PREFIX, secret_hash].concat(), bytes => whole(behind(Self::PREFIX, bytes)?);
    row pb::RootSecret;
}

impl IssuedTokens {
    pub const PREFIX: &[u8] = b"issued_token/";

    /// What the keys of all issuers with this id begin with.
    pub fn of_id(id: &AccessTokenId) -> Vec<u8> {
        let len = u8::try_from(id.len()).expect("an id is short");
        [Self::PREFIX, &[len], id.as_bytes()].concat()
    }

    /// What the keys of one issuer begin with.
    pub fn of(issuer: &Issuer) -> Vec<u8> {
        [&Self::of_id(&issuer.id)[..], &issuer.key].concat()
    }
}
impl TokenHoldings {
    pub const PREFIX: &[u8] = b"holdings/";
}
impl BasinHolders {
    pub const PREFIX: &[u8] = b"basin_holders/";
}
impl StreamCounts {
    pub const PREFIX: &[u8] = b"stream_count/";
}

table! {
    /// Each token, under each of its issuers.
    IssuedTokens in System: (Issuer, SecretKey) => ();
    key (issuer, secret) => [&Self::of(issuer)[..], secret].concat(),
        bytes => {
            let key = behind(Self::PREFIX, bytes)?;
            let id_end = 1 + usize::from(number::<1>(key, 0)?[0]);
            let (issuer, secret) = (number(key, id_end)?, number(key, id_end + 16)?);
            let id = parse_name(&key[1..id_end])?;
            Ok((Issuer { id, key: issuer }, secret))
        };
    row pb::IssuedToken;
}
table! {
    /// Without a row for an id that holds nothing.
    TokenHoldings in System: AccessTokenId => Holdings;
    key id => [Self::PREFIX, id.as_bytes()].concat(), bytes => parse_name(behind(Self::PREFIX, bytes)?);
    row pb::Holdings;
}
table! {
    /// The ids whose holdings include a basin.
    BasinHolders in System: BasinId => Vec<AccessTokenId>;
    key basin => [Self::PREFIX, &basin.to_bytes()].concat(),
        bytes => Ok(BasinId::from_bytes(whole(behind(Self::PREFIX, bytes)?)?));
    row pb::BasinHolders;
}
table! {
    StreamCounts in System: BasinId => StreamCount;
    key basin => [Self::PREFIX, &basin.to_bytes()].concat(),
        bytes => Ok(BasinId::from_bytes(whole(behind(Self::PREFIX, bytes)?)?));
    row pb::StreamCount;
}

impl StreamProducers {
    pub const PREFIX: &[u8] = b"producers/";
}
impl ProducerChanges {
    pub const PREFIX: &[u8] = b"producer_changes/";
}
impl ReplacedStreams {
    pub const PREFIX: &[u8] = b"replaced_stream/";

    pub fn prefix(basin: BasinId) -> Vec<u8> {
        [Self::PREFIX, &basin.to_bytes()].concat()
    }
}

table! {
    /// Not in the stream's row, which every request and most commands read.
    StreamProducers in System: StreamId => Producers;
    key stream => [Self::PREFIX, &stream.to_bytes()].concat(),
        bytes => Ok(StreamId::from_bytes(whole(behind(Self::PREFIX, bytes)?)?));
    row pb::Producers;
}
table! {
    /// Not merged into [`StreamProducers`] yet. `state::producers` reads and writes both.
    ProducerChanges in System: StreamId => Producers;
    key stream => [Self::PREFIX, &stream.to_bytes()].concat(),
        bytes => Ok(StreamId::from_bytes(whole(behind(Self::PREFIX, bytes)?)?));
    row pb::Producers;
}
table! {
    /// Deleting streams whose names other streams have taken.
    ReplacedStreams in System: (BasinId, StreamId) => ();
    key (basin, stream) => [Self::PREFIX, &basin.to_bytes(), &stream.to_bytes()].concat(),
        bytes => {
            let ids: [u8; 32] = whole(behind(Self::PREFIX, bytes)?)?;
            Ok((BasinId::from_bytes(whole(&ids[..16])?), StreamId::from_bytes(whole(&ids[16..])?)))
        };
    row pb::ReplacedStream;
}

impl Usage {
    pub const PREFIX: &[u8] = b"usage/";

    /// What the keys of a basin, or of the account, begin with. No name of a basin has a slash.
    pub fn prefix(basin: Option<&BasinName>) -> Vec<u8> {
        let name = basin.map_or(&[][..], |name| name.as_bytes());
        [Self::PREFIX, name, b"/"].concat()
    }
}

impl StoredUsage {
    pub const PREFIX: &[u8] = b"usage_stored/";
    const BASIN: u8 = b'b';
    const STREAM: u8 = b's';

    /// What the keys of all basins begin with.
    pub fn basins() -> Vec<u8> {
        [Self::PREFIX, &[Self::BASIN]].concat()
    }
}

pub const USAGE_REPORTS: &[u8] = b"usage_reports/";

table! {
    /// By basin, or `None` for the account, and minute.
    Usage in System: (Option<BasinName>, u32) => UsageRow;
    key (basin, minute) => [&Self::prefix(basin.as_ref())[..], &minute.to_be_bytes()].concat(),
        bytes => {
            let key = behind(Self::PREFIX, bytes)?;
            let name_len = key.len().saturating_sub(5);
            let minute = u32::from_be_bytes(number(key, name_len + 1)?);
            match name_len {
                0 => Ok((None, minute)),
                _ => Ok((Some(parse_name(&key[..name_len])?), minute)),
            }
        };
    row pb::Usage;
}
table! {
    StoredUsage in System: Holder => Readings;
    key holder => match holder {
            Holder::Basin(name) => [Self::PREFIX, &[Self::BASIN], name.as_bytes()].concat(),
            Holder::Stream(stream) => [Self::PREFIX, &[Self::STREAM], &stream.to_bytes()].concat(),
        },
        bytes => match behind(Self::PREFIX, bytes)?.split_first() {
            Some((&Self::BASIN, name)) => Ok(Holder::Basin(parse_name(name)?)),
            Some((&Self::STREAM, stream)) => Ok(Holder::Stream(StreamId::from_bytes(whole(stream)?))),
            _ => Err(DecodeError::unknown("key", String::from_utf8_lossy(bytes))),
        };
    row pb::StoredUsage;
}
table! {
    UsageReports in System: NodeId => ReportsRow;
    key node => [USAGE_REPORTS, &node.0.to_be_bytes()].concat(),
        bytes => Ok(NodeId(u64::from_be_bytes(whole(behind(USAGE_REPORTS, bytes)?)?)));
    row pb::UsageReports;
}

/// What the keys of all rows of the [stream index](crate::record::index) begin with, except for its progress.
pub const STREAM_INDEX: &[u8] = b"stream_index/";
pub const STREAM_INDEX_PROGRESS: &[u8] = b"stream_index_progress";

impl Summaries {
    pub const PREFIX: &[u8] = b"stream_index/s";
}
impl DueStreams {
    pub const PREFIX: &[u8] = b"stream_index/d";
}
impl UnnotedStreams {
    pub const PREFIX: &[u8] = b"stream_index/u";
}
impl TrimmedSegments {
    pub const PREFIX: &[u8] = b"stream_index/t";
}
impl LongStreams {
    pub const PREFIX: &[u8] = b"stream_index/l";
}
impl BasinBytes {
    pub const PREFIX: &[u8] = b"stream_index/b";
}

table! {
    IndexProgressTable in System: () => IndexProgress;
    key () => STREAM_INDEX_PROGRESS.to_vec(), _bytes => Ok(());
    row pb::StreamIndexProgress;
}
table! {
    Summaries in System: StreamId => Summary;
    key stream => [Self::PREFIX, &stream.to_bytes()].concat(),
        bytes => Ok(StreamId::from_bytes(whole(behind(Self::PREFIX, bytes)?)?));
    row pb::StreamSummary;
}
table! {
    /// Earliest first.
    DueStreams in System: Due => ();
    key due => [Self::PREFIX, &due.at_ms.to_be_bytes(), &due.stream.to_bytes()].concat(),
        bytes => {
            let key = behind(Self::PREFIX, bytes)?;
            Ok(Due { at_ms: u64::from_be_bytes(number(key, 0)?), stream: StreamId::from_bytes(number(key, 8)?) })
        };
    row pb::StreamIndexEntry;
}
table! {
    /// Streams whose stored bytes differ from their latest usage reading.
    UnnotedStreams in System: StreamId => ();
    key stream => [Self::PREFIX, &stream.to_bytes()].concat(),
        bytes => Ok(StreamId::from_bytes(whole(behind(Self::PREFIX, bytes)?)?));
    row pb::StreamIndexEntry;
}
table! {
    /// See [`Summary::is_long`].
    LongStreams in System: StreamId => ();
    key stream => [Self::PREFIX, &stream.to_bytes()].concat(),
        bytes => Ok(StreamId::from_bytes(whole(behind(Self::PREFIX, bytes)?)?));
    row pb::StreamIndexEntry;
}
table! {
    /// Largest first, so that a reader can stop before those that are too small to be shortened.
    TrimmedSegments in System: TrimmedSegment => ();
    key it => [Self::PREFIX, &(!it.frames_len).to_be_bytes(), &it.stream.to_bytes()].concat(),
        bytes => {
            let key = behind(Self::PREFIX, bytes)?;
            let frames_len = !u64::from_be_bytes(number(key, 0)?);
            Ok(TrimmedSegment { frames_len, stream: StreamId::from_bytes(number(key, 8)?) })
        };
    row pb::StreamIndexEntry;
}
table! {
    /// Without a row for a basin that stores nothing.
    BasinBytes in System: BasinId => u64;
    key basin => [Self::PREFIX, &basin.to_bytes()].concat(),
        bytes => Ok(BasinId::from_bytes(whole(behind(Self::PREFIX, bytes)?)?));
    row pb::BasinBytes;
}

/// The prefix of all rows about [erasure].
pub const ERASURE: &[u8] = b"erasure";

impl ErasureMarks {
    pub const PREFIX: &[u8] = b"erasure/m";
}
impl ErasureQueue {
    pub const PREFIX: &[u8] = b"erasure/q";

    /// The prefix of the marks with this time.
    pub fn at(ms: u64) -> Vec<u8> {
        [Self::PREFIX, &ms.to_be_bytes()].concat()
    }
}

table! {
    ErasureTable in System: () => Erasure;
    key () => ERASURE.to_vec(), _bytes => Ok(());
    row pb::Erasure;
}
table! {
    ErasureMarks in System: SegmentObjectId => u64;
    key object => [Self::PREFIX, &object_key(object)].concat(), bytes => object_at(behind(Self::PREFIX, bytes)?, 0);
    row pb::ErasureMark;
}
table! {
    ErasureQueue in System: ErasureMark => ();
    key mark => [Self::at(mark.at_ms), object_key(&mark.object)].concat(),
        bytes => {
            let key = behind(Self::PREFIX, bytes)?;
            Ok(ErasureMark { at_ms: u64::from_be_bytes(number(key, 0)?), object: object_at(key, 8)? })
        };
    row pb::ErasureQueueEntry;
}

/// What the keys of all rows about watches begin with.
pub const WATCH: &[u8] = b"watch";

impl WatchPrefixLengths {
    pub const PREFIX: &[u8] = b"watch/l";
}
impl WatchPrefixes {
    pub const PREFIX: &[u8] = b"watch/p";
}
impl Outboxes {
    pub const PREFIX: &[u8] = b"watch/o";
}
impl OutboxRows {
    pub const PREFIX: &[u8] = b"watch/r";
}
impl OutboxShares {
    pub const PREFIX: &[u8] = b"watch/s";
}
impl WatchRevisions {
    pub const PREFIX: &[u8] = b"watch/v";
}
impl PrefixNodes {
    pub const PREFIX: &[u8] = b"watch/n";

    /// The start of the keys of the trees with this number, in all basins.
    pub fn prefix(number: u64) -> Vec<u8> {
        [Self::PREFIX, &number.to_be_bytes()].concat()
    }
}

table! {
    /// Has a row in clusters that have had a watch.
    WatchTotalsTable in System: () => WatchTotals;
    key () => b"watch_totals".to_vec(), _bytes => Ok(());
    row pb::WatchTotals;
}
table! {
    WatchPrefixLengths in System: BasinId => Vec<PrefixLength>;
    key basin => [Self::PREFIX, &basin.to_bytes()].concat(),
        bytes => Ok(BasinId::from_bytes(whole(behind(Self::PREFIX, bytes)?)?));
    row pb::WatchPrefixLengths;
}
table! {
    /// The watches without a creator that are not deleted, by basin, whether they are scoped, and prefix.
    WatchPrefixes in System: (BasinId, bool, Vec<u8>) => Vec<StreamId>;
    key (basin, is_scoped, prefix) => [Self::PREFIX, &basin.to_bytes(), &[u8::from(*is_scoped)], prefix].concat(),
        bytes => {
            let key = behind(Self::PREFIX, bytes)?;
            Ok((BasinId::from_bytes(number(key, 0)?), number::<1>(key, 16)? != [0], key[17..].to_vec()))
        };
    row pb::WatchPrefix;
}
table! {
    Outboxes in System: StreamId => Outbox;
    key watch => [Self::PREFIX, &watch.to_bytes()].concat(),
        bytes => Ok(StreamId::from_bytes(whole(behind(Self::PREFIX, bytes)?)?));
    row pb::Outbox;
}
table! {
    OutboxRows in System: (StreamId, OutboxPosition) => OutboxRow;
    key (watch, at) => [Self::PREFIX, &watch.to_bytes(), &at.index.to_be_bytes(), &at.part.to_be_bytes()].concat(),
        bytes => {
            let key = behind(Self::PREFIX, bytes)?;
            let (index, part) = (u64::from_be_bytes(number(key, 16)?), u32::from_be_bytes(number(key, 24)?));
            Ok((StreamId::from_bytes(number(key, 0)?), OutboxPosition { index, part }))
        };
    row pb::OutboxRow;
}
table! {
    /// The bytes in the outboxes that count toward a share. There is no row for 0.
    OutboxShares in System: u64 => u64;
    key share => [Self::PREFIX, &share.to_be_bytes()].concat(),
        bytes => Ok(u64::from_be_bytes(whole(behind(Self::PREFIX, bytes)?)?));
    row pb::OutboxShare;
}
table! {
    /// The log index at which a basin's watches or queues last changed. There is no row once their trees are empty.
    WatchRevisions in System: BasinId => u64;
    key basin => [Self::PREFIX, &basin.to_bytes()].concat(),
        bytes => Ok(BasinId::from_bytes(whole(behind(Self::PREFIX, bytes)?)?));
    row pb::WatchRevision;
}
table! {
    PrefixNodes in System: (Tree, Vec<u8>) => PrefixNode;
    key (tree, prefix) => [&Self::prefix(tree.number)[..], &tree.basin.to_bytes(), prefix].concat(),
        bytes => {
            let key = behind(Self::PREFIX, bytes)?;
            let basin = BasinId::from_bytes(number(key, 8)?);
            Ok((Tree { number: u64::from_be_bytes(number(key, 0)?), basin }, key[24..].to_vec()))
        };
    row pb::PrefixNode;
}

/// What the keys of all rows about [queues](crate::record::queue) begin with.
pub const QUEUE: &[u8] = b"queue";

impl QueueStates {
    pub const PREFIX: &[u8] = b"queue/s";
}
impl QueueRows {
    pub const PREFIX: &[u8] = b"queue/r";

    pub fn prefix(queue: StreamId) -> Vec<u8> {
        [Self::PREFIX, &queue.to_bytes()].concat()
    }
}
impl QueueTickets {
    pub const PREFIX: &[u8] = b"queue/n";
}
impl QueueAlarms {
    pub const PREFIX: &[u8] = b"queue/a";
}
impl QueueTimers {
    pub const PREFIX: &[u8] = b"queue/t";

    /// The prefix of a queue's timers with this time.
    pub fn at(queue: StreamId, ms: u64) -> Vec<u8> {
        [Self::PREFIX, &queue.to_bytes(), &ms.to_be_bytes()].concat()
    }
}

table! {
    QueueTotalsTable in System: () => QueueTotals;
    key () => b"queue_totals".to_vec(), _bytes => Ok(());
    row pb::QueueTotals;
}
table! {
    QueueStates in System: StreamId => QueueState;
    key queue => [Self::PREFIX, &queue.to_bytes()].concat(),
        bytes => Ok(StreamId::from_bytes(whole(behind(Self::PREFIX, bytes)?)?));
    row pb::QueueState;
}
table! {
    /// By queue and stream.
    QueueRows in System: (StreamId, StreamId) => QueueRow;
    key (queue, stream) => [Self::PREFIX, &queue.to_bytes(), &stream.to_bytes()].concat(),
        bytes => {
            let key = behind(Self::PREFIX, bytes)?;
            Ok((StreamId::from_bytes(number(key, 0)?), StreamId::from_bytes(number(key, 16)?)))
        };
    row pb::QueueRow;
}
table! {
    /// The ready streams of each queue, in order of arrival.
    QueueTickets in System: (StreamId, u64) => StreamId;
    key (queue, ticket) => [Self::PREFIX, &queue.to_bytes(), &ticket.to_be_bytes()].concat(),
        bytes => {
            let key = behind(Self::PREFIX, bytes)?;
            Ok((StreamId::from_bytes(number(key, 0)?), u64::from_be_bytes(number(key, 16)?)))
        };
    row pb::QueueTicket;
}
table! {
    /// The leases and delays of each queue, by their end and stream.
    QueueTimers in System: (StreamId, u64, StreamId) => ();
    key (queue, ms, stream) => [&Self::at(*queue, *ms)[..], &stream.to_bytes()].concat(),
        bytes => {
            let key = behind(Self::PREFIX, bytes)?;
            let ms = u64::from_be_bytes(number(key, 16)?);
            Ok((StreamId::from_bytes(number(key, 0)?), ms, StreamId::from_bytes(number(key, 24)?)))
        };
    row pb::QueueTimer;
}
table! {
    /// The alarms of each queue's idle streams, by their time and stream. Unlike timers, they may be far ahead.
    QueueAlarms in System: (StreamId, u64, StreamId) => ();
    key (queue, ms, stream) => [Self::PREFIX, &queue.to_bytes(), &ms.to_be_bytes(), &stream.to_bytes()].concat(),
        bytes => {
            let key = behind(Self::PREFIX, bytes)?;
            let ms = u64::from_be_bytes(number(key, 16)?);
            Ok((StreamId::from_bytes(number(key, 0)?), ms, StreamId::from_bytes(number(key, 24)?)))
        };
    row pb::QueueTimer;
}

/// What the keys of all rows of an [account] begin with.
pub const ACCOUNT: &[u8] = b"account/";

impl AccountChanges {
    pub const PREFIX: &[u8] = b"account/c";
}

impl Directory {
    pub const PREFIX: &[u8] = b"account/d";
}

impl LocalRevocations {
    pub const PREFIX: &[u8] = b"account/r";
}

impl UnreportedBasins {
    pub const PREFIX: &[u8] = b"account/u";
}

table! {
    AccountTable in System: () => Account;
    key () => b"account/a".to_vec(), _bytes => Ok(());
    row pb::Account;
}

table! {
    /// A ring buffer of the home's latest revisions.
    AccountChanges in System: u64 => AccountChange;
    key slot => [Self::PREFIX, &slot.to_be_bytes()].concat(),
        bytes => Ok(u64::from_be_bytes(whole(behind(Self::PREFIX, bytes)?)?));
    row pb::AccountChange;
}

table! {
    Directory in System: BasinName => DirectoryEntry;
    key name => [Self::PREFIX, name.as_bytes()].concat(), bytes => parse_name(behind(Self::PREFIX, bytes)?);
    row pb::DirectoryEntry;
}

table! {
    LocalRevocations in System: SecretKey => LocalRevocation;
    key secret => [Self::PREFIX, secret].concat(), bytes => whole(behind(Self::PREFIX, bytes)?);
    row pb::LocalRevocation;
}

table! {
    UnreportedBasins in System: BasinName => Unreported;
    key name => [Self::PREFIX, name.as_bytes()].concat(), bytes => parse_name(behind(Self::PREFIX, bytes)?);
    row pb::Unreported;
}
