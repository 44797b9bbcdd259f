//! The stores hold a speculative move of the stream. Unless a test says otherwise, the survivor knows nothing of it.

use millrace_api::config::StorageClass;
use millrace_api::id::{Incarnation, ZoneGen};
use millrace_api::position::StreamPosition;
use millrace_api::segment::TENTATIVE_PART;
use millrace_metadata::command::{
    ActivateChannel, AssignChannel, CompleteMove, CreateChannel, OfferStream, SetVersion, WithdrawOffer,
};
use millrace_metadata::version::Version;
use millrace_server_channel::cut_mark::CutMark;

use super::*;

/// The streamlet of the fixture's frames.
const OLD: StreamletId = StreamletId(1);
const OFFER: StreamletId = StreamletId(900);
const OTHER: ChannelId = ChannelId(5);

fn on_other(slot: u64) -> ChunkId {
    ChunkId::new(OTHER, Epoch(1), ChunkSeq(slot))
}

/// One record. Its streamlet shows who has numbered it.
fn record(streamlet: StreamletId, flags: FrameFlags, seq_num: u64) -> Frame {
    let body = format!("{seq_num} of {streamlet}");
    changed(&batch(seq_num, 1), body.as_bytes(), |header| {
        (header.streamlet, header.flags) = (streamlet, flags);
    })
}

/// What the new owner writes before the decision, after a cut in this epoch of the old owner.
fn speculation(offer: StreamletId, epoch: u64, records: std::ops::Range<u64>) -> Vec<Frame> {
    let mark = CutMark {
        streamlet: OLD,
        epoch: Epoch(epoch),
    };
    let mark = mark.frame(STREAM, offer, StreamPosition::new(records.start, 0));
    let records = records.map(|seq_num| record(offer, FrameFlags::SPECULATIVE, seq_num));
    [mark].into_iter().chain(records).collect()
}

impl Scene {
    /// An object of the last flush before a move, in epoch 1.
    async fn tentative(&self, part: u32, frames: &[Frame]) {
        let id = SegmentObjectId {
            channel: CHANNEL,
            epoch: Epoch(1),
            origin: SegmentOrigin::Flush,
            seq: FlushSeq(1),
            part: TENTATIVE_PART + part,
        };
        let mut builder = SegmentObjectBuilder::new(id);
        frames.iter().for_each(|frame| builder.push(frame));
        let payload = builder.finish().payload;
        self.store.upload(&id.to_string(), &payload).await.unwrap();
    }

    /// Recovers without a reported loss, and checks that the stream consists of exactly these frames.
    async fn assert_recovers(&self, expected: &[Frame]) {
        assert_eq!(self.recover().await, [""; 0]);
        let mut bodies = Vec::new();
        for link in self.survivor.draft.reader().chain(STREAM, 0, 0).unwrap() {
            let row = &link.segment().unwrap().row;
            let bytes = self.store.get(&row.object.to_string(), ReadRange::Full).await;
            let bytes = bytes.unwrap().unwrap();
            let mut frames = bytes.slice(row.place.offset as usize..row.place.index_offset() as usize);
            while !frames.is_empty() {
                let frame = Frame::decode(&frames).unwrap();
                frames = frames.split_off(frame.bytes.len());
                bodies.extend_from_slice(&frame.body());
            }
        }
        let tail = expected.last().map_or(0, |last| last.header.end_seq());
        let expected: Vec<u8> = expected.iter().flat_map(Frame::body).collect();
        assert_eq!(
            String::from_utf8_lossy(&bodies),
            String::from_utf8_lossy(&expected)
        );
        assert_eq!(self.stream().tail.seq_num, tail);
    }
}

