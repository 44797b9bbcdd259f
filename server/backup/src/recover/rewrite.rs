//! Carries out a plan: writes objects to the stores, and changes the draft of the metadata.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use millrace_api::bug::{Bug, planted};
use millrace_api::config::StorageClass;
use millrace_api::id::{NodeId, StreamId, ZoneGen};
use millrace_api::segment::{RunPlace, SegmentObjectId, SegmentOrigin};
use millrace_metadata::apply::rewrite::{self, NewSegment, StreamChange};
use millrace_metadata::apply::{detach_account, queue};
use millrace_metadata::command::FLUSH_STREAMS_MAX;
use millrace_metadata::state::table::{ReadTable, ZoneRows};
use millrace_raft::offline::Draft;
use millrace_server_stores::EPOCHS_SKIPPED;
use millrace_server_stores::mirror::OBJECT_BYTES;
use millrace_wal::probe::{CopyState, check_chunk, check_object};
use millrace_wal::zone::UNRECOVERED_PREFIX;
use millrace_wal::{ChunkId, Frame, FrameHeader, Payload, SegmentObjectBuilder};

use super::plan::{Filler, Plan, Stored};
use super::stores::{Copies, Reachable};
use super::survey::{Batch, Source};
use super::{RecoverError, Setup};

/// Chunks that are read at a time.
const READS: usize = 16;
/// Covers a clock that has started at 1970. A later timestamp is in another unit, from a stream that was once uncapped.
const CLOCK_LAG_MAX_MS: u64 = 100 * 365 * 24 * 3600 * 1000;

pub async fn apply(
    setup: &Setup,
    stores: &Reachable,
    draft: &Draft,
    mut plan: Plan,
    lost: &BTreeSet<NodeId>,
) -> Result<(), RecoverError> {
    for (channel, end) in &mut plan.channels {
        end.epoch.0 += EPOCHS_SKIPPED;
        if planted(Bug::RecoveryEpochsReused) {
            end.epoch = draft
                .reader()
                .channel(*channel)?
                .map(|it| it.epoch)
                .unwrap_or_default();
        }
    }
    // Without a channel there is no record.
    if let Some((channel, end)) = plan.channels.iter_mut().next() {
        end.flush_seq.0 += 1;
        let mut writer = Writer {
            to: stores.segments(),
            next: SegmentObjectId {
                channel: *channel,
                epoch: end.epoch,
                origin: SegmentOrigin::Flush,
                seq: end.flush_seq,
                part: 0,
            },
            frames: Vec::new(),
            bytes: 0,
            changes: &mut plan.changes,
        };
        write_batches(setup, stores, plan.batches, &mut writer).await?;
        for filler in &plan.fillers {
            writer.fill(filler);
        }
    }
    for (done, stored) in plan.unrecovered.iter().enumerate() {
        (setup.progress)(&format!(
            "keeping unrecovered object {} of {}",
            done + 1,
            plan.unrecovered.len()
        ));
        let (from, key) = match stored {
            Stored::Chunk(id) => (stores.of_class(plan.channels[&id.channel].class), id.key()),
            Stored::Object(id) => (stores.segments(), id.to_string()),
        };
        let if_intact = |bytes: Bytes| {
            let checked = match stored {
                Stored::Chunk(id) => check_chunk(*id, bytes.clone()).map(drop),
                Stored::Object(id) => check_object(*id, &bytes),
            };
            checked.ok().map(|()| bytes)
        };
        let mut copy = from.first(&key, if_intact).await?;
        if matches!(copy, CopyState::Damaged(_)) {
            // It is all that is left of these records.
            copy = from.first(&key, Some).await?;
        }
        if let CopyState::Intact(bytes) = copy {
            let to = format!("{UNRECOVERED_PREFIX}{key}");
            stores.segments().upload(&to, &Payload::from(bytes)).await?;
        }
    }

    // Retention counts from this time, and the survivor's clock may be behind. A capped timestamp is a past cluster time.
    let mut now_ms = setup.env.now_ms();
    for change in plan.changes.values() {
        if draft
            .reader()
            .stream_by_id(change.stream)?
            .is_some_and(|it| !it.config.timestamping_uncapped)
        {
            let timestamps = change.added.iter().map(|new| new.place.last_timestamp);
            let latest_ms = setup.env.now_ms() + CLOCK_LAG_MAX_MS;
            now_ms = timestamps.filter(|ms| *ms < latest_ms).fold(now_ms, u64::max);
        }
    }
    for change in plan.changes.values() {
        draft.edit(|txn| rewrite::change_stream(txn, change, now_ms))?;
    }
    if plan.replaces_manifests {
        super::plan::manifests::recount(draft, stores.segments(), now_ms).await?;
    }
    while draft.edit(|txn| rewrite::close_streams(txn, now_ms))? {}
    let mut after = None;
    while let Some(last) = draft.edit(|txn| queue::restart_queues(txn, after))? {
        after = Some(last);
    }
    for stale in plan.stale_producers {
        draft.edit(|txn| rewrite::forget_producers(txn, stale.stream, stale.tail, stale.stream_seq))?;
        if let Some(key_check) = stale.key_check {
            draft.edit(|txn| rewrite::set_key_check(txn, stale.stream, key_check))?;
        }
    }
    for (stream, tail) in plan.uncertain_tails {
        draft.edit(|txn| rewrite::renew_tags(txn, stream, tail, setup.env.random_u128()))?;
    }
    for stream in plan.with_ttl {
        draft.edit(|txn| rewrite::restart_ttl(txn, stream, now_ms))?;
    }
    draft.edit(|txn| {
        for (channel, end) in &plan.channels {
            rewrite::restart_channel(txn, *channel, end)?;
        }
        for zone in stores.given_up() {
            if let Some(mut row) = txn.row::<ZoneRows>(&zone)? {
                // No store has this generation, so the zone stays unused until it is replaced.
                row.gen_id = ZoneGen(zone.into());
                txn.write::<ZoneRows>(&zone, &row);
            }
        }
        rewrite::restart_watches(txn, || setup.env.random_u128())?;
        detach_account(txn)?;
        rewrite::fence_nodes(txn, lost, now_ms)
    })?;
    Ok(())
}

