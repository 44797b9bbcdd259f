//! Keeps the lease of a forwarded claim from being stranded, which would stall its stream and count as an attempt.
//!
//! The owner names the lease in a header. The forwarder takes the whole job before it answers, and gives the lease back if
//! it cannot.

use std::convert::Infallible;

use axum::body::Body;
use axum::http::{HeaderMap, HeaderName, HeaderValue, header};
use axum::response::Response;
use futures::future::BoxFuture;
use futures::stream;
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use millrace_api::error::ErrorCode;
use millrace_api::grpc;
use millrace_api::json::{self, Lease};
use millrace_server_base::error::ServiceError;
use millrace_server_base::memory::{Account, Held};
use millrace_server_base::rpc::framing::{HEAD_LEN, message_len};
use prost::Message;
use tokio::sync::oneshot;

pub(super) const LEASE: HeaderName = HeaderName::from_static("millrace-lease");
const ACKED: HeaderName = HeaderName::from_static("millrace-acked");

/// The owner refuses a claim that cannot be parsed.
pub(super) fn carries_ack(headers: &HeaderMap, body: &[u8]) -> bool {
    if crate::web::media::is_grpc(headers) {
        grpc::ClaimRequest::decode(body.get(HEAD_LEN..).unwrap_or_default()).is_ok_and(|it| it.ack.is_some())
    } else {
        json::parse::<json::ClaimRequest>(body).is_ok_and(|it| it.ack.is_some())
    }
}

pub(crate) fn name_lease(response: &mut Response, lease: Lease) {
    let text = HeaderValue::try_from(lease.to_string()).expect("a lease is ASCII");
    response.headers_mut().insert(LEASE, text);
}

/// The owner's response to the return of a lease. If the claim carried an acknowledgement, that stays committed.
pub(crate) fn returned(mut no_job: Response, has_ack: bool) -> Response {
    if has_ack {
        no_job
            .headers_mut()
            .insert(ACKED, HeaderValue::from_static("true"));
    }
    no_job
}

/// `None` unless the response is a job.
pub(super) fn take_lease(response: &mut Response) -> Option<Lease> {
    response.headers_mut().remove(LEASE)?.to_str().ok()?.parse().ok()
}

/// Returns the whole job. If that fails, or the client leaves first, it runs `give_back`, which yields the owner's response.
pub(super) async fn pass_on(
    share: Account,
    job: Response,
    give_back: BoxFuture<'static, Option<Response>>,
) -> Result<Response, ServiceError> {
    let (mut client, answer) = oneshot::channel();
    tokio::spawn(async move {
        let received = tokio::select! {
            biased;
            () = client.closed() => None,
            received = receive(share, job) => received,
        };
        match received {
            Some(job) => {
                if client.send(Ok(job)).is_err() {
                    give_back.await;
                }
            }
            None => drop(client.send(undelivered(give_back.await))),
        }
    });
    answer.await.unwrap_or_else(|_| undelivered(None))
}

/// Reads a job into the client's share of memory. `None` if it does not fit, or does not arrive whole.
async fn receive(share: Account, job: Response) -> Option<Response> {
    let (parts, mut body) = job.into_parts();
    let length = parts.headers.get(header::CONTENT_LENGTH);
    let mut length = length.and_then(|it| it.to_str().ok()?.parse().ok());
    let is_grpc = crate::web::media::is_grpc(&parts.headers);
    let (mut memory, mut chunks, mut trailers, mut received) = (share.lease(), Vec::new(), None, 0);
    loop {
        match body.frame().await.map(|it| it.map(Frame::into_data)) {
            Some(Ok(Ok(data))) if data.is_empty() => {}
            Some(Ok(Ok(data))) => {
                if let Some(head) = data.first_chunk().filter(|_| is_grpc && received == 0) {
                    length = Some(HEAD_LEN + message_len(head));
                }
                received += data.len();
                // These bytes cannot wait for a turn. Only a client's first lease may take all that is free.
                if !memory.try_grow_now(Held::size_of(&[]) + received.max(length.unwrap_or(0))) {
                    share.count_refusal();
                    return None;
                }
                chunks.push(data);
            }
            Some(Ok(Err(last))) => trailers = last.into_trailers().ok(),
            Some(Err(_)) => return None,
            None => break,
        }
    }
    // In gRPC, a relay reports a failure in the trailers.
    if trailers.as_ref().is_some_and(has_grpc_error) {
        return None;
    }
    Held::until_sent(memory, &mut chunks);
    let frames = chunks
        .into_iter()
        .map(Frame::data)
        .chain(trailers.map(Frame::trailers));
    let body = StreamBody::new(stream::iter(frames.map(Ok::<_, Infallible>)));
    Some(Response::from_parts(parts, Body::new(body)))
}

