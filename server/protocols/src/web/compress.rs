//! Compression of replies that are sent whole.
//!
//! Sessions bypass it. They compress their own frames and must not wait for a compressor, which also takes about as
//! much memory as all that HTTP/2 keeps for a session. Server-sent events are not compressed. The Durable Streams
//! protocol, whose responses have no size limit, compresses its own. Replies to a request with an encryption key are
//! never compressed.
//!
//! A reply is compressed at once, so that a client that does not read it holds its bytes and no compressor.

use std::convert::Infallible;
use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};

use axum::body::Body;
use axum::extract::Request;
use axum::http::{HeaderMap, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodRouter, get};
use bytes::Bytes;
use futures::future::{self, AndThen, BoxFuture, Either, Ready, TryFutureExt, TryJoin};
use http_body_util::BodyExt;
use millrace_api::error::ErrorCode;
use millrace_api::s2s::Compression as Coding;
use millrace_api::s2s::encode::compress;
use millrace_server_base::compression_budget::CompressionBudget;
use millrace_server_base::memory::Held;
use millrace_server_service::cipher::RequestKey;
use tower::{Layer, Service};
use tower_http::CompressionLevel;
use tower_http::compression::predicate::{And, Predicate, SizeAbove};
use tower_http::compression::{Compression, CompressionBody, ResponseFuture};

use super::encoding::AcceptEncoding;
use super::failure::Failure;
use crate::class::{Kind, RequestClass, Scope};

/// Shorter replies are not compressed.
const COMPRESS_ABOVE: u16 = 1024;

const YAML: &str = "application/yaml";

type Which = And<SizeAbove, WithinBudget>;

#[derive(Clone)]
pub(crate) struct WithinBudget(Option<CompressionBudget>);

impl Predicate for WithinBudget {
    fn should_compress<B: http_body::Body>(&self, _: &http::Response<B>) -> bool {
        self.0.as_ref().is_none_or(CompressionBudget::has_room)
    }
}

/// Serves a file that needs no token, and so is compressed only once.
pub fn yaml_file(text: &'static str) -> MethodRouter {
    let cache = Arc::<[OnceLock<Option<Bytes>>; 2]>::default();
    get(move |headers: HeaderMap| {
        let (plain, coding) = (Bytes::from(text), AcceptEncoding::of(&headers).preferred());
        let cached = |index: usize, name| {
            let bytes = cache[index].get_or_init(|| compress(&[text.into()], text.len(), coding));
            Some(([(header::CONTENT_ENCODING, name)], bytes.clone()?))
        };
        let (encoding, body) = match coding {
            Coding::None => None,
            Coding::Gzip => cached(0, "gzip"),
            Coding::Zstd => cached(1, "zstd"),
        }
        .unzip();
        let headers = [(header::CONTENT_TYPE, YAML), (header::VARY, "accept-encoding")];
        future::ready((headers, encoding, body.unwrap_or(plain)))
    })
}

/// Wraps a service in [`Compress`].
#[derive(Clone)]
pub(crate) struct CompressLayer(pub CompressionBudget);

impl<S> Layer<S> for CompressLayer {
    type Service = Compress<S>;

    fn layer(&self, service: S) -> Compress<S> {
        Compress(service, self.0.clone())
    }
}

/// Compresses the replies of a service, except those of sessions.
#[derive(Clone)]
pub(crate) struct Compress<S>(S, CompressionBudget);

impl<S> Service<Request> for Compress<S>
where
    S: Service<Request, Response = Response, Error = Infallible>,
{
    type Response = Response;
    type Error = Infallible;
    type Future = Either<S::Future, Compressed<S::Future>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.0.poll_ready(cx)
    }

    fn call(&mut self, request: Request) -> Self::Future {
        let is_exempt = |it: &RequestClass| {
            matches!(it.kind, Kind::Follow | Kind::AppendSession) || it.scope == Scope::Durable
        };
        if request.extensions().get().is_some_and(is_exempt) || RequestKey::is_in(request.headers()) {
            return Either::Left(self.0.call(request));
        }
        let coding = AcceptEncoding::of(request.headers()).preferred();
        let budget = self.1.limit(coding).budget;
        // It borrows the service, because a second copy would be cloned for every request.
        let mut compression = Compression::new(&mut self.0)
            .gzip(coding == Coding::Gzip)
            .zstd(coding == Coding::Zstd)
            // At level 1, gzip has only fixed Huffman codes, which save nothing on base64.
            .quality(CompressionLevel::Precise(2))
            .compress_when(SizeAbove::new(COMPRESS_ABOVE + 1).and(WithinBudget(budget.clone())));
        let responding = future::try_join(compression.call(request), future::ok(budget));
        Either::Right(responding.and_then(finish as Finish))
    }
}

type Compressed<F> =
    AndThen<TryJoin<ResponseFuture<F, Which>, Ready<Result<Budget, Infallible>>>, Finishing, Finish>;
