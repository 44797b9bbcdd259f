//! The security settings of the cluster.

use super::Outcome;
use crate::command::{RaiseSecurity, Response, SetAuditRun, SetSecurity};
use crate::record::AuditRun;
use crate::state::table::{AuditRuns, ReadTable, SecuritySetTable, SecurityTable};
use crate::state::txn::Txn;

pub fn raise(txn: &mut Txn<'_>, c: &RaiseSecurity) -> Outcome<Response> {
    let before = txn.row::<SecurityTable>(&())?.unwrap_or_default();
    txn.write::<SecurityTable>(&(), &before.with(&c.0));
    Ok(Response::Done)
}

pub fn set(txn: &mut Txn<'_>, c: &SetSecurity) -> Outcome<Response> {
    txn.write::<SecurityTable>(&(), &c.0);
    txn.write::<SecuritySetTable>(&(), &());
    Ok(Response::Done)
}

pub fn set_audit_run(txn: &mut Txn<'_>, c: &SetAuditRun) -> Outcome<Response> {
    let (run, since_ms) = (c.run, c.since_ms);
    if c.is_open {
        txn.write::<AuditRuns>(&c.node, &AuditRun { run, since_ms });
    } else if txn.row::<AuditRuns>(&c.node)?.is_some_and(|open| open.run == run) {
        txn.remove::<AuditRuns>(&c.node);
    }
    Ok(Response::Done)
}
