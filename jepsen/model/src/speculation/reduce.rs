//! Merges states that differ only in leftovers of void offers and closed streamlets. While all rules are kept, no step and no
//! check reads these, and without this there are more states than fit in memory.

use super::records::{Frame, Frames};
use super::state::{A, B, Cut, FIRST_STREAMLET, State};

pub fn without_leftovers(state: &State) -> State {
    let mut reduced = *state;
    let epochs = state.channels.map(|channel| channel.epoch);
    let mut standing = None;
    for attempt in reduced.attempts.iter_mut().flatten() {
        if state.group.offer == Some(attempt.streamlet) && attempt.epochs == epochs {
            standing = Some(attempt.streamlet);
            continue;
        }
        attempt.is_asked = false;
        let may_be_cut = attempt.epochs[A] == epochs[A] && state.group.open == Some(FIRST_STREAMLET);
        let may_be_taken = attempt.epochs[B] == epochs[B] && !attempt.is_taken;
        if attempt.cut.map_or(!may_be_cut, |_| !may_be_taken) {
            (attempt.cut, attempt.is_taken, attempt.epochs) = (Some(Cut::default()), true, [0; 2]);
        }
    }
    reduced.group.offer = standing;
    let counts = |frame: &&Frame| [state.group.open, standing].contains(&Some(frame.streamlet));
    for channel in &mut reduced.channels {
        let chunks = channel.chunks;
        for flush in channel.flushes.iter_mut().flatten() {
            flush.through = chunks.first(flush.through).all().iter().filter(counts).count() as u8;
        }
        channel.chunks = Frames::default();
        let kept = chunks.all().iter().filter(counts);
        kept.for_each(|frame| channel.chunks.push(*frame));
    }
    reduced
}