/// Record 0 is durable in the old channel, and the new owner has written records 1 and 2.
async fn cut_after_one() -> (Scene, Vec<Frame>) {
    let scene = Scene::after(Fixture::new().await).await;
    scene.chunk(at(1, 0), vec![batch(0, 1)]).await;
    scene.tentative(0, &[batch(0, 1)]).await;
    let frames = speculation(OFFER, 1, 1..3);
    scene.chunk(on_other(0), frames.clone()).await;
    (scene, [&[batch(0, 1)][..], &frames[1..]].concat())
}

#[tokio::test]
async fn the_frames_of_a_move_that_may_have_completed_are_kept() {
    let (scene, moved) = cut_after_one().await;
    // The old channel's next owner repeats its last chunk.
    let adopted = ChunkKind::Adopted { source: at(1, 0) };
    scene.chunk_of(adopted, at(2, 0), vec![batch(0, 1)]).await;
    scene.assert_recovers(&moved).await;
}

#[tokio::test]
async fn void_frames_neither_replace_nor_continue_the_old_owners_records() {
    let (scene, _) = cut_after_one().await;
    scene.chunk(at(1, 1), vec![batch(1, 1)]).await;
    scene.assert_recovers(&[batch(0, 1), batch(1, 1)]).await;

    let (scene, _) = cut_after_one().await;
    scene.object(SegmentOrigin::Flush, 2, &[batch(1, 1)]).await;
    scene.assert_recovers(&[batch(0, 1), batch(1, 1)]).await;
}

#[tokio::test]
async fn of_two_offers_at_one_position_the_later_counts() {
    let (scene, _) = cut_after_one().await;
    let later = speculation(StreamletId(901), 1, 1..2);
    scene.chunk(on_other(1), later.clone()).await;
    scene.assert_recovers(&[batch(0, 1), later[1].clone()]).await;
}

#[tokio::test]
async fn speculative_frames_without_their_mark_count_only_if_their_streamlet_went_on() {
    let flagged = record(OFFER, FrameFlags::SPECULATIVE, 1);
    let ordinary = record(OFFER, FrameFlags::NONE, 2);
    for went_on in [false, true] {
        let scene = Scene::after(Fixture::new().await).await;
        let mut frames = vec![flagged.clone()];
        frames.extend(went_on.then(|| ordinary.clone()));
        scene.chunk(at(1, 0), vec![batch(0, 1)]).await;
        scene.chunk(on_other(0), frames.clone()).await;
        frames.retain(|_| went_on);
        scene.assert_recovers(&[vec![batch(0, 1)], frames].concat()).await;
    }
}

/// The completion is in the survivor's log but unconfirmed, and the chunk with the mark has been deleted.
#[tokio::test]
async fn a_flush_of_the_offered_streamlet_in_the_survivors_log_proves_the_move() {
    // Record 0 is in a segment: of the offered streamlet if that starts at 0, and of the old one otherwise.
    for (start, kept) in [(0, 2), (1, 1)] {
        let fixture = Fixture::new().await;
        fixture.flush(1, 0).await;
        let scene = Scene::after(fixture).await;
        let mut stream = scene.stream();
        let open = stream.open.as_mut().unwrap();
        (open.streamlet, open.start.seq_num) = (OFFER, start);
        let row = StreamletRow {
            streamlet: OFFER,
            frames: Vec::new(),
        };
        let moved = scene.survivor.draft.edit(|txn| {
            txn.write::<Streams>(&STREAM, &stream);
            txn.write::<ChannelStreamlets>(&(CHANNEL, STREAM), &row);
            Ok(())
        });
        moved.unwrap();
        let frames = [batch(0, 1), record(OFFER, FrameFlags::SPECULATIVE, 1)];
        scene.chunk(at(1, 0), vec![frames[1].clone()]).await;
        scene.assert_recovers(&frames[..kept]).await;
    }
}

