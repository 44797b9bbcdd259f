//! The registry of Prometheus metrics. Each part of the node adds its own metrics in a `register` method.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use millrace_wal::LatencySnapshot;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeGaugeValue, MetricEncoder, NoLabelSet, text};
use prometheus_client::metrics::MetricType;
pub use prometheus_client::metrics::counter::Counter;
use prometheus_client::registry::{self, Unit};

/// Label names and values, in the order in which they are exported.
pub type Labels = Vec<(&'static str, String)>;
/// One value for each label set of a metric.
pub type Samples<T> = Vec<(Labels, T)>;

/// The metrics of one node. Names get the prefix `millrace_`, and those of counters the suffix `_total`.
pub struct Registry(registry::Registry);

impl Default for Registry {
    fn default() -> Self {
        Self(registry::Registry::with_prefix("millrace"))
    }
}

impl Registry {
    pub fn counter(&mut self, name: &'static str, help: &'static str, counter: &Counter) {
        self.computed(counter.clone())
            .counter(name, help, |counter| counter.get());
    }

    /// For metrics that are computed from `state` on every scrape.
    pub fn computed<S>(&mut self, state: S) -> Computed<'_, S> {
        Computed {
            registry: self,
            state: Arc::new(state),
        }
    }

    /// The current values in the OpenMetrics text format.
    pub fn encode(&self) -> String {
        let mut encoded = String::new();
        // Writing to a string does not fail.
        text::encode(&mut encoded, &self.0).expect("metrics encode as text");
        encoded
    }
}

/// Registers metrics that are functions of one state. The methods with plural names are for metrics with labels.
pub struct Computed<'a, S> {
    registry: &'a mut Registry,
    state: Arc<S>,
}

impl<S: Send + Sync + 'static> Computed<'_, S> {
    pub fn counter(&mut self, name: &'static str, help: &'static str, read: fn(&S) -> u64) {
        self.add(name, help, MetricType::Counter, move |state, mut encoder| {
            encoder.encode_counter::<NoLabelSet, _, u64>(&read(state), None)
        });
    }

    pub fn gauge<N: EncodeGaugeValue + 'static>(
        &mut self,
        name: &'static str,
        help: &'static str,
        read: fn(&S) -> N,
    ) {
        self.add(name, help, MetricType::Gauge, move |state, mut encoder| {
            encoder.encode_gauge(&read(state))
        });
    }

    /// A counter of time. Its name should end in `_seconds`.
    pub fn seconds(&mut self, name: &'static str, help: &'static str, read: fn(&S) -> Duration) {
        self.add(name, help, MetricType::Counter, move |state, mut encoder| {
            encoder.encode_counter::<NoLabelSet, _, u64>(&read(state).as_secs_f64(), None)
        });
    }

    /// A gauge that has no sample while its value is `None`.
    pub fn gauge_if_known(&mut self, name: &'static str, help: &'static str, read: fn(&S) -> Option<u64>) {
        self.add(
            name,
            help,
            MetricType::Gauge,
            move |state, mut encoder| match read(state) {
                Some(value) => encoder.encode_gauge(&value),
                None => Ok(()),
            },
        );
    }

    pub fn counters(&mut self, name: &'static str, help: &'static str, read: fn(&S) -> Samples<u64>) {
        self.add(name, help, MetricType::Counter, move |state, mut encoder| {
            for (labels, value) in read(state) {
                let mut sample = encoder.encode_family(&labels)?;
                sample.encode_counter::<NoLabelSet, _, u64>(&value, None)?;
            }
            Ok(())
        });
    }

    /// A counter of seconds for each label set.
    pub fn seconds_by(&mut self, name: &'static str, help: &'static str, read: fn(&S) -> Samples<Duration>) {
        self.add(name, help, MetricType::Counter, move |state, mut encoder| {
            for (labels, value) in read(state) {
                let mut sample = encoder.encode_family(&labels)?;
                sample.encode_counter::<NoLabelSet, _, u64>(&value.as_secs_f64(), None)?;
            }
            Ok(())
        });
    }

    pub fn gauges(&mut self, name: &'static str, help: &'static str, read: fn(&S) -> Samples<u64>) {
        self.add(name, help, MetricType::Gauge, move |state, mut encoder| {
            for (labels, value) in read(state) {
                encoder.encode_family(&labels)?.encode_gauge(&value)?;
            }
            Ok(())
        });
    }

    /// Histograms of durations. The name gets the suffix `_seconds`.
    pub fn latencies(
        &mut self,
        name: &'static str,
        help: &'static str,
        read: fn(&S) -> Samples<LatencySnapshot>,
    ) {
        let bucket = |(bound, count): (Duration, u64)| match bound {
            Duration::MAX => (f64::INFINITY, count),
            bound => (bound.as_secs_f64(), count),
        };
        self.add(name, help, MetricType::Histogram, move |state, mut encoder| {
            for (labels, latency) in read(state) {
                let buckets: Vec<_> = latency.buckets.into_iter().map(bucket).collect();
                let mut sample = encoder.encode_family(&labels)?;
                sample.encode_histogram::<NoLabelSet>(
                    latency.sum.as_secs_f64(),
                    latency.count,
                    &buckets,
                    None,
                )?;
            }
            Ok(())
        });
    }

    fn add<F>(&mut self, name: &'static str, help: &'static str, kind: MetricType, samples: F)
    where
        F: Fn(&S, MetricEncoder<'_>) -> fmt::Result + Send + Sync + 'static,
    {
        let state = Arc::clone(&self.state);
        let metric = Metric {
            name,
            help,
            kind,
            state,
            samples,
        };
        self.registry.0.register_collector(Box::new(metric));
    }
}

/// Every metric is a collector, because the library's `register` appends a period to the help text.
struct Metric<S, F> {
    name: &'static str,
    help: &'static str,
    kind: MetricType,
    state: Arc<S>,
    samples: F,
}

impl<S, F> fmt::Debug for Metric<S, F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name)
    }
}

impl<S, F> Collector for Metric<S, F>
where
    S: Send + Sync + 'static,
    F: Fn(&S, MetricEncoder<'_>) -> fmt::Result + Send + Sync + 'static,
{
    fn encode(&self, mut encoder: DescriptorEncoder) -> fmt::Result {
        let unit = matches!(self.kind, MetricType::Histogram).then_some(Unit::Seconds);
        let metric = encoder.encode_descriptor(self.name, self.help, unit.as_ref(), self.kind)?;
        (self.samples)(self.state.as_ref(), metric)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_scrape_has_current_values_and_unchanged_help_texts() {
        let mut registry = Registry::default();
        let hits: Counter = Counter::default();
        registry.counter("hits", "Cache hits", &hits);
        registry.computed(()).latencies("put", "Write latency", |()| {
            let latency = LatencySnapshot {
                buckets: vec![(Duration::from_millis(500), 1), (Duration::MAX, 2)],
                count: 3,
                sum: Duration::from_millis(2500),
            };
            vec![(vec![("zone", "1".to_owned())], latency)]
        });
        hits.inc_by(7);
        let expected = r#"# HELP millrace_hits Cache hits
# TYPE millrace_hits counter
millrace_hits_total 7
# HELP millrace_put_seconds Write latency
# TYPE millrace_put_seconds histogram
# UNIT millrace_put_seconds seconds
millrace_put_seconds_sum{zone="1"} 2.5
millrace_put_seconds_count{zone="1"} 3
millrace_put_seconds_bucket{le="0.5",zone="1"} 1
millrace_put_seconds_bucket{le="+Inf",zone="1"} 3
# EOF
"#;
        assert_eq!(registry.encode(), expected);
    }
}
