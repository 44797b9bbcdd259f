//! Speculative moves.

use millrace_api::config::StorageClass;
use millrace_api::id::*;
use millrace_api::position::StreamPosition;

use crate::command::*;
use crate::refused::Refused;
use crate::testing::harness::*;
use crate::testing::moves::flushed;
use crate::version::Version;

const STREAM: StreamId = StreamId(1);
const OTHER: ChannelId = ChannelId(5);

fn upgrade() -> SetVersion {
    SetVersion { version: Version(3) }
}

/// A stream with ten flushed records, which is offered to the other channel.
fn offered() -> (Model, OfferStream, CompleteMove) {
    let (mut model, old) = flushed();
    model.ok(upgrade());
    let offer = OfferStream {
        stream: STREAM,
        streamlet: old.streamlet,
        from: CHANNEL,
        from_epoch: Epoch(1),
        to: OTHER,
        to_epoch: Epoch(1),
    };
    let complete = CompleteMove {
        stream: STREAM,
        streamlet: old.streamlet,
        offer: model.ok(offer.clone()),
        from: CHANNEL,
        from_epoch: Epoch(1),
        tail: old.tail,
        fencing: old.fencing,
        trim: old.trim,
        forgotten: old.forgotten,
        writers: vec![7, 8],
    };
    (model, offer, complete)
}

fn withdrawal(complete: &CompleteMove, channel: ChannelId) -> WithdrawOffer {
    WithdrawOffer {
        stream: STREAM,
        offer: complete.offer,
        channel,
        epoch: Epoch(1),
    }
}

fn standing(model: &Model) -> Option<StreamletId> {
    let offer = model.view().standing_offer(STREAM).unwrap();
    offer.map(|offer| offer.streamlet)
}

#[test]
fn a_completed_move_opens_the_offered_streamlet_with_the_state_of_the_cut() {
    let (mut model, _, complete) = offered();
    assert_eq!(complete.offer, StreamletId(model.index));
    assert_eq!(standing(&model), Some(complete.offer));
    assert!(model.view().open_streamlets(OTHER).unwrap().is_empty());

    let completed = model.ok(complete.clone());
    assert_eq!((completed.log_index, standing(&model)), (model.index, None));
    assert!(model.view().open_streamlets(CHANNEL).unwrap().is_empty());
    let open = model.view().open_streamlet(OTHER, STREAM).unwrap().unwrap();
    assert_eq!((open.streamlet, open.flushed), (complete.offer, complete.tail));
    assert_eq!((open.trim, open.forgotten), (3, 10));
    assert_eq!(
        (&open.fencing, &open.frames),
        (&complete.fencing, &complete.writers)
    );

    model.ok(model.flush_on(OTHER, &[(1, 5)]));
    assert_eq!(model.segments(1), [(0, 10), (10, 15)]);
    let before = model.by_id(1);
    model.ok(complete);
    assert_eq!(model.by_id(1), before, "a repeat changes nothing");
    let open = model.view().open_streamlet(OTHER, STREAM).unwrap().unwrap();
    assert!(open.frames.is_empty());
}

#[test]
fn a_move_completes_only_when_segments_end_at_the_cut() {
    let (mut model, _, complete) = offered();
    let later = CompleteMove {
        tail: StreamPosition::new(15, 1015),
        ..complete.clone()
    };
    assert_eq!(model.refused(later.clone()), Refused::NotFlushed);
    model.ok(model.flush_of(&[(1, 5)]));
    assert!(matches!(model.refused(complete), Refused::Invalid(_)));
    let long = CompleteMove {
        writers: vec![0; MOVED_FRAMES_BYTES_MAX + 1],
        ..later.clone()
    };
    assert!(matches!(model.refused(long), Refused::Invalid(_)));
    model.ok(later);
}

#[test]
fn whichever_of_withdrawal_and_completion_comes_first_decides_for_both_owners() {
    for first in [CHANNEL, OTHER] {
        let (mut model, _, complete) = offered();
        for channel in [first, CHANNEL, OTHER] {
            let withdrawn = model.ok(withdrawal(&complete, channel));
            assert_eq!(withdrawn.open, Some(complete.streamlet));
            assert_eq!(standing(&model), None);
            assert_eq!(
                model.refused(complete.clone()),
                Refused::OfferVoid(complete.offer)
            );
        }
        let (mut model, _, complete) = offered();
        model.ok(complete.clone());
        assert_eq!(model.ok(withdrawal(&complete, first)).open, Some(complete.offer));
    }
}

