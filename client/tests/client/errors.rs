//! Errors keep their causes: as a `source` where the variant can hold one, and otherwise in the message.

use std::error::Error as StdError;
use std::future::ready;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::sync::Arc;

use millrace_api::grpc::ErrorDetail;
use millrace_client::{Client, ClientBuilder, Error, ServerError, Tls};
use tokio::net::TcpSocket;
use tonic::{Code, Status};

use crate::append::quick;
use crate::fake::{Fake, refusal};

// These traits are part of the stable API, and a boxed source would remove some of them.
const _: () = {
    const fn is_error<T: StdError + Clone + Send + Sync + Unpin + UnwindSafe + RefUnwindSafe>() {}
    const fn is_eq<T: Eq>() {}
    is_error::<Error>();
    is_error::<ServerError>();
    is_eq::<ServerError>();
};

async fn failure(url: impl Into<String>, builder: ClientBuilder) -> Error {
    let client = builder.endpoints([url]).retry(quick()).build().unwrap();
    let stream = client.basin("some-basin").unwrap().stream("s").unwrap();
    stream.trim(0).await.unwrap_err()
}

#[tokio::test]
async fn the_root_cause_of_a_server_error_is_its_status() {
    let fake = Fake::start().await;
    let from_node = refusal(Code::NotFound, &ErrorDetail::default());
    for mut status in [from_node, Status::not_found("from a proxy")] {
        status.metadata_mut().insert("x-request-id", 7.into());
        fake.state().refuse_all = Some(status);
        let error = failure(fake.url(), Client::builder()).await;
        let cause = Arc::new(error.clone());
        for error in [error, Error::Unknown(cause.clone()), Error::NotApplied(cause)] {
            let error = anyhow::Error::new(error);
            let status: &Status = error.root_cause().downcast_ref().expect("a status");
            assert_eq!(status.metadata().get("x-request-id").unwrap(), "7");
        }
    }
}

#[tokio::test]
async fn a_failed_connection_reports_the_io_error() {
    // Reserves a port without listening on it.
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let url = format!("http://{}", socket.local_addr().unwrap());
    let message = failure(url, Client::builder()).await.to_string();
    let expected = "failed to connect: tcp connect error: Connection refused";
    assert!(message.starts_with(expected), "{message}");
}

#[test]
fn invalid_tls_settings_report_the_tls_error() {
    let certified = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    let pem = certified.cert.pem();
    let tls = Tls::ca_pem(&pem).with_identity_pem(&pem, "not a key");
    let builder = Client::builder().endpoints(["https://localhost"]).tls(tls);
    let message = builder.build().unwrap_err().to_string();
    assert!(message.contains("private key"), "{message}");
}

#[tokio::test]
async fn a_failed_token_provider_reports_its_causes() {
    let fake = Fake::start().await;
    let provider = || ready(Err(anyhow::anyhow!("sealed").context("vault")));
    let error = failure(fake.url(), Client::builder().token_provider(provider)).await;
    assert_eq!(error.to_string(), "the token provider failed: vault: sealed");
}
