//! States and steps in words.

use std::fmt;

use super::state::{Owner, Phase, State};
use super::step::Step;

pub(super) fn name(channel: u8) -> char {
    char::from(b'A' + channel)
}

pub(super) fn state(state: &State) -> String {
    let mut parts = Vec::new();
    for (at, channel) in (0..).zip(state.channels) {
        let phase = match channel.phase {
            Phase::Absent => continue,
            Phase::Open => "open",
            Phase::Closing => "closing",
            Phase::Retired(_) => "retired",
        };
        let owner = match channel.owner {
            _ if !channel.is_owned => ", no owner",
            Owner::Stopped => ", stopped",
            Owner::Serves | Owner::SawEmpty => "",
        };
        parts.push(format!("{}/{} {phase}{owner}", name(at), channel.epoch));
    }
    parts.push(match state.open {
        Some(open) => {
            let logged = state.at(open.channel).logged;
            format!("stream on {} with {logged} in chunks", name(open.channel))
        }
        None => "stream dormant".into(),
    });
    parts.push(format!(
        "{} flushed, {} acknowledged",
        state.flushed, state.acknowledged
    ));
    parts.join("; ")
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (channel, what) = match *self {
            Self::Activate(at) => (at, "gets the dormant stream"),
            Self::Append(at) => (at, "acknowledges a record"),
            Self::Flush(at) => (at, "flushes"),
            Self::Deactivate(at) => (at, "deactivates the stream"),
            Self::AskToMove(at) => (at, "proposes to move the stream"),
            Self::Upload => (1, "uploads an object and never commits it"),
            Self::Close(at) => (at, "begins to close"),
            Self::SeeEmpty(at) => (at, "sees that it has no stream"),
            Self::Stop(at) => (at, "stops and proposes to retire"),
            Self::DecideRetirement(at) => (at, "has its retirement decided"),
            Self::Release(at) => (at, "is released"),
            Self::Reopen(at) => (at, "is reopened"),
            Self::Create => (2, "is created"),
            Self::Assign(at) => (at, "gets an owner"),
            Self::Suspend(at) => (at, "is taken over from a suspended owner"),
            Self::Sweep(at) => (at, "is swept"),
            Self::DecideMove { heard: true } => {
                return f.write_str("a copy of the move is decided and answered");
            }
            Self::DecideMove { heard: false } => return f.write_str("a copy of the move is decided"),
            Self::Resume => return f.write_str("the suspended owner writes its next slot"),
        };
        write!(f, "{} {what}", name(channel))
    }
}