/// The result for a job that could not be passed on. `answer` is the owner's response to the return of its lease.
fn undelivered(answer: Option<Response>) -> Result<Response, ServiceError> {
    let why = "the job did not arrive whole, or this client's share of the memory for responses is full";
    let Some(mut no_job) = answer.filter(is_success) else {
        let message = format!("{why}; its stream may have to wait until the lease expires");
        return Err(ServiceError::new(ErrorCode::Unavailable, message));
    };
    match no_job.headers_mut().remove(ACKED) {
        Some(_) => Ok(no_job),
        None => Err(super::not_applied(why.into())),
    }
}

pub(super) fn is_success(response: &Response) -> bool {
    response.status().is_success() && !has_grpc_error(response.headers())
}

pub(super) fn in_doubt() -> ServiceError {
    let why =
        "the claim's response from another location was lost; it may have taken a lease, which will expire";
    ServiceError::new(ErrorCode::Unavailable, why)
}

fn has_grpc_error(headers: &HeaderMap) -> bool {
    headers.get("grpc-status").is_some_and(|it| it != "0")
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use bytes::Bytes;
    use futures::FutureExt;
    use millrace_server_base::memory::{Budget, Client};

    use super::*;

    fn grpc_status(status: &'static str) -> HeaderMap {
        let name = HeaderName::from_static("grpc-status");
        HeaderMap::from_iter([(name, HeaderValue::from_static(status))])
    }

    /// A job of so many KiB, in a share of less than 1 MiB. The receiver learns whether its lease is given back.
    fn passing_on(
        kib: usize,
        status: &'static str,
    ) -> (
        impl Future<Output = Result<Response, ServiceError>>,
        oneshot::Receiver<()>,
    ) {
        let data = (0..kib).map(|_| Frame::data(Bytes::from(vec![0; 1 << 10])));
        let frames = data.chain([Frame::trailers(grpc_status(status))]);
        let body = StreamBody::new(stream::iter(frames.map(Ok::<_, Infallible>)));
        let share = Budget::new("responses", 1 << 20, Duration::ZERO).of(Client::Local);
        let (sender, given_back) = oneshot::channel();
        let give_back = Box::pin(async { sender.send(()).ok().map(|()| Response::default()) });
        (
            pass_on(share, Response::new(Body::new(body)), give_back),
            given_back,
        )
    }

    #[tokio::test]
    async fn a_job_goes_back_unless_it_is_whole_and_fits_and_its_client_waits() {
        let (job, given_back) = passing_on(3, "0");
        let body = job.await.unwrap().into_body().collect().await.unwrap();
        assert_eq!(body.trailers(), Some(&grpc_status("0")));
        assert_eq!(body.to_bytes().len(), 3 << 10);
        assert!(given_back.await.is_err());
        for (job, given_back) in [passing_on(3, "14"), passing_on(1 << 10, "0")] {
            assert!(job.await.is_err() && given_back.await.is_ok());
        }
        let (job, given_back) = passing_on(3, "0");
        assert!(job.now_or_never().is_none() && given_back.await.is_ok());
    }

    #[tokio::test]
    async fn a_job_of_a_known_length_needs_no_more_than_that_to_be_free() {
        const LEN: usize = 900_000;
        let mut job = vec![0; LEN];
        job[1..HEAD_LEN].copy_from_slice(&((LEN - HEAD_LEN) as u32).to_be_bytes());
        for (name, value) in [("content-length", "900000"), ("content-type", "application/grpc")] {
            let chunks = Vec::from_iter(job.chunks(1 << 14).map(|it| Ok::<_, Infallible>(it.to_vec())));
            let body = Body::from_stream(stream::iter(chunks));
            let job = Response::builder().header(name, value).body(body).unwrap();
            let share = Budget::new("responses", 1 << 20, Duration::ZERO).of(Client::Local);
            assert!(receive(share, job).await.is_some(), "{name}");
        }
    }

    #[test]
    fn a_claim_counts_as_not_applied_only_if_its_lease_went_back() {
        let answer = |status: u16, headers| {
            let mut response = Response::builder().status(status).body(Body::empty()).unwrap();
            *response.headers_mut() = headers;
            undelivered(Some(response)).unwrap_err().may_have_happened()
        };
        assert!(!answer(204, HeaderMap::new()) && !answer(200, grpc_status("0")));
        assert!(answer(503, HeaderMap::new()) && answer(200, grpc_status("14")));
        assert!(undelivered(None).unwrap_err().may_have_happened());
    }

    #[test]
    fn an_acknowledgement_is_confirmed_although_the_next_job_went_back() {
        let answer = |has_ack| undelivered(Some(returned(Response::default(), has_ack)));
        assert!(answer(true).unwrap().headers().is_empty() && answer(false).is_err());
    }
}
