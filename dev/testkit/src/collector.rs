//! A collector of traces on a loopback port, as OpenTelemetry's answers over HTTP.

use std::collections::{BTreeSet, HashMap};
use std::convert::Infallible;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::sync::Arc;

use bytes::Bytes;
use http_body_util::{BodyExt, Empty};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceRequest;
use opentelemetry_proto::tonic::common::v1::any_value::Value;
use opentelemetry_proto::tonic::common::v1::{AnyValue, KeyValue};
use opentelemetry_proto::tonic::trace::v1::Span;
use opentelemetry_proto::tonic::trace::v1::status::StatusCode;
use parking_lot::Mutex;
use prost::Message;
use tokio::task::JoinHandle;

/// Takes all that it is sent, until it is dropped.
pub struct Collector {
    pub addr: SocketAddr,
    taken: Arc<Mutex<Vec<Made>>>,
    serving: JoinHandle<()>,
}

/// A span, and who made it.
#[derive(Debug, Clone)]
pub struct Made {
    pub service: String,
    pub instance: String,
    pub span: Span,
}

impl Collector {
    pub fn start() -> Self {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        listener.set_nonblocking(true).unwrap();
        let addr = listener.local_addr().unwrap();
        let listener = tokio::net::TcpListener::from_std(listener).unwrap();
        let taken = Arc::new(Mutex::default());
        let into = taken.clone();
        let serving = tokio::spawn(async move {
            while let Ok((connection, _)) = listener.accept().await {
                let into = into.clone();
                let take = service_fn(move |request| take(request, into.clone()));
                let served = http1::Builder::new().serve_connection(TokioIo::new(connection), take);
                tokio::spawn(async move { drop(served.await) });
            }
        });
        Self { addr, taken, serving }
    }

    pub fn url(&self) -> String {
        format!("http://{}", self.addr)
    }

    /// All that was taken so far, as a text to search.
    pub fn text(&self) -> String {
        format!("{:?}", self.taken.lock())
    }

    /// All that was taken so far of one trace.
    pub fn trace(&self, id: u128) -> Trace {
        let taken = self.taken.lock();
        let ours = taken.iter().filter(|made| made.span.trace_id == id.to_be_bytes());
        Trace(ours.cloned().collect())
    }

    /// The traces whose root span has this name, in the order in which they ended.
    pub fn traces(&self, name: &str) -> Vec<Trace> {
        let is_root = |made: &&Made| made.span.name == name && made.span.parent_span_id.is_empty();
        let id = |made: &Made| u128::from_be_bytes(made.span.trace_id.as_slice().try_into().unwrap());
        let ids: Vec<_> = self.taken.lock().iter().filter(is_root).map(id).collect();
        ids.into_iter().map(|id| self.trace(id)).collect()
    }

    /// The names of all spans that were taken so far.
    pub fn names(&self) -> BTreeSet<String> {
        let taken = self.taken.lock();
        taken.iter().map(|made| made.span.name.clone()).collect()
    }
}

impl Drop for Collector {
    fn drop(&mut self) {
        self.serving.abort();
    }
}

async fn take(
    request: Request<Incoming>,
    into: Arc<Mutex<Vec<Made>>>,
) -> Result<Response<Empty<Bytes>>, Infallible> {
    assert_eq!(request.uri().path(), "/v1/traces");
    let body = request.into_body().collect().await.unwrap().to_bytes();
    let message = ExportTraceServiceRequest::decode(body).unwrap();
    for of_resource in message.resource_spans {
        let resource = of_resource.resource.unwrap_or_default();
        let says = |key| text(&resource.attributes, key).unwrap_or_default();
        let (service, instance) = (says("service.name"), says("service.instance.id"));
        let spans = of_resource.scope_spans.into_iter().flat_map(|scope| scope.spans);
        let made = spans.map(|span| Made {
            service: service.clone(),
            instance: instance.clone(),
            span,
        });
        into.lock().extend(made);
    }
    Ok(Response::new(Empty::new()))
}

fn text(attributes: &[KeyValue], key: &str) -> Option<String> {
    let found = attributes.iter().find(|attribute| attribute.key == key)?;
    match &found.value {
        Some(AnyValue {
            value: Some(Value::StringValue(text)),
        }) => Some(text.clone()),
        _ => None,
    }
}

/// The spans of one trace.
#[derive(Debug)]
pub struct Trace(Vec<Made>);

impl Trace {
    fn parent(&self, of: &Made) -> Option<&Made> {
        self.0
            .iter()
            .find(|made| made.span.span_id == of.span.parent_span_id)
    }

    /// Each span with all that it is a part of, as `append@NODE/forward@NODE`, in alphabetical order.
    pub fn paths(&self) -> Vec<String> {
        let path = |made: &Made| {
            let all = std::iter::successors(Some(made), |made| self.parent(made));
            let names = all.map(|made| format!("{}@{}", made.span.name, made.instance));
            let mut names: Vec<_> = names.collect();
            names.reverse();
            names.join("/")
        };
        let mut paths: Vec<_> = self.0.iter().map(path).collect();
        paths.sort();
        paths
    }

    pub fn services(&self) -> BTreeSet<String> {
        self.0.iter().map(|made| made.service.clone()).collect()
    }

    pub fn has(&self, name: &str) -> bool {
        self.0.iter().any(|made| made.span.name == name)
    }

    /// What the spans of a name say.
    pub fn said(&self, name: &str, key: &str) -> Vec<String> {
        let spans = self.0.iter().filter(|made| made.span.name == name);
        spans
            .filter_map(|made| text(&made.span.attributes, key))
            .collect()
    }

    /// An integer attribute of the first span of a name.
    pub fn number(&self, name: &str, key: &str) -> Option<i64> {
        let made = self.0.iter().find(|made| made.span.name == name)?;
        let found = made
            .span
            .attributes
            .iter()
            .find(|attribute| attribute.key == key)?;
        match found.value.as_ref()?.value {
            Some(Value::IntValue(number)) => Some(number),
            _ => None,
        }
    }

    /// The messages of the spans with an error status, by their names.
    pub fn errors(&self) -> HashMap<String, String> {
        let error = |made: &Made| {
            let status = made.span.status.as_ref()?;
            let is_error = status.code == StatusCode::Error as i32;
            is_error.then(|| (made.span.name.clone(), status.message.clone()))
        };
        self.0.iter().filter_map(error).collect()
    }

    /// The spans that no span of the trace is above, by the span of others that they are a part of.
    pub fn tops(&self) -> HashMap<u64, String> {
        let tops = self.0.iter().filter(|made| self.parent(made).is_none());
        let id = |bytes: &[u8]| bytes.try_into().map_or(0, u64::from_be_bytes);
        tops.map(|made| (id(&made.span.parent_span_id), made.span.name.clone()))
            .collect()
    }

    /// Spans lie within those that they are a part of. Two nodes read their clocks one after the other, so that there may
    /// be a little between them.
    pub fn assert_nested(&self, between_nodes_ns: u64) {
        for made in &self.0 {
            let Some(parent) = self.parent(made) else { continue };
            let slack = if made.instance == parent.instance {
                0
            } else {
                between_nodes_ns
            };
            let (inner, outer) = (&made.span, &parent.span);
            assert!(inner.start_time_unix_nano <= inner.end_time_unix_nano);
            let is_within = inner.start_time_unix_nano + slack >= outer.start_time_unix_nano
                && inner.end_time_unix_nano <= outer.end_time_unix_nano + slack;
            assert!(is_within, "{inner:#?} is not within {outer:#?}");
        }
    }
}
