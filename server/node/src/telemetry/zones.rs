//! The metrics of the replica stores, as this node sees them.

use std::fmt;

use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;

use crate::zones::express::{ZoneState, ZoneView};

type ZoneLabel = [(&'static str, String); 1];
type StateLabels = [(&'static str, String); 2];

pub(super) fn encode(encoder: &mut DescriptorEncoder, zones: &[ZoneView]) -> fmt::Result {
    let help = "State of the Express zone as seen by this node: 1 for the current state, 0 for the others";
    let mut metric = encoder.encode_descriptor("zone_state", help, None, MetricType::Gauge)?;
    for zone in zones {
        for state in ZoneState::NAMES {
            let labels: StateLabels = [("zone", zone.number.to_string()), ("state", state.to_owned())];
            let is_so = i64::from(zone.state.name() == state);
            ConstGauge::new(is_so).encode(metric.encode_family(&labels)?)?;
        }
    }
    let help = "Chunks and segment objects missing from the Express zone that this node is responsible for repairing";
    let mut metric = encoder.encode_descriptor("zone_repair_backlog", help, None, MetricType::Gauge)?;
    for zone in zones {
        let backlog = i64::try_from(zone.backlog).unwrap_or(i64::MAX);
        ConstGauge::new(backlog).encode(metric.encode_family(&label(zone))?)?;
    }
    let help = "Missing chunks and segment objects that this node copied to the Express zone";
    let mut metric = encoder.encode_descriptor("zone_repaired", help, None, MetricType::Counter)?;
    for zone in zones {
        ConstCounter::new(zone.repaired).encode(metric.encode_family(&label(zone))?)?;
    }
    Ok(())
}

fn label(zone: &ZoneView) -> ZoneLabel {
    [("zone", zone.number.to_string())]
}
