//! The disk of another node, as a replica store.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::{Bytes, BytesMut};
use millrace_api::id::{NodeId, ZoneGen};
use millrace_api::segment::SEGMENT_PREFIX;
use millrace_raft::grpc::Channel;
use millrace_server_base::rpc::framing::framed;
use millrace_server_channel::peer::directory::Peers;
use millrace_wal::zone::{DISK_OBJECT_BYTES_MAX, check_key, check_prefix};
use millrace_wal::{CreateOutcome, DeadKey, Payload, ReadRange, StoreError, ZoneStore, with_timeout};
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use super::call::{call, create_parts, next, only};
use super::pb::write_request::Change;
use super::pb::{self, get_request, get_response};
use super::write_stream::WriteStream;
use super::{LIST_PAGE, OBJECT_BYTES_MAX, STREAMED_BYTES_MAX};

const CREATE: &str = "http://millrace.zone/millrace.zone.v1.Zone/Create";
const GET: &str = "http://millrace.zone/millrace.zone.v1.Zone/Get";
const LIST: &str = "http://millrace.zone/millrace.zone.v1.Zone/List";
const DELETE: &str = "http://millrace.zone/millrace.zone.v1.Zone/Delete";
const ERASE_DELETED: &str = "http://millrace.zone/millrace.zone.v1.Zone/EraseDeleted";

/// Time for one page of keys, which the other node has in memory.
const LIST_TIMEOUT: Duration = Duration::from_secs(5);
/// Bytes that one create may have on their way before the other node takes them: the window of a stream.
const STREAM_BYTES: u64 = 2 << 20;
/// The same for all creates together, below the window of a connection. If creates that wait for room at the other node
/// filled it, those that have room would get nothing through, and none would ever finish.
const CONNECTION_BYTES: u64 = 6 << 20;
/// The unit in which both are counted.
const UNIT: u64 = 1024;

/// A store on the disk of another node.
///
/// - Its answers promise what the store of that node promises.
/// - Requests are made once. No answer, a disk of another generation, or a node that cannot be reached: `Retry`.
/// - Only the caller limits the time.
/// - Creates share a connection, uploads another, and everything else a third. So no create waits behind a segment or a
///   long read. Creates of more than a few MiB together wait for each other, and so do uploads.
/// - Small creates and deletes of chunks share a fourth, with one call for each kind.
/// - Objects of more than [`OBJECT_BYTES_MAX`] bytes are refused.
pub struct RemoteDisk {
    peers: Peers,
    node: NodeId,
    zone_gen: ZoneGen,
    connections: Mutex<Option<Connections>>,
    creating: Semaphore,
    uploading: Semaphore,
}

/// Connections to the node at one address.
struct Connections {
    address: String,
    /// The log index of the metadata that had this address.
    checked_at: u64,
    /// Deletes have the second, so that no create waits for them.
    writes: [WriteStream; 2],
    creates: Channel,
    uploads: Channel,
    others: Channel,
}

/// What a call is for. Each kind has a connection of its own.
#[derive(Clone, Copy)]
enum Kind {
    Creates,
    Uploads,
    Others,
}

impl RemoteDisk {
    /// The disk of `node`, as long as it has this generation. Connects when it is used.
    #[allow(clippy::new_ret_no_self)] // Nobody needs to know more than that it is a store.
    pub fn new(peers: Peers, node: NodeId, zone_gen: ZoneGen) -> Arc<dyn ZoneStore> {
        Arc::new(Self {
            peers,
            node,
            zone_gen,
            connections: Mutex::default(),
            creating: Semaphore::new((CONNECTION_BYTES / UNIT) as usize),
            uploading: Semaphore::new((CONNECTION_BYTES / UNIT) as usize),
        })
    }

    fn zone_gen(&self) -> Bytes {
        self.zone_gen.to_bytes().to_vec().into()
    }

