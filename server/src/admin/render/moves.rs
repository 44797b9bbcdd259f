//! `moves`: what has changed its channel, and channels that were created so that more can.

use std::time::Duration;

use millrace_api::json::Rfc3339;
use millrace_server_node::json_object;
use serde::Serialize;

use super::{non_empty, or_dash};
use crate::admin::pb::{self, moved_stream::Outcome};
use crate::admin::table::table;

pub fn moves(moves: &[pb::MovedStream]) -> (impl Serialize, String) {
    let (mut json, mut rows) = (Vec::new(), Vec::new());
    for moved in moves {
        let (outcome, pause, refused) = match &moved.outcome {
            Some(Outcome::StoodStillUs(micros)) => ("moved", Some(Duration::from_micros(*micros)), None),
            Some(Outcome::NotMoved(why)) => ("not moved", None, Some(why)),
            Some(Outcome::Created(_)) => ("created", None, None),
            Some(Outcome::Closing(_)) => ("closing", None, None),
            Some(Outcome::Reopened(_)) => ("reopened", None, None),
            Some(Outcome::Advised(_)) | None => ("advised", None, None),
        };
        let pause_ms = pause.map(|pause| pause.as_secs_f64() * 1000.0);
        let [from, to] = [moved.from, moved.to].map(|channel| (channel > 0).then_some(channel));
        json.push(json_object! {
            at: Rfc3339(moved.at_ms).to_string(),
            basin: non_empty(&moved.basin),
            stream: non_empty(&moved.stream),
            id: non_empty(&moved.id),
            from: from,
            to: to,
            why: &moved.why,
            outcome: outcome,
            stood_still_ms: pause_ms,
            refused: refused,
        });
        rows.push(vec![
            Rfc3339(moved.at_ms).to_string(),
            or_dash(non_empty(&moved.basin)),
            or_dash(non_empty(&moved.stream)),
            or_dash(from),
            or_dash(to),
            outcome.into(),
            or_dash(pause_ms.map(|millis| format!("{millis:.1} ms"))),
            refused.map_or(moved.why.clone(), |refused| format!("{}; {refused}", moved.why)),
        ]);
    }
    let heading = ["AT", "BASIN", "STREAM", "FROM", "TO", "OUTCOME", "WAITED", "WHY"];
    (json, table(&heading, &rows, &[3, 4, 6]))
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
        let created = pb::MovedStream {
            to: 7,
            why: "all are full".into(),
            outcome: Some(Outcome::Created(true)),
            ..pb::MovedStream::default()
        };
        let all = [&all.map(moved)[..], &[created]].concat();
        let (json, text) = moves(&all);
        let lines: Vec<_> = text.lines().collect();
        assert!(lines[1].ends_with("advised          -  load"), "{text}");
        assert!(lines[2].ends_with("moved      12.3 ms  load"), "{text}");
        assert!(lines[3].ends_with("not moved        -  load; it rests"), "{text}");
        assert_eq!(
            lines[4].split_whitespace().collect::<Vec<_>>()[1..],
            ["-", "-", "-", "7", "created", "-", "all", "are", "full"]
        );
        let json = serde_json::to_value(json).unwrap();
        let expected = serde_json::json!({
            "at": "1970-01-01T00:00:00Z", "basin": "logs", "stream": "web", "id": "7", "from": 1, "to": 2, "why": "load",
            "outcome": "moved", "stood_still_ms": 12.3, "refused": null
        });
        assert_eq!(json[1], expected);
    }
}
