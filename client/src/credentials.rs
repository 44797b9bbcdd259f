//! The access token of a client: none, a fixed one, or one from a provider.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::BoxFuture;
use futures::{FutureExt, TryFutureExt};
use millrace_api::text;
use tokio::sync::Mutex;
use tokio::time::timeout;
use tonic::Request;
use tonic::metadata::{Ascii, MetadataValue};

use crate::error::Error;
use crate::trace;

pub(crate) type Provider = Box<dyn Fn() -> BoxFuture<'static, Result<String, String>> + Send + Sync>;

pub(crate) enum Credentials {
    Fixed(Token),
    Provided(Provider, Mutex<Latest>),
}

/// Concurrent calls take turns at its lock, and share one run of the provider.
#[derive(Default)]
pub(crate) struct Latest {
    token: Option<Token>,
    /// Outlives a call that gives up. Otherwise a queue of calls near their timeouts would restart it for ever.
    fetch: Option<BoxFuture<'static, Result<String, String>>>,
}

/// What one attempt authenticates with.
#[derive(Clone)]
pub(crate) struct Token {
    header: Option<MetadataValue<Ascii>>,
    /// Only a provider's token has this, because only it can be replaced.
    is_rejected: Option<Arc<AtomicBool>>,
}

impl Credentials {
    pub(crate) fn fixed(token: Option<&str>) -> Result<Self, Error> {
        Ok(Self::Fixed(Token {
            header: token.map(bearer).transpose()?,
            is_rejected: None,
        }))
    }

    /// Cancel safe.
    pub(crate) async fn token(&self, limit: Duration) -> Result<Token, Error> {
        match self {
            Self::Fixed(token) => Ok(token.clone()),
            Self::Provided(provider, latest) => timeout(limit, provided(provider, latest, limit))
                .await
                .unwrap_or_else(|_| Err(Error::TokenProvider(timed_out(limit).into()))),
        }
    }
}

fn timed_out(limit: Duration) -> String {
    format!("timed out after {limit:?}")
}

async fn provided(provider: &Provider, latest: &Mutex<Latest>, limit: Duration) -> Result<Token, Error> {
    let mut latest = latest.lock().await;
    if let Some(token) = latest.token.as_ref().filter(|token| !token.is_rejected()) {
        return Ok(token.clone());
    }
    let fetch = latest.fetch.get_or_insert_with(|| {
        // A future that has panicked must not be polled by the next call.
        let run = AssertUnwindSafe(provider())
            .catch_unwind()
            .unwrap_or_else(|_| Err("it panicked".into()));
        timeout(limit, run)
            .unwrap_or_else(move |_| Err(timed_out(limit)))
            .boxed()
    });
    let secret = fetch.await;
    latest.fetch = None;
    let secret = secret.map_err(|why| Error::TokenProvider(why.into()))?;
    let header = bearer(&secret).map_err(|error| Error::TokenProvider(error.to_string().into()))?;
    let token = Token {
        header: Some(header),
        is_rejected: Some(Arc::default()),
    };
    Ok(latest.token.insert(token).clone())
}

impl Token {
    /// A request with credentials and trace context.
    pub(crate) fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        if let Some(header) = &self.header {
            request.metadata_mut().insert("authorization", header.clone());
        }
        trace::inject(request.metadata_mut());
        request
    }

    /// The error of a request with this token. If a node rejected a provider's token, the error becomes retryable, and the
    /// next attempt gets a new token. Whether the request may have been applied stays as the node said.
    pub(crate) fn failed(&self, mut error: Error) -> Error {
        if error.rejects_token()
            && let (Error::Server(refusal), Some(is_rejected)) = (&mut error, &self.is_rejected)
        {
            is_rejected.store(true, Ordering::Relaxed);
            refusal.retryable = true;
        }
        error
    }

    fn is_rejected(&self) -> bool {
        self.is_rejected
            .as_ref()
            .is_some_and(|flag| flag.load(Ordering::Relaxed))
    }
}

pub(crate) fn bearer(token: &str) -> Result<MetadataValue<Ascii>, Error> {
    let mut value = MetadataValue::try_from(format!("Bearer {}", text::trim(token))).map_err(|_| {
        Error::invalid("the access token contains characters that are not valid in an HTTP header")
    })?;
    value.set_sensitive(true);
    Ok(value)
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicUsize;

    use tokio::time::sleep;

    use super::*;
    use crate::error::ServerError;

    #[tokio::test(start_paused = true)]
    async fn callers_that_are_refused_the_same_token_share_one_replacement() {
        let fetches = AtomicUsize::new(0);
        let provider = move || {
            let secret = fetches.fetch_add(1, Ordering::Relaxed).to_string();
            sleep(Duration::from_millis(100)).map(|()| Ok(secret)).boxed()
        };
        let credentials = Credentials::Provided(Box::new(provider), Mutex::default());
        let token = async || credentials.token(Duration::from_secs(1)).await.unwrap();
        let refusal = Error::Server(Box::new(ServerError {
            code: "authn".into(),
            message: String::new(),
            retryable: false,
            may_have_happened: false,
            retry_after: None,
            blames_node: false,
            is_stream_closed: false,
            source: tonic::Status::unknown("").into(),
        }));
        let (early, late) = tokio::join!(token(), token());
        for refused in [early, late] {
            assert!(refused.failed(refusal.clone()).retryable());
            assert_eq!(token().await.header.unwrap(), "Bearer 1");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_provider_that_hangs_once_recovers_under_steady_load() {
        let has_hung = AtomicBool::new(false);
        let provider = move || {
            let millis = if has_hung.swap(true, Ordering::Relaxed) {
                100
            } else {
                1 << 30
            };
            sleep(Duration::from_millis(millis))
                .map(|()| Ok("secret".into()))
                .boxed()
        };
        let credentials = Credentials::Provided(Box::new(provider), Mutex::default());
        let call = async |number: u64| {
            sleep(Duration::from_millis(10 * number)).await;
            credentials.token(Duration::from_secs(1)).await.is_ok()
        };
        let results = futures::future::join_all((0..300).map(call)).await;
        assert!(!results[0] && results[20..].iter().all(|ok| *ok), "{results:?}");
    }
}
