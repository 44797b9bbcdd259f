//! Random offers, completions and withdrawals, and what holds of them.

use millrace_api::id::*;
use millrace_api::name::FencingToken;
use millrace_api::position::StreamPosition;
use millrace_metadata::command::*;
use millrace_metadata::query::View;
use millrace_metadata::record::{Fencing, Offer};
use proptest::prelude::*;

use super::random::Seen;
use super::random_durable::closed_at;

/// One in so many commands keeps one of its guesses, for each guess.
const WRONG_EVERY: u64 = 12;

pub fn commands() -> BoxedStrategy<Command> {
    let side = || (1u32..3, 1u64..4).prop_map(|(channel, epoch)| (ChannelId(channel), Epoch(epoch)));
    let stream = || (1u128..4).prop_map(StreamId);
    let streamlet = || (1u64..80).prop_map(StreamletId);
    let offer = (stream(), streamlet(), side(), side()).prop_map(
        |(stream, streamlet, (from, from_epoch), (to, to_epoch))| {
            Command::from(OfferStream {
                stream,
                streamlet,
                from,
                from_epoch,
                to,
                to_epoch,
            })
        },
    );
    let writers = proptest::collection::vec(any::<u8>(), 0..4);
    let left = (
        0u64..9,
        0u64..9,
        proptest::option::of(0u64..9),
        closed_at(),
        writers,
    );
    let complete = (stream(), streamlet(), streamlet(), side(), left).prop_map(
        |(stream, streamlet, offer, (from, from_epoch), (tail, trim, seq_num, closed_at, writers))| {
            Command::from(CompleteMove {
                stream,
                streamlet,
                offer,
                from,
                from_epoch,
                tail: StreamPosition::new(tail, tail),
                fencing: Fencing {
                    closed_at,
                    token: FencingToken::new("t").unwrap(),
                    seq_num,
                },
                trim,
                forgotten: tail,
                writers,
            })
        },
    );
    let withdraw = (stream(), streamlet(), side()).prop_map(|(stream, offer, (channel, epoch))| {
        Command::from(WithdrawOffer {
            stream,
            offer,
            channel,
            epoch,
        })
    });
    prop_oneof![2 => offer, 2 => complete, 1 => withdraw].boxed()
}

/// Makes most guesses right.
pub fn steer(view: View<'_>, command: &mut Command) {
    let epoch = |channel| view.channel(channel).unwrap().map_or(Epoch(1), |it| it.epoch);
    let streams = view.streams_after(None, 0).unwrap();
    let open = |id: StreamId| streams.iter().find(|stream| stream.id == id)?.open;
    let offered = streams
        .iter()
        .find_map(|stream| Some((stream, stream.open?, stream.open?.offer?)));
    match command {
        Command::OfferStream(c) => {
            let Some(open) = open(c.stream) else { return };
            let guessed = c.clone();
            (c.streamlet, c.from) = (open.streamlet, open.channel);
            // The world has two.
            c.to = ChannelId(3 - open.channel.0.min(2));
            (c.from_epoch, c.to_epoch) = (epoch(c.from), epoch(c.to));
            match guessed.streamlet.0 % WRONG_EVERY {
                0 => c.streamlet = guessed.streamlet,
                1 => c.from_epoch = guessed.from_epoch,
                2 => c.to_epoch = guessed.to_epoch,
                3 => c.to = guessed.to,
                _ => {}
            }
        }
        Command::CompleteMove(c) => {
            let Some((stream, open, offer)) = offered else {
                return;
            };
            let guessed = c.clone();
            (c.stream, c.streamlet, c.from) = (stream.id, open.streamlet, open.channel);
            (c.offer, c.from_epoch) = (offer.streamlet, offer.from_epoch);
            (c.tail, c.forgotten) = (stream.tail, stream.tail.seq_num);
            match guessed.streamlet.0 % WRONG_EVERY {
                0 => c.streamlet = guessed.streamlet,
                1 => c.from_epoch = guessed.from_epoch,
                2 => c.offer = guessed.offer,
                3 => (c.tail, c.forgotten) = (guessed.tail, guessed.forgotten),
                _ => {}
            }
            c.trim = c.trim.min(c.tail.seq_num);
            c.fencing.seq_num = c.fencing.seq_num.filter(|seq| *seq < c.tail.seq_num);
            c.fencing.closed_at.take_if(|seq| *seq >= c.tail.seq_num);
        }
        Command::WithdrawOffer(c) => {
            let Some((stream, _, offer)) = offered else { return };
            let guessed = c.clone();
            (c.stream, c.offer, c.epoch) = (stream.id, offer.streamlet, epoch(c.channel));
            match guessed.offer.0 % WRONG_EVERY {
                0 => c.offer = guessed.offer,
                1 => c.epoch = guessed.epoch,
                _ => {}
            }
        }
        _ => {}
    }
}

fn offer_of(seen: &Seen, stream: StreamId) -> Option<Offer> {
    seen.streams.get(&stream)?.open?.offer
}

fn is_owned_in(seen: &Seen, channel: ChannelId, epoch: Epoch) -> bool {
    let channel = &seen.channels[&channel];
    channel.epoch == epoch && channel.owner.is_some()
}

/// Checks a command that was not refused.
pub fn check_step(command: &Command, answer: &Response, before: &Seen, after: &Seen) {
    for (id, stream) in &after.streams {
        let Some((open, offer)) = stream.open.zip(offer_of(after, *id)) else {
            continue;
        };
        assert!(offer.streamlet > open.streamlet && offer.to != open.channel);
        if offer_of(before, *id) != Some(offer) {
            assert_eq!(*answer, Response::StreamOffered(offer.streamlet));
        }
    }
    match (command, answer) {
        (Command::CompleteMove(c), _) => check_completion(c, before, after),
        (Command::WithdrawOffer(c), Response::OfferWithdrawn(withdrawn)) => {
            assert!(is_owned_in(before, c.channel, c.epoch));
            let other = offer_of(before, c.stream).filter(|offer| offer.streamlet != c.offer);
            assert_eq!(offer_of(after, c.stream), other, "only the named offer goes");
            let open = after.streams.get(&c.stream).and_then(|stream| stream.open);
            assert_eq!(withdrawn.open, open.map(|open| open.streamlet));
        }
        _ => {}
    }
}

fn check_completion(c: &CompleteMove, before: &Seen, after: &Seen) {
    let (was, is) = (&before.streams[&c.stream], &after.streams[&c.stream]);
    if was.open.is_some_and(|open| open.streamlet == c.offer) {
        assert_eq!(was, is, "a repeat changes nothing");
        return;
    }
    let offer = offer_of(before, c.stream).expect("it was offered");
    assert!(
        is_owned_in(before, c.from, offer.from_epoch) && is_owned_in(before, offer.to, offer.to_epoch),
        "both channels have the owners of the offer"
    );
    assert!(was.deletion.is_none(), "a stream that is being deleted stays");
    let open = is.open.expect("it is open");
    assert_eq!((open.channel, open.offer), (offer.to, None));
    assert_eq!((open.streamlet, offer.streamlet), (c.offer, c.offer));
    assert_eq!((open.start, was.tail, is.tail), (c.tail, c.tail, c.tail));
    assert_eq!(
        is.fencing.closed_at,
        was.fencing.closed_at.or(c.fencing.closed_at)
    );
    let writers = Some(&c.writers).filter(|writers| !writers.is_empty());
    assert_eq!(after.frames.get(&c.stream), writers);
}
