//! Exports the counters of the WAL library, by storage class and zone.

use std::sync::atomic::Ordering::Relaxed;

use millrace_api::config::StorageClass;
use millrace_server_base::config::zone_numbers;
use millrace_server_base::metrics::{Registry, Samples};
use millrace_wal::{Wal, WalMetrics, ZoneMetrics};

use super::wals::Wals;

impl Wals {
    pub fn register(&self, registry: &mut Registry) {
        let mut metrics = registry.computed(self.clone());
        let help = "Latency from submitting a chunk to the WAL writer until a quorum of stores holds it";
        metrics.latencies("wal_durable", help, |wals| {
            by_class(wals, |wal| wal.durable.snapshot())
        });
        let help = "WAL chunks made durable on a quorum of stores";
        metrics.counters("wal_chunks_durable", help, |wals| {
            by_class(wals, |wal| wal.chunks_durable_total.load(Relaxed))
        });
        let help = "Acknowledged WAL chunks that takeovers dropped because the store had lost them or an earlier chunk";
        metrics.counters("wal_chunks_lost", help, |wals| {
            by_class(wals, |wal| wal.lost_total.load(Relaxed))
        });
        let help = "Latency of completed writes to the WAL store";
        metrics.latencies("wal_put", help, |wals| {
            by_zone(wals, |zone| zone.create.snapshot())
        });
        let help = "Latency of completed reads from the WAL store";
        metrics.latencies("wal_get", help, |wals| by_zone(wals, |zone| zone.read.snapshot()));
        let help = "Bytes read from the WAL store";
        metrics.counters("wal_get_bytes", help, |wals| {
            by_zone(wals, |zone| zone.read_bytes.load(Relaxed))
        });
        let help = "Failed writes and reads on the WAL store";
        metrics.counters("wal_store_errors", help, |wals| {
            by_zone(wals, |zone| {
                zone.create_failed_total.load(Relaxed) + zone.read_failed_total.load(Relaxed)
            })
        });
        let help = "Objects read from the WAL store that failed their CRC check";
        metrics.counters("wal_bad_copies", help, |wals| {
            by_zone(wals, |zone| zone.bad_copies_total.load(Relaxed))
        });
        let help = "Chunk writes to this zone that were abandoned and left for repair after the chunk was durable in \
             other zones";
        metrics.counters("wal_laggards_dropped", help, |wals| {
            by_zone(wals, |zone| zone.laggards_dropped_total.load(Relaxed))
        });
        let help = "Bytes of durable chunks held in memory for a lagging zone";
        metrics.gauges("wal_lagging_bytes", help, |wals| {
            label_zones(wals, Wal::lagging_bytes)
        });
    }
}

fn by_class<T>(wals: &Wals, read: fn(&WalMetrics) -> T) -> Samples<T> {
    wals.all()
        .map(|(class, wal)| (vec![class_label(class)], read(wal.metrics())))
        .collect()
}

fn by_zone<T>(wals: &Wals, read: fn(&ZoneMetrics) -> T) -> Samples<T> {
    label_zones(wals, |wal| wal.metrics().zones.iter().map(read).collect())
}

/// `read` returns one value for each zone of a WAL, in order.
fn label_zones<T>(wals: &Wals, read: impl Fn(&Wal) -> Vec<T>) -> Samples<T> {
    let mut samples = Vec::new();
    for (class, wal) in wals.all() {
        for (zone, value) in zone_numbers(class).zip(read(&wal)) {
            samples.push((vec![class_label(class), ("zone", zone.to_string())], value));
        }
    }
    samples
}

fn class_label(class: StorageClass) -> (&'static str, String) {
    ("class", class.name().to_owned())
}
