//! `moves`: what has changed its channel, and channels that were created so that more can.

use std::time::Duration;

use millrace_api::json::Rfc3339;
use serde::Serialize;

use crate::admin::pb::{self, moved_stream::Outcome};
use crate::admin::table::table;

/// An element of `moves --json`.
#[derive(Debug, Clone, Serialize)]
pub struct MoveJson {
    at: String,
    /// `null` if the stream is gone.
    basin: Option<String>,
    stream: Option<String>,
    /// Of the stream; `null` if it is about another channel.
    id: Option<String>,
    from: Option<u32>,
    /// `null` if another channel was advised, or one closes.
    to: Option<u32>,
    why: String,
    /// `moved`, `advised`, `not moved`, or for a channel `created`, `closing` or `reopened`.
    outcome: &'static str,
    /// For how long nobody could append, if it moved.
    stood_still_ms: Option<f64>,
    /// Why it did not.
    refused: Option<String>,
}

impl From<pb::MovedStream> for MoveJson {
    fn from(moved: pb::MovedStream) -> Self {
        let (outcome, stood_still_ms, refused) = match moved.outcome {
            Some(Outcome::StoodStillUs(micros)) => {
                let pause = Duration::from_micros(micros);
                ("moved", Some(pause.as_secs_f64() * 1000.0), None)
            }
            Some(Outcome::NotMoved(why)) => ("not moved", None, Some(why)),
            Some(Outcome::Created(_)) => ("created", None, None),
            Some(Outcome::Closing(_)) => ("closing", None, None),
            Some(Outcome::Reopened(_)) => ("reopened", None, None),
            Some(Outcome::Advised(_)) | None => ("advised", None, None),
        };
        let name = |name: String| Some(name).filter(|name| !name.is_empty());
        let channel = |channel: u32| Some(channel).filter(|channel| *channel > 0);
        Self {
            at: Rfc3339(moved.at_ms).to_string(),
            basin: name(moved.basin),
            stream: name(moved.stream),
            id: name(moved.id),
            from: channel(moved.from),
            to: channel(moved.to),
            why: moved.why,
            outcome,
            stood_still_ms,
            refused,
        }
    }
}

pub fn moves(moves: &[MoveJson]) -> String {
    let heading = ["AT", "BASIN", "STREAM", "FROM", "TO", "OUTCOME", "WAITED", "WHY"];
    let row = |moved: &MoveJson| {
        let name = |name: &Option<String>| name.clone().unwrap_or_else(|| "-".into());
        let channel = |channel: Option<u32>| name(&channel.map(|channel| channel.to_string()));
        let waited = moved.stood_still_ms.map(|millis| format!("{millis:.1} ms"));
        vec![
            moved.at.clone(),
            name(&moved.basin),
            name(&moved.stream),
            channel(moved.from),
            channel(moved.to),
            moved.outcome.into(),
            name(&waited),
            match &moved.refused {
                None => moved.why.clone(),
                Some(refused) => format!("{}; {refused}", moved.why),
            },
        ]
    };
    let rows: Vec<_> = moves.iter().map(row).collect();
    table(&heading, &rows, &[3, 4, 6])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_move_is_told_with_its_reason_and_what_became_of_it() {
        let moved = |outcome| pb::MovedStream {
            at_ms: 0,
            id: "7".into(),
            basin: "logs".into(),
            stream: "web".into(),
            from: 1,
            to: 2,
            why: "load".into(),
            outcome: Some(outcome),
        };
        let all = [
            Outcome::Advised(true),
            Outcome::StoodStillUs(12_300),
            Outcome::NotMoved("it rests".into()),
        ];
        let all = all.map(|outcome| MoveJson::from(moved(outcome)));
        let created = pb::MovedStream {
            to: 7,
            why: "all are full".into(),
            outcome: Some(Outcome::Created(true)),
            ..pb::MovedStream::default()
        };
        let text = moves(&[&all[..], &[created.into()]].concat());
        let lines: Vec<_> = text.lines().collect();
        assert!(lines[1].ends_with("advised          -  load"), "{text}");
        assert!(lines[2].ends_with("moved      12.3 ms  load"), "{text}");
        assert!(lines[3].ends_with("not moved        -  load; it rests"), "{text}");
        assert_eq!(
            lines[4].split_whitespace().collect::<Vec<_>>()[1..],
            ["-", "-", "-", "7", "created", "-", "all", "are", "full"]
        );
        let json = serde_json::to_value(&all[1]).unwrap();
        let expected = serde_json::json!({
            "at": "1970-01-01T00:00:00Z", "basin": "logs", "stream": "web", "id": "7", "from": 1, "to": 2, "why": "load",
            "outcome": "moved", "stood_still_ms": 12.3, "refused": null
        });
        assert_eq!(json, expected);
    }
}