    /// Picks from the connections to the address that the metadata have of the node.
    fn connected<T>(&self, pick: impl FnOnce(&Connections) -> T) -> Result<T, StoreError> {
        let (meta, mut connections) = (self.peers.meta(), self.connections.lock());
        let checked_at = meta.applied_index();
        if let Some(current) = connections.as_ref().filter(|it| it.checked_at == checked_at) {
            return Ok(pick(current));
        }
        let peer = self.peers.peer(self.node);
        let peer = peer.map_err(|status| StoreError::Retry(status.message().to_owned()))?;
        connections.take_if(|it| it.address != peer.address);
        let current = connections.get_or_insert_with(|| Connections {
            creates: self.peers.connection(&peer),
            uploads: self.peers.connection(&peer),
            others: self.peers.connection(&peer),
            writes: {
                let channel = self.peers.connection(&peer);
                [channel.clone(), channel].map(WriteStream::new)
            },
            address: peer.address.clone(),
            checked_at,
        });
        current.checked_at = checked_at;
        Ok(pick(current))
    }

    fn channel(&self, kind: Kind) -> Result<Channel, StoreError> {
        self.connected(|connections| match kind {
            Kind::Creates => connections.creates.clone(),
            Kind::Uploads => connections.uploads.clone(),
            Kind::Others => connections.others.clone(),
        })
    }

    /// Sends a small change through the [`WriteStream`]. `None` if it needs a call of its own, as segments do: their log may
    /// be busy for long.
    async fn stream(&self, key: &str, change: Change) -> Result<Option<bool>, StoreError> {
        if key.starts_with(SEGMENT_PREFIX) {
            return Ok(None);
        }
        let is_delete = matches!(change, Change::Delete(_));
        let writes = self.connected(|it| it.writes[usize::from(is_delete)].clone())?;
        let request = pb::WriteRequest {
            id: 0,
            zone_gen: self.zone_gen(),
            key: key.into(),
            change: Some(change),
        };
        writes.send(request).await.map(Some)
    }
}

impl RemoteDisk {
    async fn send(&self, kind: Kind, key: &str, payload: &Payload) -> Result<CreateOutcome, StoreError> {
        check_key(key)?;
        if payload.len() > OBJECT_BYTES_MAX {
            return Err(StoreError::Invalid(format!(
                "an object of {} bytes exceeds the limit of {OBJECT_BYTES_MAX} bytes for another node's disk",
                payload.len()
            )));
        }
        if payload.len() <= STREAMED_BYTES_MAX
            && let Some(exists) = self.stream(key, Change::Create(payload.to_bytes())).await?
        {
            return Ok(outcome(exists));
        }
        let first = pb::CreateRequest {
            zone_gen: self.zone_gen(),
            key: key.into(),
            len: payload.len(),
            piece: Bytes::new(),
        };
        let units = payload.len().min(STREAM_BYTES).div_ceil(UNIT).max(1);
        let room = match kind {
            Kind::Uploads => &self.uploading,
            Kind::Creates | Kind::Others => &self.creating,
        };
        let permit = room.acquire_many(units as u32).await;
        let _permit = permit.map_err(|_| StoreError::Retry("this node is stopping".into()))?;
        let channel = self.channel(kind)?;
        let answers = call(channel, CREATE, create_parts(&first, payload)).await?;
        let answer: pb::CreateResponse = only(answers).await?;
        Ok(outcome(answer.exists))
    }
}

#[async_trait]
impl ZoneStore for RemoteDisk {
    async fn create(&self, key: &str, payload: &Payload) -> Result<CreateOutcome, StoreError> {
        self.send(Kind::Creates, key, payload).await
    }

    async fn upload(&self, key: &str, payload: &Payload) -> Result<(), StoreError> {
        // An object that exists on a node's disk is the one that was sent: disks report no conflicts.
        self.send(Kind::Uploads, key, payload).await.map(drop)
    }

