//! The health conditions that a node or a cache reports to the leader.

use millrace_server_base::lifecycle::condition::{Condition, Status};
use millrace_server_channel::peer::pb;

/// Conditions that a heartbeat tells, the gravest first, and bytes of what it says of each.
const CONDITIONS_MAX: usize = 16;
const WHY_BYTES_MAX: usize = 400;

/// What operators are to hear of that the leader does not see by itself.
pub fn told(conditions: &[Condition]) -> Vec<pb::Condition> {
    let told = conditions.iter().filter(|seen| seen.rule.status != Status::Known);
    let told = told.map(|seen| pb::Condition {
        name: seen.rule.name.to_owned(),
        why: seen.why[..seen.why.floor_char_boundary(WHY_BYTES_MAX)].to_owned(),
        degrades: seen.rule.status == Status::Degraded,
    });
    told.take(CONDITIONS_MAX).collect()
}
