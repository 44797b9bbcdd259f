//! Scripted endpoints for unit tests, and a copier between them.

use std::convert::Infallible;

use clap::{Args, Command, FromArgMatches};
use hyper::body::Incoming;
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::{TokioExecutor, TokioIo};
use serde_json::Value;

use crate::copier::Copier;
use crate::{Console, CopyArgs};

/// Serves one connection with the status and body that `respond` returns. Returns the URL.
#[allow(clippy::disallowed_methods)] // `copy` has no `Env`.
pub async fn endpoint(respond: impl Fn(Request<Incoming>) -> (u16, Value) + Send + Sync + 'static) -> String {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(async move {
        let (connection, _) = listener.accept().await.unwrap();
        let service = service_fn(move |request: Request<Incoming>| {
            let (status, body) = respond(request);
            let response = Response::builder().status(status).body(body.to_string());
            std::future::ready(Ok::<_, Infallible>(response.unwrap()))
        });
        http2::Builder::new(TokioExecutor::new())
            .serve_connection(TokioIo::new(connection), service)
            .await
    });
    url
}

/// With one job, so that it opens one connection to each endpoint.
pub async fn copier(args: &[&str]) -> Copier {
    let line = ["copy", "--jobs=1"].into_iter().chain(args.iter().copied());
    let matches = CopyArgs::augment_args(Command::new("copy")).get_matches_from(line);
    let console = Console {
        print: |_| Ok(()),
        note: |_| (),
    };
    Copier::connect(CopyArgs::from_arg_matches(&matches).unwrap(), console)
        .await
        .unwrap()
}
