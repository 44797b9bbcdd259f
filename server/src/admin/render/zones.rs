//! The output of `millrace cluster zones`: each replica store in the worst state that any node reports.

use std::collections::BTreeMap;

use bytesize::ByteSize;
use millrace_server_node::json_object;
use serde::Serialize;

use super::{non_empty, or_dash};
use crate::admin::pb;
use crate::admin::table::table;

const WORST_FIRST: [&str; 5] = ["foreign", "blank", "dark", "unknown", "ok"];

pub fn zones(answers: &[(&pb::Node, pb::ListZonesResponse)]) -> (impl Serialize, String) {
    let mut by_zone: BTreeMap<u32, Vec<(u64, &pb::Zone)>> = BTreeMap::new();
    for (node, answer) in answers {
        for zone in &answer.zones {
            by_zone.entry(zone.zone).or_default().push((node.node, zone));
        }
    }
    let (mut json, mut rows, mut notes) = (Vec::new(), Vec::new(), String::new());
    for reports in by_zone.values() {
        let views = || reports.iter().map(|(_, zone)| *zone);
        let worst = views().min_by_key(|zone| WORST_FIRST.iter().position(|state| *state == zone.state));
        let worst = worst.expect("every listed zone has a report");
        let lag_bytes: u64 = views().map(|zone| zone.lagging_bytes).sum();
        let backlog: u64 = views().map(|zone| zone.repair_backlog).sum();
        json.push(json_object! {
            zone: worst.zone,
            store: &worst.store,
            generation: &worst.r#gen,
            state: &worst.state,
            why: &worst.why,
            lag_bytes: lag_bytes,
            repair_backlog: backlog,
            repaired: views().map(|zone| zone.repaired).sum::<u64>(),
            nodes: Vec::from_iter(reports.iter().map(|&(node, zone)| json_object! {
                node: node,
                state: &zone.state,
                why: &zone.why,
                lag_bytes: zone.lagging_bytes,
                repair_backlog: zone.repair_backlog,
            })),
        });
        let ok = views().filter(|zone| zone.state == "ok").count();
        rows.push(vec![
            worst.zone.to_string(),
            worst.state.clone(),
            format!("{ok}/{}", reports.len()),
            ByteSize(lag_bytes).to_string(),
            backlog.to_string(),
            or_dash(non_empty(&worst.r#gen)),
            worst.store.clone(),
        ]);
        if !worst.why.is_empty() {
            notes += &format!("zone {}: {}\n", worst.zone, worst.why);
        }
    }
    let heading = ["ZONE", "STATE", "NODES", "LAG", "BACKLOG", "GENERATION", "STORE"];
    (json, table(&heading, &rows, &[0, 3, 4]) + notes.as_str())
}
