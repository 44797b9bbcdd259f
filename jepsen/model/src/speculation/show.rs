//! Steps and states as text.

use std::fmt::{self, Display};

use super::records::{Record, Records};
use super::state::{Channel, Phase, State};
use super::step::Step;

pub fn name(channel: usize) -> &'static str {
    ["A", "B"][channel]
}

impl Display for Record {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Record::Unary => f.write_str("u"),
            Record::Input(number) => write!(f, "{number}"),
            Record::Foreign => f.write_str("?"),
        }
    }
}

pub fn list(records: &Records) -> String {
    let records: Vec<_> = records.all().iter().map(Record::to_string).collect();
    format!("[{}]", records.join(", "))
}

impl Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Step::Number { at, record } => write!(f, "{} numbers record {record}", name(at)),
            Step::Persist { at } => write!(f, "one more record is durable in {}", name(at)),
            Step::BeginFlush { at, is_own: true } => write!(f, "{} begins an own flush", name(at)),
            Step::BeginFlush { at, is_own: false } => write!(f, "{} begins a full flush", name(at)),
            Step::Commit { at, flush } => write!(f, "{} commits flush {}", name(at), flush + 1),
            Step::Offer => write!(f, "an offer is applied"),
            Step::Void => write!(f, "the offer becomes void"),
            Step::Cut { attempt } => write!(f, "A sends the cut of offer {}", attempt + 1),
            Step::Speculate { attempt } => write!(f, "B takes the cut of offer {}", attempt + 1),
            Step::Ask { attempt } => write!(f, "A proposes to complete offer {}", attempt + 1),
            Step::Complete { attempt } => write!(f, "the move of offer {} is applied", attempt + 1),
            Step::Withdraw { at } => write!(f, "{} withdraws and learns the decision", name(at)),
            Step::TimeOut { at } => write!(f, "{} times out", name(at)),
            Step::FormerTargetWithdraws => write!(f, "the former owner of B withdraws"),
            Step::Open => write!(f, "B opens the stream from the metadata"),
            Step::Rest => write!(f, "B deactivates the stream"),
            Step::End { at } => write!(f, "{} is taken over", name(at)),
        }
    }
}

pub fn state(state: &State) -> String {
    let group = &state.group;
    let open = group
        .open
        .map_or("dormant".into(), |id| format!("streamlet {id} is open"));
    let mut parts = vec![open];
    parts.extend(group.offer.map(|id| format!("{id} is offered")));
    parts.push(format!("segments {}", list(&group.segments)));
    for (at, it) in state.channels.iter().enumerate() {
        parts.push(format!("{}/{} {}", name(at), it.epoch + 1, channel(it)));
    }
    parts.join("; ")
}

fn channel(channel: &Channel) -> String {
    let Some(stream) = &channel.stream else {
        return "does not have it".into();
    };
    let does = match stream.phase {
        Phase::Serves => "serves",
        Phase::Cut { .. } => "has cut at",
        Phase::Asks { .. } => "waits with",
        Phase::Speculates { .. } => "speculates on",
    };
    format!("{does} {}, {} durable", list(&stream.records), stream.durable)
}