/// Frames by their index in a chunk.
type Wanted = Vec<(usize, FrameHeader)>;

async fn write_batches(
    setup: &Setup,
    stores: &Reachable,
    batches: Vec<Batch>,
    writer: &mut Writer<'_>,
) -> Result<(), RecoverError> {
    let mut chunks: BTreeMap<ChunkId, (StorageClass, Wanted)> = BTreeMap::new();
    for batch in batches {
        match batch.source {
            Source::Metadata(frame) => writer.push(*frame).await?,
            Source::Chunk(class, id, index) => {
                let (_, wanted) = chunks.entry(id).or_insert((class, Vec::new()));
                wanted.push((index, batch.header));
            }
        }
    }
    let mut reads = stream::iter(chunks)
        .map(|(id, (class, wanted))| read_frames(stores.of_class(class), id, wanted))
        .buffered(READS);
    (setup.progress)("moving unflushed records into segments");
    while let Some(frames) = reads.try_next().await? {
        for frame in frames {
            writer.push(frame).await?;
        }
    }
    writer.finish_object().await
}

async fn read_frames(copies: &Copies, id: ChunkId, wanted: Wanted) -> Result<Vec<Frame>, RecoverError> {
    let key = id.key();
    let pick = |bytes| {
        let chunk = check_chunk(id, bytes).ok()?;
        let frame = |(index, header): &(usize, FrameHeader)| {
            chunk
                .frames
                .get(*index)
                .filter(|frame| frame.header == *header)
                .cloned()
        };
        wanted.iter().map(frame).collect::<Option<Vec<Frame>>>()
    };
    match copies.first(&key, pick).await? {
        CopyState::Intact(frames) => Ok(frames),
        CopyState::Damaged(_) | CopyState::Absent => {
            Err(RecoverError::InUse(format!("{key} has disappeared")))
        }
    }
}

/// Writes frames into segment objects, and adds their runs to the changes of their streams.
struct Writer<'a> {
    to: &'a Copies,
    next: SegmentObjectId,
    frames: Vec<Frame>,
    bytes: u64,
    changes: &'a mut BTreeMap<StreamId, StreamChange>,
}

impl Writer<'_> {
    async fn push(&mut self, frame: Frame) -> Result<(), RecoverError> {
        self.bytes += frame.header.frame_len();
        self.frames.push(frame);
        if self.bytes >= OBJECT_BYTES || self.frames.len() == FLUSH_STREAMS_MAX {
            self.finish_object().await?;
        }
        Ok(())
    }

    async fn finish_object(&mut self) -> Result<(), RecoverError> {
        let mut frames = std::mem::take(&mut self.frames);
        self.bytes = 0;
        if frames.is_empty() {
            return Ok(());
        }
        frames.sort_by_key(|frame| (frame.header.stream, frame.header.first_seq));
        let mut builder = SegmentObjectBuilder::new(self.take_id());
        let mut end = 0;
        for frame in &frames {
            if frame.header.first_seq != end {
                builder.end_run();
            }
            builder.push(frame);
            end = frame.header.end_seq();
        }
        let object = builder.finish();
        self.to.upload(&object.id.to_string(), &object.payload).await?;
        for run in &object.runs {
            self.add(run.stream, object.id, object.payload.len(), run.place);
        }
        Ok(())
    }

    fn fill(&mut self, filler: &Filler) {
        let place = RunPlace {
            first_seq: filler.first_seq,
            end_seq: filler.end_seq,
            first_timestamp: filler.timestamp,
            last_timestamp: filler.timestamp,
            metered_bytes: 0,
            offset: 0,
            frames_len: 1,
            index_len: 0,
        };
        let object = self.take_id();
        self.add(filler.stream, object, place.bytes(), place);
    }

    fn take_id(&mut self) -> SegmentObjectId {
        let id = self.next;
        self.next.part += 1;
        id
    }

    fn add(&mut self, stream: StreamId, object: SegmentObjectId, object_len: u64, place: RunPlace) {
        let change = self.changes.get_mut(&stream);
        let change = change.expect("the plan changes every stream that it has records for");
        change.added.push(NewSegment {
            object,
            object_len,
            place,
        });
    }
}
