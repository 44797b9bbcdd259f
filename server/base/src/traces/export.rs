//! Sends spans to the collector, in the background.
//!
//! ```text
//!  Span, dropped ─► queue ─► task: gathers for a moment ─► one request for many spans ─► collector
//!                     └─ full: dropped and counted
//! ```
//!
//! The batch processor of `opentelemetry_sdk` does the same on a thread of its own, and tells nobody how many spans it
//! has dropped.

use std::env;
use std::error::Error;
use std::mem;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use millrace_api::id::NodeId;
use opentelemetry::{InstrumentationScope, KeyValue};
use opentelemetry_http::{HttpClient, HttpError};
use opentelemetry_otlp::{Protocol, SpanExporter, WithExportConfig, WithHttpConfig};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::resource::{EnvResourceDetector, ResourceDetector};
use opentelemetry_sdk::trace::{SpanData, SpanExporter as Exporter};
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::Tracer;
use crate::config::TracesConfig;
use crate::env::Env;
use crate::metrics::{Counter, Registry};

/// Spans that wait for the collector: those of about ten full seconds.
const QUEUED_MAX: usize = 8192;
/// Spans of one request.
const BATCH_MAX: usize = 1024;
/// How long the first span of a request waits for others.
const GATHER: Duration = Duration::from_secs(1);
/// What a graceful stop gives the last spans.
const LAST_TIMEOUT: Duration = Duration::from_secs(2);

/// What became of spans since the node started.
#[derive(Debug, Default)]
pub struct TraceStats {
    pub exported: Counter,
    pub dropped: Counter,
}

impl TraceStats {
    pub fn register(&self, registry: &mut Registry) {
        let help = "Trace spans accepted by the collector";
        registry.counter("trace_spans_exported", help, &self.exported);
        let help = "Trace spans dropped because the queue was full or the export failed";
        registry.counter("trace_spans_dropped", help, &self.dropped);
    }
}

/// The way to the task that exports.
pub(super) struct Queue {
    spans: mpsc::Sender<SpanData>,
    stats: Arc<TraceStats>,
}

impl Queue {
    pub fn stats(&self) -> &TraceStats {
        &self.stats
    }

    /// Never waits.
    pub fn send(&self, span: SpanData) {
        if self.spans.try_send(span).is_err() {
            self.stats.dropped.inc();
        }
    }
}

/// The task that exports.
pub struct Exports {
    stop: CancellationToken,
    task: JoinHandle<()>,
}

impl Exports {
    /// Sends what there is, for a moment. What comes later is dropped.
    pub async fn finish(mut self) {
        self.stop.cancel();
        if timeout(LAST_TIMEOUT, &mut self.task).await.is_err() {
            tracing::info!("timed out exporting the final trace spans");
            self.task.abort();
        }
    }
}

/// Begins to export. Nobody is asked before there is a span.
///
/// # Errors
///
/// If the exporter does not accept the collector's URL.
pub fn start(
    config: &TracesConfig,
    env: &Env,
    cluster: Option<&str>,
    node: NodeId,
) -> Result<(Tracer, Exports), Box<dyn Error + Send + Sync>> {
    let failure = Failure::default();
    let mut exporter = exporter(config, failure.clone())?;
    exporter.set_resource(&resource(cluster, node, &env.release.name));
    let export = Export {
        exporter,
        collector: config.collector_shown(),
        failure,
        fails: false,
    };
    let (tracer, exports) = spawn(export, config.ratio, env);
    super::work::export_with(&tracer);
    Ok((tracer, exports))
}

/// Whether [`start`] would fail.
pub fn check(config: &TracesConfig) -> Result<(), Box<dyn Error + Send + Sync>> {
    exporter(config, Failure::default()).map(drop)
}

/// Credentials and the like come from variables of OpenTelemetry.
fn exporter(config: &TracesConfig, failure: Failure) -> Result<SpanExporter, Box<dyn Error + Send + Sync>> {
    let client = super::client::client(&config.collector)?;
    let exporter = SpanExporter::builder()
        .with_http()
        .with_endpoint(config.collector.as_str())
        .with_protocol(Protocol::HttpBinary)
        .with_http_client(Way { client, failure })
        .build()?;
    Ok(exporter)
}

