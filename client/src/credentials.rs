//! The access token of a client: none, a fixed one, or one from a provider.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::BoxFuture;
use millrace_api::error::ErrorCode;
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
    /// With its latest token. The lock is held while the provider runs, so that concurrent calls share the result.
    Provided(Provider, Mutex<Option<Token>>),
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
            Self::Provided(provider, latest) => timeout(limit, provided(provider, latest))
                .await
                .unwrap_or_else(|_| Err(Error::TokenProvider(format!("timed out after {limit:?}").into()))),
        }
    }
}

async fn provided(provider: &Provider, latest: &Mutex<Option<Token>>) -> Result<Token, Error> {
    let mut latest = latest.lock().await;
    if let Some(token) = latest.as_ref().filter(|token| !token.is_rejected()) {
        return Ok(token.clone());
    }
    let secret = provider().await.map_err(|why| Error::TokenProvider(why.into()))?;
    let header = bearer(&secret).map_err(|error| Error::TokenProvider(error.to_string().into()))?;
    let token = Token {
        header: Some(header),
        is_rejected: Some(Arc::default()),
    };
    Ok(latest.insert(token).clone())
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
        if let (Error::Server(refusal), Some(is_rejected)) = (&mut error, &self.is_rejected)
            && refusal.code == ErrorCode::Authn.as_str()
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
