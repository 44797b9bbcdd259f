//! The metrics of disk space.

use std::fmt;

use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;

use crate::space::{Level, Space};

pub(super) fn encode(encoder: &mut DescriptorEncoder, space: &Space) -> fmt::Result {
    let disks = space.disks();
    let mut gauges = |name, help, value: fn(Level) -> u64| {
        let mut metric = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
        disks.iter().try_for_each(|(directory, disk)| {
            let bytes = i64::try_from(value(space.level(disk))).unwrap_or(i64::MAX);
            ConstGauge::new(bytes).encode(metric.encode_family(&[("directory", directory.name.as_str())])?)
        })
    };
    let help = "Free bytes on the volume that holds the directory";
    gauges("disk_free_bytes", help, |level| level.free_bytes)?;
    let help = "Reserved bytes that appends must leave free on the volume that holds the directory";
    gauges("disk_reserve_bytes", help, |level| level.reserve_bytes)?;
    let help = "Appends rejected by this node's channels because a disk was full";
    let refusals = ConstCounter::new(space.refusals());
    refusals.encode(encoder.encode_descriptor("disk_full_refusals", help, None, MetricType::Counter)?)
}
