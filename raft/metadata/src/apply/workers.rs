//! Workers, and the duties of nodes.

use millrace_api::id::NodeId;

use super::Outcome;
use super::cell::register_node;
use crate::command::{DeclareSettings, ForgetWorker, RegisterWorker, Response, SetDuties};
use crate::refused::Refused;
use crate::state::table::{Channels, DeclaredSettings, Nodes, ReadTable, UsageReports};
use crate::state::txn::Txn;

pub fn register(txn: &mut Txn<'_>, c: &RegisterWorker) -> Outcome<Response> {
    let node = c.0.node;
    if txn.row::<Nodes>(&node)?.is_some_and(|known| !known.worker) {
        return Err(no_worker(node).into());
    }
    let registered = register_node(txn, &c.0)?;
    if let Some(mut record) = txn.row::<Nodes>(&node)? {
        record.worker = true;
        txn.write::<Nodes>(&node, &record);
    }
    Ok(registered)
}

pub fn forget(txn: &mut Txn<'_>, c: &ForgetWorker) -> Outcome<Response> {
    match txn.row::<Nodes>(&c.node)? {
        Some(known) if !known.worker => return Err(no_worker(c.node).into()),
        Some(known) if known.incarnation == c.incarnation => {}
        _ => return Ok(Response::Done),
    }
    for (channel, row) in txn.rows::<Channels>(&[], None, usize::MAX)? {
        if row.owner.is_some_and(|owner| owner.node == c.node) {
            return Err(Refused::Invalid(format!("worker {} still owns channel {channel}", c.node)).into());
        }
    }
    txn.remove::<Nodes>(&c.node);
    txn.remove::<UsageReports>(&c.node);
    Ok(Response::Done)
}

pub fn set_duties(txn: &mut Txn<'_>, c: &SetDuties) -> Outcome<Response> {
    if let Some(mut record) = txn.row::<Nodes>(&c.node)?
        && record.incarnation == c.incarnation
    {
        record.duties = Some(c.duties);
        txn.write::<Nodes>(&c.node, &record);
    }
    Ok(Response::Done)
}

pub fn declare_settings(txn: &mut Txn<'_>, c: &DeclareSettings) -> Outcome<Response> {
    txn.write::<DeclaredSettings>(&c.node, &c.settings);
    Ok(Response::Done)
}

fn no_worker(node: NodeId) -> Refused {
    Refused::Invalid(format!("node {node} is not a worker"))
}
