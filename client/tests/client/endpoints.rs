//! Several endpoints, owners that are learned, and retries that know their budget.

use millrace_api::grpc::ErrorDetail;
use millrace_client::{AppendSessionOptions, Batch, Client, RetryPolicy, Stream};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tonic::{Code, Status};

use super::append::quick;
use crate::fake::{Fake, refusal};

const NOBODY: &str = "http://127.0.0.1:1";

fn stream_of(endpoints: &[&str], retry: RetryPolicy) -> Stream {
    let client = Client::builder()
        .endpoints(endpoints.iter().copied())
        .retry(retry)
        .seed(0);
    let client = client.build().unwrap();
    client.basin("some-basin").unwrap().stream("s").unwrap()
}

fn hot() -> Status {
    let detail = ErrorDetail {
        code: "hot_server".into(),
        retryable: true,
        ..Default::default()
    };
    refusal(Code::Unavailable, &detail)
}

#[tokio::test]
async fn an_endpoint_that_is_away_costs_one_try() {
    let fake = Fake::start().await;
    let stream = stream_of(&[NOBODY, fake.url()], quick());
    // Also an append: it was not sent to nobody.
    stream.append(Batch::new(["x"]).unwrap()).await.unwrap();
    stream.check_tail().await.unwrap();
    assert_eq!(fake.calls(), 2);
    assert_eq!(fake.state().log.len(), 1);
}

/// Speaks HTTP/2 as a server does that stops: it passes over a request that comes too late, by saying that the last one it
/// takes up came before.
async fn pass_over(mut client: TcpStream) -> std::io::Result<()> {
    const HEADERS: u8 = 1;
    const SETTINGS: [u8; 9] = [0, 0, 0, 4, 0, 0, 0, 0, 0];
    const GOAWAY: [u8; 17] = [0, 0, 8, 7, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
    client
        .read_exact(&mut [0; b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".len()])
        .await?;
    client.write_all(&SETTINGS).await?;
    loop {
        let mut head = [0; 9];
        client.read_exact(&mut head).await?;
        let len = u32::from_be_bytes([0, head[0], head[1], head[2]]);
        client.read_exact(&mut vec![0; len as usize]).await?;
        if head[3] == HEADERS {
            client.write_all(&GOAWAY).await?;
        }
    }
}

#[tokio::test]
async fn an_append_that_a_stopping_server_passes_over_is_made_elsewhere() {
    #[allow(clippy::disallowed_methods, reason = "the network of the test, on loopback")]
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let stopping = format!("http://{}", listener.local_addr().unwrap());
    let passed_over = tokio::spawn(async move { pass_over(listener.accept().await.unwrap().0).await });
    let fake = Fake::start().await;
    let stream = stream_of(&[&stopping, fake.url()], quick());
    stream.append(Batch::new(["x"]).unwrap()).await.unwrap();
    assert_eq!(fake.state().log.len(), 1);
    passed_over.abort();
}

#[tokio::test]
async fn calls_go_to_the_owner_that_a_reply_names_until_it_fails() {
    let frontend = Fake::start().await;
    let owner = Fake::start().await;
    frontend.state().owner = Some(owner.url().to_owned());
    let stream = stream_of(&[frontend.url()], quick());
    stream.check_tail().await.unwrap();
    stream.check_tail().await.unwrap();
    assert_eq!((frontend.calls(), owner.calls()), (1, 1));
    owner.state().refuse_all = Some(hot());
    frontend.state().owner = None;
    stream.check_tail().await.unwrap();
    stream.check_tail().await.unwrap();
    assert_eq!((frontend.calls(), owner.calls()), (3, 2));
}

#[tokio::test]
async fn sessions_move_to_the_owner_before_they_begin() {
    let frontend = Fake::start().await;
    let owner = Fake::start().await;
    frontend.state().owner = Some(owner.url().to_owned());
    let stream = stream_of(&[frontend.url()], quick());
    let session = stream.append_session(AppendSessionOptions::default()).unwrap();
    let _ticket = session.submit(Batch::new(["x"]).unwrap()).await.unwrap();
    session.close().await.unwrap();
    assert_eq!((frontend.state().log.len(), owner.state().log.len()), (0, 1));
}

#[tokio::test]
async fn an_owner_that_cannot_be_reached_from_here_is_done_without() {
    let frontend = Fake::start().await;
    frontend.state().owner = Some(NOBODY.to_owned());
    let stream = stream_of(&[frontend.url()], quick());
    let session = stream.append_session(AppendSessionOptions::default()).unwrap();
    let _ticket = session.submit(Batch::new(["x"]).unwrap()).await.unwrap();
    session.close().await.unwrap();
    stream.check_tail().await.unwrap();
    assert_eq!(frontend.state().log.len(), 1);
}

#[tokio::test]
async fn an_outage_is_not_made_worse_than_the_budget_allows() {
    let fake = Fake::start().await;
    fake.state().refuse_all = Some(hot());
    let policy = RetryPolicy {
        attempts_max: 10,
        budget: 5,
        ..quick()
    };
    let stream = stream_of(&[fake.url()], policy);
    for _ in 0..20 {
        let error = stream.check_tail().await.unwrap_err();
        assert!(error.retryable() && !error.may_have_happened());
        assert_eq!(error.code(), Some("hot_server"));
    }
    assert_eq!(fake.calls(), 25, "20 calls and 5 retries");
}

#[tokio::test]
async fn what_cannot_succeed_is_not_tried_again() {
    let fake = Fake::start().await;
    let detail = ErrorDetail {
        code: "stream_not_found".into(),
        ..Default::default()
    };
    fake.state().refuse_all = Some(refusal(Code::NotFound, &detail));
    let stream = stream_of(&[fake.url()], quick());
    let error = stream.check_tail().await.unwrap_err();
    assert_eq!(error.code(), Some("stream_not_found"));
    assert!(!error.retryable());
    assert_eq!(fake.calls(), 1);
}