type Budget = Option<CompressionBudget>;
type Finish = fn((http::Response<CompressionBody<Body>>, Budget)) -> Finishing;
type Finishing =
    Either<Ready<Result<Response, Infallible>>, BoxFuture<'static, Result<Response, Infallible>>>;

fn finish((response, budget): (http::Response<CompressionBody<Body>>, Budget)) -> Finishing {
    if response.headers().contains_key(header::CONTENT_ENCODING) {
        Either::Right(Box::pin(collected(response.map(Body::new), budget)))
    } else {
        Either::Left(future::ok(response.map(CompressionBody::into_inner)))
    }
}

async fn collected(response: Response, budget: Budget) -> Result<Response, Infallible> {
    let (mut head, body) = response.into_parts();
    let mut collecting = pin!(body.collect());
    // The compressor runs while the body is polled.
    let collecting = future::poll_fn(|cx| match &budget {
        Some(budget) => budget.timed(|| collecting.as_mut().poll(cx)),
        None => collecting.as_mut().poll(cx),
    });
    let bytes = match collecting.await {
        Ok(collected) => collected.to_bytes(),
        Err(error) => {
            let message = format!("failed to compress the response: {error}");
            return Ok(Failure::new(ErrorCode::Other, message).into_response());
        }
    };
    let bytes = match head.extensions.remove::<Held>() {
        Some(held) => held.attach(bytes),
        None => bytes,
    };
    Ok(Response::from_parts(head, Body::from(bytes)))
}

#[cfg(test)]
mod tests {
    use axum::Router;
    use axum::routing::get;
    use millrace_server_base::memory::{Client, Memory};
    use tower::ServiceExt;

    use super::*;
    use crate::web::{media, reply};

    #[tokio::test(start_paused = true)]
    async fn replies_beyond_the_compression_budget_are_sent_uncompressed() {
        let list = || future::ready(reply::parts(media::JSON, vec![vec![b' '; 1 << 19].into(); 2]));
        for (offers, expected) in [
            ("identity", None),
            ("gzip, zstd", Some("zstd")),
            ("zstd;q=0.5", Some("zstd")),
            ("gzip", Some("gzip")),
            ("x-gzip", Some("gzip")),
            ("gzip, zstd;q=0.1", Some("gzip")),
        ] {
            let budget = CompressionBudget::default();
            let router: Router = Router::new()
                .route("/", get(list))
                .layer(CompressLayer(budget.clone()));
            for expected in [expected, None] {
                let request = http::Request::get("/").header(header::ACCEPT_ENCODING, offers);
                let response = router.clone().oneshot(request.body(Body::empty()).unwrap()).await;
                let coding = response.unwrap().headers_mut().remove(header::CONTENT_ENCODING);
                assert_eq!(
                    coding.as_ref().map(|it| it.to_str().unwrap()),
                    expected,
                    "{offers}"
                );
                budget.charge(std::time::Duration::from_secs(1));
            }
        }
    }

    #[tokio::test]
    async fn a_compressed_reply_counts_until_it_is_sent() {
        let memory = Memory::default();
        let account = memory.responses.of(Client::Local);
        let list = move || future::ready(reply::counted(&account, media::JSON, vec![b' '; 100_000]).unwrap());
        let router: Router = Router::new()
            .route("/", get(list))
            .layer(CompressLayer(CompressionBudget::default()));
        let request = http::Request::get("/").header(header::ACCEPT_ENCODING, "zstd");
        let response = router
            .oneshot(request.body(Body::empty()).unwrap())
            .await
            .unwrap();
        let unsent = response
            .into_body()
            .frame()
            .await
            .unwrap()
            .unwrap()
            .into_data()
            .unwrap();
        assert_eq!(zstd::decode_all(&unsent[..]).unwrap().len(), 100_000);
        assert!(memory.responses.used() > 0);
        drop(unsent);
        assert_eq!(memory.responses.used(), 0);
    }

    #[tokio::test]
    async fn compressing_without_a_pause_uses_up_the_budget() {
        let numbers = (0..200_000_u64).map(|n| (n * n % 99_991).to_string());
        let text = Bytes::from(numbers.collect::<String>());
        let router: Router = Router::new()
            .route("/", get(move || future::ready(text.clone())))
            .layer(CompressLayer(CompressionBudget::default()));
        let is_compressed = async || {
            let request = http::Request::get("/").header(header::ACCEPT_ENCODING, "gzip");
            let response = router.clone().oneshot(request.body(Body::empty()).unwrap()).await;
            response.unwrap().headers().contains_key(header::CONTENT_ENCODING)
        };
        assert!(is_compressed().await);
        let began = tokio::time::Instant::now();
        while is_compressed().await {
            assert!(began.elapsed() < millrace_testkit::wait::PATIENCE);
        }
    }
}
