//! The cell, its stores, its nodes and its version.

use millrace_api::id::{ChannelId, Incarnation};

use super::Outcome;
use super::channel::free_channels;
use crate::command::{
    ExpireNode, ForgetFrontend, InitCell, NodeExpired, NodeRegistered, RegisterFrontend, RegisterNode,
    RegisterZone, RelocateZone, Response, SetVersion,
};
use crate::record::{LogPosition, NodeRecord, Owner, ZoneRow};
use crate::refused::Refused;
use crate::state::table::{CellTable, Nodes, ReadTable, UsageReports, VersionTable, ZoneRows, Zones};
use crate::state::txn::Txn;
use crate::version::Feature;

/// Bytes of a node's availability zone, and of its address.
const NODE_TEXT_MAX: usize = 256;

/// Registered stores of a cell.
const ZONES_MAX: usize = 64;

/// Ended incarnations that are kept for each node, to refuse a registration that arrives late.
const FORMER_MAX: usize = 64;

pub fn init(txn: &mut Txn<'_>, c: &InitCell) -> Outcome<Response> {
    match txn.row::<CellTable>(&())? {
        None => txn.write::<CellTable>(&(), &c.cell_id),
        Some(cell_id) if cell_id == c.cell_id => {}
        Some(cell_id) => return Err(Refused::CellInitialized { cell_id }.into()),
    }
    Ok(Response::Done)
}

pub fn register_zone(txn: &mut Txn<'_>, c: &RegisterZone) -> Outcome<Response> {
    let zones = txn.rows::<Zones>(&[], None, ZONES_MAX)?;
    if let Some((other, _)) = zones
        .iter()
        .find(|(zone, gen_id)| *zone != c.zone && *gen_id == c.gen_id)
    {
        return Err(Refused::Invalid(format!("gen {} is that of zone {other}", c.gen_id)).into());
    }
    let registered = zones.iter().find(|(zone, _)| *zone == c.zone);
    match registered.map(|(_, gen_id)| *gen_id) {
        None if zones.len() >= ZONES_MAX => {
            return Err(Refused::Invalid(format!("a cell has at most {ZONES_MAX} zones")).into());
        }
        None => txn.write::<Zones>(&c.zone, &c.gen_id),
        Some(registered) if registered == c.gen_id => {}
        Some(registered) if c.replaces == Some(registered) => txn.write::<Zones>(&c.zone, &c.gen_id),
        Some(registered) => {
            return Err(Refused::ZoneRegistered {
                zone: c.zone,
                registered,
            }
            .into());
        }
    }
    Ok(Response::Done)
}

pub fn relocate_zone(txn: &mut Txn<'_>, c: &RelocateZone) -> Outcome<Response> {
    let relocated = ZoneRow {
        gen_id: c.gen_id,
        location: Some(c.location.clone()),
    };
    let zones = txn.rows::<ZoneRows>(&[], None, ZONES_MAX)?;
    match zones.iter().find(|(zone, _)| *zone == c.zone) {
        None => return Err(Refused::Invalid(format!("zone {} is not registered", c.zone)).into()),
        Some((_, row)) if *row == relocated => return Ok(Response::Done),
        Some((_, row)) if row.gen_id != c.replaces => {
            return Err(Refused::ZoneRegistered {
                zone: c.zone,
                registered: row.gen_id,
            }
            .into());
        }
        Some(_) => {}
    }
    let is_taken = |row: &ZoneRow| row.gen_id == c.gen_id || row.location == relocated.location;
    if let Some((other, _)) = zones.iter().find(|(zone, row)| *zone != c.zone && is_taken(row)) {
        return Err(Refused::Invalid(format!("the store already holds zone {other}")).into());
    }
    let mut others = c.others.iter();
    if !others.all(|other| zones.iter().any(|(_, row)| row.gen_id == *other)) {
        return Err(Refused::Invalid("another zone was replaced at the same time".into()).into());
    }
    txn.write::<ZoneRows>(&c.zone, &relocated);
    Ok(Response::Done)
}

