//! Serves this node's disk to the other nodes.
//!
//! `millrace.zone.v1.Zone` is served without generated code, so that an object's bytes go between connection and disk
//! without a copy. The caller was checked before: every call comes from a node of this cell.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwapOption;
use axum::Router;
use axum::extract::{Request, State};
use axum::response::Response;
use axum::routing::any;
use bytes::{Bytes, BytesMut};
use futures::{StreamExt, stream};
use millrace_api::id::ZoneGen;
use millrace_server_base::memory::Buffers;
use millrace_server_base::rpc::framing::put_message;
use millrace_server_base::rpc::incoming::Incoming;
use millrace_server_base::rpc::messages::Messages;
use millrace_server_base::rpc::output::Broken;
use millrace_server_base::rpc::reply::{self, Refusal};
use millrace_wal::{CreateOutcome, DeadKey, Payload, Proof, ReadRange, ZoneStore};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tonic::Status;

use super::call::piece_parts;
use super::error::status;
use super::local::ZoneDisk;
use super::pb::write_request::Change;
use super::pb::write_response::Outcome;
use super::pb::{self, get_request, get_response};
use super::{LIST_PAGE, OBJECT_BYTES_MAX, PIECE_LEN_MAX, STREAMED_AT_ONCE_MAX, STREAMED_BYTES_MAX};

/// The unit in which the bytes of objects on their way are counted.
const ROOM_UNIT: u64 = 1024;
/// The longest request without an object.
const REQUEST_LEN_MAX: usize = 4096;
/// A node that neither sends nor takes anything for this long within an object is given up.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);

/// Serves this node's disk, if it has one, under its generation. Clones share it.
#[derive(Clone)]
pub struct ZoneService {
    disk: Arc<ArcSwapOption<Served>>,
    incoming: Arc<Semaphore>,
    outgoing: Arc<Semaphore>,
    /// The size of each of the two.
    room_units: u64,
}

struct Served {
    store: ZoneDisk,
    zone_gen: ZoneGen,
}

impl Default for ZoneService {
    fn default() -> Self {
        Self::new(Buffers::default().transfer_bytes)
    }
}

impl ZoneService {
    /// A service without a disk. Callers are told to try again. `room_bytes` of objects may be on their way to other nodes,
    /// and as many on their way from them. More have to wait.
    pub fn new(room_bytes: u64) -> Self {
        let room_units = room_bytes.div_ceil(ROOM_UNIT);
        let room = || Arc::new(Semaphore::new(room_units as usize));
        Self {
            disk: Arc::default(),
            incoming: room(),
            outgoing: room(),
            room_units,
        }
    }

    async fn room(&self, of: &Arc<Semaphore>, bytes: u64) -> Result<OwnedSemaphorePermit, Status> {
        let units = bytes.div_ceil(ROOM_UNIT).clamp(1, self.room_units) as u32;
        let permit = of.clone().acquire_many_owned(units).await;
        permit.map_err(|_| Status::unavailable("this node is stopping"))
    }

    /// Serves `store`, which has this generation, until `stop`. The store is released once all requests under way have
    /// ended.
    pub fn serve_disk(&self, store: ZoneDisk, zone_gen: ZoneGen, stop: CancellationToken) {
        self.disk.store(Some(Arc::new(Served { store, zone_gen })));
        let disk = self.disk.clone();
        tokio::spawn(async move {
            stop.cancelled().await;
            disk.store(None);
        });
    }

    /// Stops serving the disk, which is no longer a zone.
    pub fn withdraw(&self) {
        self.disk.store(None);
    }

    /// The routes of all calls.
    pub fn router(self) -> Router {
        Router::new()
            .route("/millrace.zone.v1.Zone/Create", any(create))
            .route("/millrace.zone.v1.Zone/Get", any(get))
            .route("/millrace.zone.v1.Zone/List", any(list))
            .route("/millrace.zone.v1.Zone/Delete", any(delete))
            .route("/millrace.zone.v1.Zone/EraseDeleted", any(erase_deleted))
            .route("/millrace.zone.v1.Zone/Write", any(write))
            .with_state(self)
    }

