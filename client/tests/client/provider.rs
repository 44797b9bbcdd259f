//! Token providers that fail, hang, or return a token that is rejected.

use std::future::{pending, ready};
use std::time::Duration;

use millrace_api::grpc::ErrorDetail;
use millrace_client::{Batch, Client, ClientBuilder, Error};
use tonic::Code;

use crate::append::quick;
use crate::fake::{Fake, refusal};

async fn failure(fake: &Fake, builder: ClientBuilder) -> Error {
    let client = builder.endpoints([fake.url()]).retry(quick()).build().unwrap();
    let stream = client.basin("some-basin").unwrap().stream("s").unwrap();
    stream.append(Batch::new(["x"]).unwrap()).await.unwrap_err()
}

#[tokio::test]
async fn without_a_token_nothing_is_sent() {
    let fake = Fake::start().await;
    let failing = Client::builder().token_provider(|| ready(Err("sealed")));
    let hanging = Client::builder().token_provider(pending::<Result<String, Error>>);
    for (builder, why) in [(failing, "sealed"), (hanging, "timed out")] {
        let error = failure(&fake, builder.request_timeout(Duration::from_millis(20))).await;
        assert!(
            error.to_string().contains(why) && !error.may_have_happened(),
            "{error}"
        );
    }
    assert_eq!(fake.calls(), 0);
}

#[tokio::test]
async fn a_rejected_append_is_retried_within_the_policy_unless_it_may_have_happened() {
    for (may_have_happened, calls) in [(false, quick().attempts_max), (true, 1)] {
        let fake = Fake::start().await;
        let detail = ErrorDetail {
            code: "authn".into(),
            may_have_happened,
            ..ErrorDetail::default()
        };
        fake.state().refuse_all = Some(refusal(Code::Unauthenticated, &detail));
        let builder = Client::builder().token_provider(|| ready(Ok::<_, Error>("stale".into())));
        assert_eq!(failure(&fake, builder).await.code(), Some("authn"));
        assert_eq!(fake.calls(), u64::from(calls));
    }
}