fn spawn<E: Exporter + 'static>(export: Export<E>, ratio: f64, env: &Env) -> (Tracer, Exports) {
    let (spans, queued) = mpsc::channel(QUEUED_MAX);
    let stats = Arc::new(TraceStats::default());
    let stop = CancellationToken::new();
    let task = tokio::spawn(export.run(queued, stats.clone(), stop.clone()));
    let queue = Queue { spans, stats };
    (Tracer::new(env.clone(), ratio, queue), Exports { stop, task })
}

/// What makes the spans. `OTEL_RESOURCE_ATTRIBUTES` wins over what the node knows, `OTEL_SERVICE_NAME` over both.
fn resource(cluster: Option<&str>, node: NodeId, release: &str) -> Resource {
    let version = if release.is_empty() {
        env!("CARGO_PKG_VERSION")
    } else {
        release
    };
    let own = [
        KeyValue::new("service.name", "millrace"),
        KeyValue::new("service.version", version.to_owned()),
    ];
    // Of a node that is alone, nobody knows a name that is its own.
    let instance = cluster.map(|cluster| KeyValue::new("service.instance.id", format!("{cluster}/{node}")));
    let given = EnvResourceDetector::new().detect();
    let given = given
        .iter()
        .map(|(key, value)| KeyValue::new(key.clone(), value.clone()));
    let name = env::var("OTEL_SERVICE_NAME").ok().filter(|name| !name.is_empty());
    let name = name.map(|name| KeyValue::new("service.name", name));
    let all = own.into_iter().chain(instance).chain(given).chain(name);
    Resource::builder_empty().with_attributes(all).build()
}

/// Who makes the spans within the process.
pub(super) fn scope() -> InstrumentationScope {
    static SCOPE: LazyLock<InstrumentationScope> =
        LazyLock::new(|| InstrumentationScope::builder("millrace").build());
    SCOPE.clone()
}

/// Why the collector could not be asked the last time.
type Failure = Arc<Mutex<Option<String>>>;

struct Export<E> {
    exporter: E,
    /// For people.
    collector: String,
    failure: Failure,
    /// The last request failed.
    fails: bool,
}

impl<E: Exporter> Export<E> {
    /// Until nobody makes spans any more; or, after `stop`, until none is left.
    async fn run(
        mut self,
        mut queued: mpsc::Receiver<SpanData>,
        stats: Arc<TraceStats>,
        stop: CancellationToken,
    ) {
        let mut batch = Vec::new();
        loop {
            let received = tokio::select! {
                biased;
                received = queued.recv_many(&mut batch, BATCH_MAX) => received,
                () = stop.cancelled() => 0,
            };
            if received == 0 {
                return;
            }
            if received < BATCH_MAX {
                // The other spans of the trace are about to end.
                tokio::select! {
                    () = sleep(GATHER) => {}
                    () = stop.cancelled() => {}
                }
                while batch.len() < BATCH_MAX
                    && let Ok(span) = queued.try_recv()
                {
                    batch.push(span);
                }
            }
            let spans = batch.len() as u64;
            let taken = self.exporter.export(mem::take(&mut batch)).await;
            let counter = match taken {
                Ok(()) => &stats.exported,
                Err(_) => &stats.dropped,
            };
            counter.inc_by(spans);
            self.tell(taken.err().map(|error| error.to_string()));
        }
    }

    /// Says once that traces are lost, and once that they are not any more.
    fn tell(&mut self, error: Option<String>) {
        let failed = self.failure.lock().take();
        match &error {
            Some(error) if !self.fails => tracing::warn!(
                collector = self.collector,
                why = failed.as_ref().unwrap_or(error),
                "failed to export traces; dropping them. The collector must accept OTLP over HTTP, usually \
                 on port 4318"
            ),
            None if self.fails => {
                tracing::info!(collector = self.collector, "trace export recovered");
            }
            _ => {}
        }
        self.fails = error.is_some();
    }
}

/// The way to the collector. It remembers why it failed, which the exporter keeps to itself.
#[derive(Debug)]
struct Way {
    client: reqwest::Client,
    failure: Failure,
}

#[async_trait]
impl HttpClient for Way {
    async fn send_bytes(&self, request: http::Request<Bytes>) -> Result<http::Response<Bytes>, HttpError> {
        let answer = self.client.send_bytes(request).await;
        *self.failure.lock() = answer.as_ref().err().map(|error| cause(&**error).to_string());
        answer
    }
}