pub fn register_node(txn: &mut Txn<'_>, c: &RegisterNode) -> Outcome<Response> {
    if c.zone.len() > NODE_TEXT_MAX || c.address.len() > NODE_TEXT_MAX {
        return Err(Refused::Invalid(format!(
            "a node's zone and address have at most {NODE_TEXT_MAX} bytes"
        ))
        .into());
    }
    let before = txn.row::<Nodes>(&c.node)?;
    let mut former = before
        .as_ref()
        .map(|node| node.former.clone())
        .unwrap_or_default();
    let mut replaced = None;
    if let Some(before) = &before {
        let again = before.incarnation == c.incarnation;
        if former.contains(&c.incarnation) || (again && before.expired) {
            return Err(Refused::IncarnationEnded {
                node: c.node,
                incarnation: c.incarnation,
            }
            .into());
        }
        let known = c.replaces.is_none_or(|known| known == before.incarnation);
        if !again && !known {
            return Err(Refused::NodeRegistered {
                node: c.node,
                incarnation: before.incarnation,
            }
            .into());
        }
        if !again {
            replaced = Some(before.incarnation);
            remember(&mut former, before.incarnation);
        }
    }
    let freed = if c.proves_old_dead {
        free_channels(txn, |owner| {
            owner.node == c.node && owner.incarnation != c.incarnation
        })?
    } else {
        Vec::new()
    };
    let (registered_at_ms, duties) = match (&before, replaced) {
        (Some(before), None) => (before.registered_at_ms, before.duties),
        _ => (c.now_ms, None),
    };
    let node = NodeRecord {
        node: c.node,
        incarnation: c.incarnation,
        zone: c.zone.clone(),
        address: c.address.clone(),
        registered_at_ms,
        expired: false,
        former,
        frontend: false,
        worker: false,
        duties,
    };
    txn.write::<Nodes>(&c.node, &node);
    Ok(Response::NodeRegistered(NodeRegistered { replaced, freed }))
}

pub fn register_frontend(txn: &mut Txn<'_>, c: &RegisterFrontend) -> Outcome<Response> {
    let node = c.0.node;
    if txn.row::<Nodes>(&node)?.is_some_and(|known| !known.frontend) {
        return Err(Refused::Invalid(format!("node {node} is no frontend")).into());
    }
    let registered = register_node(txn, &c.0)?;
    if let Some(mut record) = txn.row::<Nodes>(&node)? {
        record.frontend = true;
        txn.write::<Nodes>(&node, &record);
    }
    Ok(registered)
}

pub fn forget_frontend(txn: &mut Txn<'_>, c: &ForgetFrontend) -> Outcome<Response> {
    match txn.row::<Nodes>(&c.node)? {
        Some(known) if !known.frontend => {
            Err(Refused::Invalid(format!("node {} is no frontend", c.node)).into())
        }
        Some(known) if known.incarnation == c.incarnation => {
            txn.remove::<Nodes>(&c.node);
            txn.remove::<UsageReports>(&c.node);
            Ok(Response::Done)
        }
        _ => Ok(Response::Done),
    }
}

/// Refused unless the leader that judged is still the one that writes the entry. A former leader does not know what the
/// next one granted, and its command may have been forwarded.
pub fn expire_node(txn: &mut Txn<'_>, c: &ExpireNode, at: LogPosition) -> Outcome<Response> {
    let another = |judge: u64, now: u64| judge != 0 && judge != now;
    if another(c.term, at.term) || another(c.leader.0, at.node) {
        return Err(Refused::TermOver.into());
    }
    if let Some(mut node) = txn.row::<Nodes>(&c.node)?
        && node.incarnation == c.incarnation
        && !node.expired
    {
        node.expired = true;
        txn.write::<Nodes>(&c.node, &node);
    }
    let ended = Owner {
        node: c.node,
        incarnation: c.incarnation,
    };
    let freed: Vec<ChannelId> = free_channels(txn, |owner| *owner == ended)?;
    Ok(Response::NodeExpired(NodeExpired { freed }))
}

pub fn set_version(txn: &mut Txn<'_>, c: &SetVersion) -> Outcome<Response> {
    let before = txn.version()?;
    if c.version > before {
        super::account::must_allow_version(txn, c.version)?;
        txn.write::<VersionTable>(&(), &c.version);
    }
    if c.version.has(Feature::IndexedLongStreams) && !before.has(Feature::IndexedLongStreams) {
        super::index::discard(txn)?;
    }
    Ok(Response::Done)
}

fn remember(former: &mut Vec<Incarnation>, ended: Incarnation) {
    former.push(ended);
    let excess = former.len().saturating_sub(FORMER_MAX);
    former.drain(..excess);
}