    /// The disk, if it has the generation that is meant. The caller can rely on that for as long as it holds the disk.
    fn disk(&self, zone_gen: &[u8]) -> Result<Arc<Served>, Status> {
        let disk = self.disk.load_full();
        let disk = disk.ok_or_else(|| {
            Status::unavailable("the zone's node is not serving its disk yet or is stopping")
        })?;
        if disk.zone_gen.to_bytes() == zone_gen {
            Ok(disk)
        } else {
            Err(Status::failed_precondition(
                "this node's disk belongs to another zone than the one requested",
            ))
        }
    }
}

async fn create(State(service): State<ZoneService>, request: Request) -> Result<Response, Refusal> {
    let mut messages = Messages::<_, pb::CreateRequest>::new(request.into_body());
    let mut message = next(&mut messages).await?;
    let disk = service.disk(&message.zone_gen)?;
    let (key, len) = (std::mem::take(&mut message.key), message.len);
    if len > OBJECT_BYTES_MAX {
        let why = format!("an object of {len} bytes exceeds the limit of {OBJECT_BYTES_MAX} bytes");
        return Err(Status::invalid_argument(why).into());
    }
    let _permit = service.room(&service.incoming, len).await?;
    let (mut pieces, mut left) = (Vec::new(), len);
    loop {
        let piece_len = message.piece.len();
        let fits = left
            .checked_sub(piece_len as u64)
            .filter(|_| piece_len <= PIECE_LEN_MAX);
        left = fits.ok_or_else(|| {
            Status::invalid_argument("an object piece is too large or exceeds the declared object length")
        })?;
        pieces.push(message.piece);
        if left == 0 {
            break;
        }
        message = next(&mut messages).await?;
        if message.piece.is_empty() {
            return Err(Status::invalid_argument("empty object piece").into());
        }
    }
    let created = disk.store.create(&key, &Payload::new(pieces)).await;
    let exists = created.map_err(status)? == CreateOutcome::Exists;
    Ok(reply::message(&pb::CreateResponse { exists }))
}

/// The next message of a create. Its absence is an error.
async fn next(
    messages: &mut Messages<axum::body::Body, pb::CreateRequest>,
) -> Result<pb::CreateRequest, Status> {
    let message = timeout(STALL_TIMEOUT, messages.next()).await;
    match message.map_err(|_| Status::unavailable("timed out waiting for the next object piece"))? {
        Ok(Some(message)) => Ok(message),
        Ok(None) => Err(Status::invalid_argument(
            "the object is shorter than its declared length",
        )),
        Err(malformed) => Err(Status::invalid_argument(malformed.to_string())),
    }
}

async fn write(State(service): State<ZoneService>, request: Request) -> Response {
    let requests = stream::unfold(Messages::new(request.into_body()), |mut messages| async {
        Some((messages.next().await.ok()??, messages))
    });
    reply::stream(move |output| async move {
        let answers = requests
            .map(|request| answer(&service, request))
            .buffer_unordered(STREAMED_AT_ONCE_MAX);
        let mut groups = pin!(answers.ready_chunks(STREAMED_AT_ONCE_MAX));
        while let Some(group) = groups.next().await {
            let mut framed = BytesMut::new();
            for answer in &group {
                put_message(answer, &mut framed);
            }
            output.send(framed.freeze()).await?;
        }
        Ok(Ok(()))
    })
}

async fn answer(service: &ZoneService, request: pb::WriteRequest) -> pb::WriteResponse {
    let id = request.id;
    let outcome = match apply(service, request).await {
        Ok(exists) => Outcome::Exists(exists),
        Err(status) => Outcome::Failure(pb::WriteFailure {
            code: status.code().into(),
            message: status.message().into(),
        }),
    };
    pb::WriteResponse {
        id,
        outcome: Some(outcome),
    }
}

