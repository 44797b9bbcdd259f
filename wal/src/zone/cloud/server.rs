//! For tests: a server on this machine that answers what it is told to, and remembers what it was asked.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use http::{HeaderMap, Method, Response};
use http_body_util::{BodyExt, Full};
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::net::TcpListener;
use tokio::task::AbortHandle;

#[derive(Debug, Clone)]
pub struct Request {
    pub method: Method,
    /// With the query.
    pub path: String,
    pub headers: HeaderMap,
    pub body: Bytes,
}

pub type HttpResponse = Response<Full<Bytes>>;

pub fn answer(status: u16, body: impl Into<Bytes>) -> HttpResponse {
    let answer = Response::builder().status(status).header("etag", "\"1\"");
    answer.body(Full::new(body.into())).expect("a good answer")
}

/// As S3 says it.
pub fn refusal(status: u16, code: &str) -> HttpResponse {
    let xml = format!("<?xml version=\"1.0\"?><Error><Code>{code}</Code><Message>no</Message></Error>");
    answer(status, xml)
}

/// Ends with the value.
pub struct Server {
    address: SocketAddr,
    seen: Arc<Mutex<Vec<Request>>>,
    accepting: AbortHandle,
}

impl Server {
    #[allow(clippy::disallowed_methods)] // For tests alone.
    pub async fn start(answer: impl Fn(&Request) -> HttpResponse + Send + Sync + 'static) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("an address");
        let seen = Arc::<Mutex<Vec<Request>>>::default();
        let (all, answer) = (seen.clone(), Arc::new(answer));
        let accepting = tokio::spawn(async move {
            loop {
                let (stream, _) = listener.accept().await.expect("a connection");
                let (seen, answer) = (all.clone(), answer.clone());
                let service = service_fn(move |request| {
                    let (seen, answer) = (seen.clone(), answer.clone());
                    async move {
                        let request = received(request).await;
                        let answer = answer(&request);
                        seen.lock().push(request);
                        Ok::<_, Infallible>(answer)
                    }
                });
                let connection = hyper::server::conn::http1::Builder::new();
                tokio::spawn(connection.serve_connection(TokioIo::new(stream), service));
            }
        });
        Self {
            address,
            seen,
            accepting: accepting.abort_handle(),
        }
    }

    pub fn address(&self) -> SocketAddr {
        self.address
    }

    pub fn requests(&self) -> Vec<Request> {
        self.seen.lock().clone()
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.accepting.abort();
    }
}

async fn received(request: hyper::Request<hyper::body::Incoming>) -> Request {
    let (head, body) = request.into_parts();
    let body = body.collect().await.map(|body| body.to_bytes());
    Request {
        method: head.method,
        path: head.uri.to_string(),
        headers: head.headers,
        // The client went away.
        body: body.unwrap_or_default(),
    }
}