#[tokio::test]
async fn a_successors_record_replaces_a_tentative_one_and_void_frames_do_not_continue_it() {
    for is_flushed in [false, true] {
        let scene = Scene::after(Fixture::new().await).await;
        // The chunk with record 1 never arrived.
        scene.chunk(at(1, 0), vec![batch(0, 1)]).await;
        scene.tentative(0, &[batch(0, 1), batch(1, 1)]).await;
        scene.chunk(on_other(0), speculation(OFFER, 1, 2..3)).await;
        let kept = [batch(0, 1), record(OLD, FrameFlags::NONE, 1)];
        scene.chunk(at(2, 0), vec![kept[1].clone()]).await;
        if is_flushed {
            scene.object_in(Epoch(2), SegmentOrigin::Flush, 1, &kept).await;
        }
        scene.assert_recovers(&kept).await;
    }
}

#[tokio::test]
async fn a_tentative_record_does_not_void_the_successors_move() {
    let scene = Scene::after(Fixture::new().await).await;
    scene.chunk(at(1, 0), Vec::new()).await;
    scene.tentative(0, &[batch(0, 1)]).await;
    let moved = speculation(OFFER, 2, 0..2);
    scene.chunk(on_other(0), moved.clone()).await;
    scene.assert_recovers(&moved[1..]).await;
}

#[tokio::test]
async fn what_follows_a_record_that_never_became_durable_is_neither_a_trim_nor_a_loss() {
    let scene = Scene::after(Fixture::new().await).await;
    scene.chunk(at(1, 0), vec![batch(0, 1)]).await;
    scene.tentative(1, &[batch(2, 1)]).await;
    scene.chunk(on_other(0), speculation(OFFER, 1, 3..4)).await;
    scene.assert_recovers(&[batch(0, 1)]).await;
}

#[tokio::test]
async fn a_tentative_object_of_an_epoch_that_ended_without_its_commit_is_ignored() {
    let fixture = Fixture::new().await;
    fixture.next_epoch(0).await;
    let scene = Scene::after(fixture).await;
    scene.tentative(0, &[batch(0, 1)]).await;
    scene.assert_recovers(&[]).await;
}

#[tokio::test]
async fn a_decision_in_the_survivors_log_counts() {
    for decision in [None, Some(false), Some(true)] {
        let fixture = Fixture::new().await;
        fixture.pad_streams(1000).await;
        let meta = &fixture.cell.meta;
        let (channel, epoch) = (OTHER, Epoch(1));
        meta.propose(SetVersion { version: Version(3) }).await.unwrap();
        let class = StorageClass::Standard;
        meta.propose(CreateChannel { channel, class }).await.unwrap();
        let assign = AssignChannel {
            channel,
            node: NODE,
            incarnation: Incarnation(1),
            gens: vec![ZoneGen(9)],
        };
        meta.propose(assign).await.unwrap();
        meta.propose(ActivateChannel { channel, epoch }).await.unwrap();
        let before = meta.state().stream_by_id(STREAM).unwrap().unwrap();
        let streamlet = before.open.unwrap().streamlet;
        let offer = OfferStream {
            stream: STREAM,
            streamlet,
            from: CHANNEL,
            from_epoch: epoch,
            to: OTHER,
            to_epoch: epoch,
        };
        let offer = meta.propose(offer).await.unwrap();
        if decision == Some(true) {
            let complete = CompleteMove {
                stream: STREAM,
                streamlet,
                offer,
                from: CHANNEL,
                from_epoch: epoch,
                tail: before.tail,
                fencing: before.fencing,
                trim: 0,
                forgotten: 0,
                writers: Vec::new(),
            };
            meta.propose(complete).await.unwrap();
        } else if decision == Some(false) {
            let withdraw = WithdrawOffer {
                stream: STREAM,
                offer,
                channel,
                epoch,
            };
            meta.propose(withdraw).await.unwrap();
        }
        let scene = Scene::after(fixture).await;
        let frames = speculation(offer, 1, 0..1);
        scene.chunk(on_other(0), frames.clone()).await;
        let kept = if decision == Some(false) {
            &frames[..0]
        } else {
            &frames[1..]
        };
        scene.assert_recovers(kept).await;
    }
}