    async fn get(&self, key: &str, range: ReadRange) -> Result<Option<Bytes>, StoreError> {
        check_key(key)?;
        let request = pb::GetRequest {
            zone_gen: self.zone_gen(),
            key: key.into(),
            range: match range {
                ReadRange::Full => None,
                ReadRange::Range(range) => Some(get_request::Range::Bytes(pb::Bytes {
                    start: range.start,
                    end: range.end,
                })),
                ReadRange::Suffix(suffix) => Some(get_request::Range::Suffix(suffix)),
            },
        };
        let mut answers = call(self.channel(Kind::Others)?, GET, vec![framed(&request)]).await?;
        let first: pb::GetResponse = next(&mut answers).await?;
        let mut left = match first.answer {
            Some(get_response::Answer::Len(len)) => len,
            Some(get_response::Answer::Absent(_)) => return Ok(None),
            _ => return Err(malformed()),
        };
        if left > DISK_OBJECT_BYTES_MAX {
            return Err(malformed());
        }
        let mut pieces = Vec::new();
        while left > 0 {
            let Some(get_response::Answer::Piece(piece)) = next(&mut answers).await?.answer else {
                return Err(malformed());
            };
            left = left.checked_sub(piece.len() as u64).ok_or_else(malformed)?;
            pieces.push(piece);
        }
        Ok(Some(match pieces.len() {
            0 => Bytes::new(),
            1 => pieces.remove(0),
            _ => {
                let len = pieces.iter().map(Bytes::len).sum();
                let mut joined = BytesMut::with_capacity(len);
                pieces.iter().for_each(|piece| joined.extend_from_slice(piece));
                joined.freeze()
            }
        }))
    }

    async fn list(&self, prefix: &str, after: Option<&str>, limit: usize) -> Result<Vec<String>, StoreError> {
        check_prefix(prefix)?;
        let mut keys: Vec<String> = Vec::new();
        while keys.len() < limit {
            let request = pb::ListRequest {
                zone_gen: self.zone_gen(),
                prefix: prefix.into(),
                after: keys.last().cloned().or_else(|| after.map(str::to_owned)),
                limit: LIST_PAGE.min(limit - keys.len()) as u64,
            };
            let page =
                async { only(call(self.channel(Kind::Others)?, LIST, vec![framed(&request)]).await?).await };
            let page: pb::ListResponse = with_timeout(LIST_TIMEOUT, page).await?;
            // A page that does not go forward would be asked for again for ever.
            if page.keys.iter().any(|key| Some(key) <= keys.last()) {
                return Err(malformed());
            }
            let ended = !page.more || page.keys.is_empty();
            keys.extend(page.keys);
            if ended {
                break;
            }
        }
        keys.truncate(limit);
        Ok(keys)
    }

    async fn erase_deleted(&self) -> Result<(), StoreError> {
        let request = pb::EraseDeletedRequest {
            zone_gen: self.zone_gen(),
        };
        let answers = call(self.channel(Kind::Others)?, ERASE_DELETED, vec![framed(&request)]).await?;
        only::<pb::DeleteResponse>(answers).await.map(drop)
    }

    async fn delete(&self, key: &DeadKey) -> Result<(), StoreError> {
        check_key(key)?;
        if self.stream(key, Change::Delete(true)).await?.is_some() {
            return Ok(());
        }
        let request = pb::DeleteRequest {
            zone_gen: self.zone_gen(),
            key: key.to_string(),
        };
        let answers = call(self.channel(Kind::Others)?, DELETE, vec![framed(&request)]).await?;
        only::<pb::DeleteResponse>(answers).await.map(drop)
    }
}

impl fmt::Debug for RemoteDisk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RemoteDisk(node {}, zone {:?})", self.node, self.zone_gen)
    }
}

fn outcome(exists: bool) -> CreateOutcome {
    if exists {
        CreateOutcome::Exists
    } else {
        CreateOutcome::Created
    }
}

fn malformed() -> StoreError {
    StoreError::Retry("invalid response from the node".into())
}