#[test]
fn a_new_offer_voids_the_previous_one_and_outlasts_its_withdrawal() {
    let (mut model, offer, complete) = offered();
    let second = model.ok(offer);
    assert!(second > complete.offer);
    assert_eq!(
        model.refused(complete.clone()),
        Refused::OfferVoid(complete.offer)
    );
    model.ok(withdrawal(&complete, OTHER));
    assert_eq!(standing(&model), Some(second));
    model.ok(CompleteMove {
        offer: second,
        ..complete
    });
}

#[test]
fn the_end_of_either_epoch_voids_the_offer_and_leaves_that_owner_without_an_answer() {
    for (node, channel, other) in [(1, CHANNEL, OTHER), (2, OTHER, CHANNEL)] {
        let (mut model, offer, complete) = offered();
        model.ok(expire(node, node.into()));
        assert_eq!(model.refused(complete.clone()), Refused::ChannelInactive(channel));
        assert_eq!(standing(&model), None);

        model.ok(register(node, 9));
        model.ok(AssignChannel {
            channel,
            ..assign(node, 9)
        });
        model.ok(SealEpoch {
            channel,
            ..seal(1, 5, 2, 0)
        });
        let epoch = Epoch(2);
        model.ok(ActivateChannel { channel, epoch });
        let moved = Refused::EpochMoved { channel, epoch };
        assert_eq!(standing(&model), None);
        assert_eq!(model.refused(complete.clone()), moved);
        assert_eq!(model.refused(offer), moved);
        assert_eq!(model.refused(withdrawal(&complete, channel)), moved);
        assert_eq!(
            model.ok(withdrawal(&complete, other)).open,
            Some(complete.streamlet)
        );
    }
}

#[test]
fn a_deletion_voids_the_offer() {
    let (mut model, offer, complete) = offered();
    model.ok(delete_stream("s1"));
    let pending = Refused::StreamDeletionPending(stream_name("s1"));
    assert_eq!(standing(&model), None);
    assert_eq!(model.refused(complete.clone()), pending);
    assert_eq!(model.refused(offer), pending);
    model.ok(CloseStreamlet {
        stream: STREAM,
        streamlet: complete.streamlet,
        channel: CHANNEL,
        epoch: Epoch(1),
    });
    assert_eq!(model.ok(withdrawal(&complete, OTHER)).open, None);
}

#[test]
fn an_offer_ends_with_its_streamlet() {
    let (mut model, offer, complete) = offered();
    model.deactivate(1, 0, 400);
    model.ok(ActivateStream {
        stream: STREAM,
        channel: CHANNEL,
    });
    assert_eq!(model.by_id(1).open.unwrap().offer, None);
    let closed = Refused::StreamletNotOpen(complete.streamlet);
    assert_eq!(model.refused(complete), closed);
    assert_eq!(model.refused(offer), closed);
}

#[test]
fn a_stream_is_offered_to_another_active_channel_of_its_class() {
    let (mut model, offer, _) = offered();
    let with = |to| OfferStream { to, ..offer.clone() };
    let (channel, epoch) = (ChannelId(7), Epoch(1));
    assert!(matches!(model.refused(with(CHANNEL)), Refused::Invalid(_)));
    assert_eq!(model.refused(with(channel)), Refused::ChannelUnknown(channel));
    model.ok(CreateChannel {
        channel,
        class: StorageClass::Standard,
    });
    model.ok(AssignChannel {
        channel,
        ..assign(2, 2)
    });
    assert_eq!(
        model.refused(with(channel)),
        Refused::EpochMoved { channel, epoch }
    );
    model.ok(ActivateChannel { channel, epoch });
    assert!(matches!(model.refused(with(channel)), Refused::Invalid(_)));
}

#[test]
fn a_closing_channel_gets_no_offer_but_takes_a_stream_that_it_was_offered() {
    let (mut model, offer, complete) = offered();
    model.ok(CloseChannel {
        channel: OTHER,
        pinned: false,
    });
    assert_eq!(model.refused(offer), Refused::ChannelInactive(OTHER));
    model.ok(complete);
}

#[test]
fn a_move_with_records_applies_before_the_upgrade_or_never() {
    let (mut model, old) = flushed();
    model.ok(upgrade());
    assert_eq!(model.refused(old), Refused::MoveOutdated);

    let (mut model, old) = flushed();
    let moved = model.ok(old.clone());
    model.ok(upgrade());
    let repeat = MoveStream {
        frames: Vec::new(),
        ..old.clone()
    };
    assert_eq!(model.ok(repeat), moved);
    let open = model.view().open_streamlet(OTHER, STREAM).unwrap().unwrap();
    assert_eq!(open.frames, old.frames);
}
