//! Random changes of the security settings.

use millrace_api::id::{Incarnation, NodeId};
use millrace_metadata::command::{Command, RaiseSecurity, SetAuditRun, SetSecurity};
use millrace_metadata::record::Security;
use proptest::prelude::*;

use super::random::basin;

pub fn settings(tokens: bool, metrics: bool, audit: Option<u8>) -> Security {
    Security {
        tokens,
        metrics,
        audit: audit.map(basin),
    }
}

/// Random commands.
pub fn commands() -> BoxedStrategy<Command> {
    let drawn = || {
        (any::<bool>(), any::<bool>(), proptest::option::of(0u8..2))
            .prop_map(|(tokens, metrics, audit)| settings(tokens, metrics, audit))
    };
    prop_oneof![
        drawn().prop_map(|security| Command::from(RaiseSecurity(security))),
        drawn().prop_map(|security| Command::from(SetSecurity(security))),
        (1u64..3, 1u128..3, any::<bool>()).prop_map(|(node, run, is_open)| {
            Command::from(SetAuditRun {
                node: NodeId(node),
                run: Incarnation(run),
                since_ms: 1,
                is_open,
            })
        }),
    ]
    .boxed()
}
