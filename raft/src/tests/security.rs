//! The security settings of the cluster.

use proptest::prelude::*;

use super::harness::Model;
use super::random::basin;
use crate::command::{Command, RaiseSecurity, SetSecurity};
use crate::record::Security;
use crate::version::Version;

fn settings(tokens: bool, metrics: bool, audit: Option<u8>) -> Security {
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
    ]
    .boxed()
}

#[test]
fn nodes_only_raise_the_settings_and_an_operator_replaces_them() {
    let mut model = Model::default();
    assert_eq!(model.view().security().unwrap(), None);
    for (raised, then) in [
        (settings(true, false, None), settings(true, false, None)),
        (settings(false, false, Some(0)), settings(true, false, Some(0))),
        (settings(true, true, Some(1)), settings(true, true, Some(0))),
        (Security::default(), settings(true, true, Some(0))),
    ] {
        model.ok(RaiseSecurity(raised));
        assert_eq!(model.view().security().unwrap(), Some(then));
    }
    assert!(!model.view().is_security_set().unwrap());
    model.ok(SetSecurity(Security::default()));
    assert!(model.view().is_security_set().unwrap());
    assert_eq!(model.view().security().unwrap(), Some(Security::default()));
    let commands: [Command; 2] = [
        RaiseSecurity(Security::default()).into(),
        SetSecurity(Security::default()).into(),
    ];
    assert_eq!(commands.map(|it| it.needs()), [Version(3); 2]);
}
