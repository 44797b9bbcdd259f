//! The security settings of the cluster.

use crate::command::{RaiseSecurity, SetSecurity};
use crate::record::Security;
use crate::testing::harness::Model;
use crate::testing::security::settings;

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
}