/// What was the matter in the end. What stands before it has the whole URL, perhaps with a password.
fn cause<'a>(mut error: &'a (dyn Error + 'static)) -> &'a (dyn Error + 'static) {
    while let Some(source) = error.source() {
        error = source;
    }
    error
}

/// The spans that were made, for tests.
#[cfg(any(test, feature = "testing"))]
pub struct Made(mpsc::Receiver<SpanData>);

#[cfg(any(test, feature = "testing"))]
impl Made {
    /// By a tracer that traces everything.
    pub fn by_all() -> (Tracer, Self) {
        Self::with_ratio(1.0)
    }

    pub fn with_ratio(ratio: f64) -> (Tracer, Self) {
        let (spans, queued) = mpsc::channel(QUEUED_MAX);
        let stats = Arc::default();
        (
            Tracer::new(Env::system(), ratio, Queue { spans, stats }),
            Self(queued),
        )
    }

    /// Since the last time, in the order in which they ended.
    pub fn take(&mut self) -> Vec<SpanData> {
        std::iter::from_fn(|| self.0.try_recv().ok()).collect()
    }
}

#[cfg(test)]
mod tests {
    use opentelemetry_sdk::error::{OTelSdkError, OTelSdkResult};

    use super::*;

    /// Takes spans while it is allowed to.
    #[derive(Debug, Clone, Default)]
    struct Collector {
        taken: Arc<Mutex<Vec<SpanData>>>,
        refuses: Arc<Mutex<bool>>,
        /// Answers only when this is cancelled.
        answers: CancellationToken,
    }

    impl Exporter for Collector {
        async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
            self.answers.cancelled().await;
            if *self.refuses.lock() {
                return Err(OTelSdkError::InternalFailure("no".into()));
            }
            self.taken.lock().extend(batch);
            Ok(())
        }
    }

    fn start(collector: &Collector) -> (Tracer, Exports) {
        let export = Export {
            exporter: collector.clone(),
            collector: String::new(),
            failure: Arc::default(),
            fails: false,
        };
        spawn(export, 1.0, &Env::system())
    }

    fn counted(tracer: &Tracer) -> [u64; 2] {
        let stats = tracer.stats().expect("it is on");
        [&stats.exported, &stats.dropped].map(|counter| counter.get())
    }

    #[tokio::test(start_paused = true)]
    async fn a_stop_sends_what_there_is() {
        let collector = Collector::default();
        collector.answers.cancel();
        let (tracer, exports) = start(&collector);
        drop(tracer.begin("append", None).expect("all are traced"));
        exports.finish().await;
        assert_eq!(collector.taken.lock().len(), 1);
        assert_eq!(counted(&tracer), [1, 0]);
        // Too late.
        drop(tracer.begin("append", None));
        assert_eq!(counted(&tracer), [1, 1]);
    }

    #[tokio::test(start_paused = true)]
    async fn what_a_collector_does_not_take_is_counted_and_nobody_waits() {
        let collector = Collector::default();
        *collector.refuses.lock() = true;
        let (tracer, exports) = start(&collector);
        let request = tracer.begin("append", None).expect("all are traced");
        let all = QUEUED_MAX as u64 + 500;
        let queue = &tracer.shared.as_ref().expect("it is on").queue;
        for _ in 0..all {
            queue.send(SpanData::clone(&any_span()));
        }
        assert_eq!(counted(&tracer), [0, 500], "the queue is full");
        collector.answers.cancel();
        drop(request);
        exports.finish().await;
        assert_eq!(counted(&tracer), [0, all + 1]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_collector_that_says_nothing_holds_up_a_stop_for_a_moment_only() {
        let collector = Collector::default();
        let (tracer, exports) = start(&collector);
        drop(tracer.begin("append", None));
        let began = tokio::time::Instant::now();
        exports.finish().await;
        assert_eq!(began.elapsed().as_secs(), LAST_TIMEOUT.as_secs());
    }

    fn any_span() -> SpanData {
        SpanData {
            span_context: opentelemetry::trace::SpanContext::NONE,
            parent_span_id: opentelemetry::trace::SpanId::INVALID,
            parent_span_is_remote: false,
            span_kind: opentelemetry::trace::SpanKind::Internal,
            name: "any".into(),
            start_time: std::time::SystemTime::UNIX_EPOCH,
            end_time: std::time::SystemTime::UNIX_EPOCH,
            attributes: Vec::new(),
            dropped_attributes_count: 0,
            events: Default::default(),
            links: Default::default(),
            status: Default::default(),
            instrumentation_scope: scope(),
        }
    }
}
