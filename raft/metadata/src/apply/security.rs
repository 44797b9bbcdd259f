//! The security settings of the cluster.

use super::Outcome;
use crate::command::{RaiseSecurity, Response, SetSecurity};
use crate::state::table::{ReadTable, SecuritySetTable, SecurityTable};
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
