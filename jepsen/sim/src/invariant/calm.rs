//! A move or a retirement alone makes no append fail.

use std::collections::BTreeSet;
use std::time::Duration;

use millrace_jepsen::history::{Finish, Phase};

use crate::clients::Seen;
use crate::findings::Findings;

/// A client may still be on its way to a node that was starting.
const MARGIN: Duration = Duration::from_millis(200);

/// Every node has served since `formed`. Until then, those that start refuse appends.
pub fn check(seen: &Seen, formed: Duration, findings: &Findings) {
    let Some((instant, began)) = seen.began else {
        return;
    };
    for (track, _) in &seen.tracks {
        let events = track.recorder.events();
        let mut early = BTreeSet::new();
        for (event, at) in events.iter().zip(track.recorder.times()) {
            if began + (at - instant) < formed + MARGIN {
                early.insert(event.op_id);
            }
        }
        let later = events.iter().filter(|event| !early.contains(&event.op_id));
        let failed = later.filter(|event| is_failure(&event.event)).count();
        if failed > 0 {
            let stream = &track.stream;
            findings.add(format!(
                "{stream}: {failed} appends failed, although nothing went wrong"
            ));
        }
    }
}

fn is_failure(phase: &Phase) -> bool {
    matches!(
        phase,
        Phase::Finish(Finish::AppendDefiniteFailure | Finish::AppendIndefiniteFailure)
    )
}