/// Takes no room, since the object has arrived and the call's window bounds their number.
async fn apply(service: &ZoneService, request: pb::WriteRequest) -> Result<bool, Status> {
    let disk = service.disk(&request.zone_gen)?;
    match request.change {
        Some(Change::Create(object)) if object.len() as u64 <= STREAMED_BYTES_MAX => {
            let created = disk.store.create(&request.key, &object.into()).await;
            Ok(created.map_err(status)? == CreateOutcome::Exists)
        }
        Some(Change::Delete(true)) => {
            let key = DeadKey::new(&request.key, Proof::Forwarded).map_err(status)?;
            disk.store.delete(&key).await.map(|()| false).map_err(status)
        }
        _ => Err(Status::invalid_argument(
            "unknown change, or an object that is too large for this call",
        )),
    }
}

async fn get(State(service): State<ZoneService>, request: Request) -> Result<Response, Refusal> {
    let request: pb::GetRequest = Incoming::new(request, REQUEST_LEN_MAX)?.only().await?;
    let disk = service.disk(&request.zone_gen)?;
    let range = match request.range {
        None => ReadRange::Full,
        Some(get_request::Range::Bytes(range)) => ReadRange::Range(range.start..range.end),
        Some(get_request::Range::Suffix(suffix)) => ReadRange::Suffix(suffix),
    };
    let Some(len) = disk.store.object_len(&request.key).map_err(status)? else {
        let answer = Some(get_response::Answer::Absent(true));
        return Ok(reply::message(&pb::GetResponse { answer }));
    };
    let meant = range.within(len);
    let permit = service.room(&service.outgoing, meant.end - meant.start).await?;
    let bytes = disk.store.get(&request.key, range).await.map_err(status)?;
    drop(disk);
    let Some(bytes) = bytes else {
        let answer = Some(get_response::Answer::Absent(true));
        return Ok(reply::message(&pb::GetResponse { answer }));
    };
    Ok(reply::stream(move |output| async move {
        let _permit = permit;
        let send = async |part: Bytes| -> Result<(), Broken> {
            timeout(STALL_TIMEOUT, output.send(part))
                .await
                .map_err(|_| Broken)?
        };
        let mut first = BytesMut::new();
        let answer = Some(get_response::Answer::Len(bytes.len() as u64));
        put_message(&pb::GetResponse { answer }, &mut first);
        send(first.freeze()).await?;
        for part in piece_parts(bytes).flatten() {
            send(part).await?;
        }
        Ok(Ok(()))
    }))
}

async fn list(State(service): State<ZoneService>, request: Request) -> Result<Response, Refusal> {
    let request: pb::ListRequest = Incoming::new(request, REQUEST_LEN_MAX)?.only().await?;
    let disk = service.disk(&request.zone_gen)?;
    let limit = usize::try_from(request.limit)
        .unwrap_or(usize::MAX)
        .min(LIST_PAGE);
    let keys = disk
        .store
        .list(&request.prefix, request.after.as_deref(), limit)
        .await;
    let keys = keys.map_err(status)?;
    let more = keys.len() == limit;
    Ok(reply::message(&pb::ListResponse { keys, more }))
}

async fn delete(State(service): State<ZoneService>, request: Request) -> Result<Response, Refusal> {
    let request: pb::DeleteRequest = Incoming::new(request, REQUEST_LEN_MAX)?.only().await?;
    let disk = service.disk(&request.zone_gen)?;
    let key = DeadKey::new(&request.key, Proof::Forwarded).map_err(status)?;
    disk.store.delete(&key).await.map_err(status)?;
    Ok(reply::message(&pb::DeleteResponse {}))
}

async fn erase_deleted(State(service): State<ZoneService>, request: Request) -> Result<Response, Refusal> {
    let request: pb::EraseDeletedRequest = Incoming::new(request, REQUEST_LEN_MAX)?.only().await?;
    let disk = service.disk(&request.zone_gen)?;
    disk.store.erase_deleted().await.map_err(status)?;
    Ok(reply::message(&pb::DeleteResponse {}))
}
