//! Random commands and invariants for the retirement of channels.

use millrace_api::id::*;
use millrace_metadata::command::*;
use millrace_metadata::query::{View, heir};
use proptest::prelude::*;

use super::random::Seen;

pub fn commands() -> BoxedStrategy<Command> {
    let channel = || (1u32..3).prop_map(ChannelId);
    prop_oneof![
        2 => (channel(), any::<bool>()).prop_map(|(channel, pinned)| CloseChannel { channel, pinned }.into()),
        3 => (channel(), 1u64..5).prop_map(|(channel, epoch)| retire(channel, epoch).into()),
        2 => channel().prop_map(|channel| ReopenChannel { channel }.into()),
    ]
    .boxed()
}

/// Makes most guesses right.
pub fn steer(view: View<'_>, c: &mut RetireChannel) {
    let channels = view.channels().unwrap();
    let closing = channels.iter().find(|it| it.phase.is_closing());
    if let Some(closing) = closing.filter(|_| c.epoch.0 > 1) {
        (c.channel, c.epoch) = (closing.channel, closing.epoch);
    }
}

/// What holds after any sequence of commands.
pub fn check(seen: &Seen) {
    let all: Vec<_> = seen.channels.values().cloned().collect();
    for channel in all.iter().filter(|it| it.phase.is_retired()) {
        assert!(channel.owner.is_none() && channel.epochs.is_empty());
        assert!(heir(&all, channel.channel).is_some());
        let mut open = seen.streams.values().filter_map(|stream| stream.open);
        assert!(open.all(|open| open.channel != channel.channel));
    }
}

pub fn retire(channel: ChannelId, epoch: u64) -> RetireChannel {
    RetireChannel {
        channel,
        epoch: Epoch(epoch),
    }
}
