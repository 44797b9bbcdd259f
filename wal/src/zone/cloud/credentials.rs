//! Credentials that a machine gets from the metadata service of its cloud.

use std::fmt::Debug;
use std::sync::Arc;

use async_trait::async_trait;
use object_store::{CredentialProvider, Error, Result};

/// Asks `service`. If that gives none, the error says which credentials were looked for before, and how to set them.
pub(super) fn from_machine<C: Debug + Send + Sync + 'static>(
    service: &Arc<dyn CredentialProvider<Credential = C>>,
    missing: &'static str,
) -> Arc<dyn CredentialProvider<Credential = C>> {
    Arc::new(FromMachine {
        service: service.clone(),
        missing,
    })
}

#[derive(Debug, thiserror::Error)]
#[error("{0}; fetching credentials from the metadata service also failed ({1})")]
struct NoCredentials(&'static str, #[source] Error);

#[derive(Debug)]
struct FromMachine<C> {
    service: Arc<dyn CredentialProvider<Credential = C>>,
    missing: &'static str,
}

#[async_trait]
impl<C: Debug + Send + Sync> CredentialProvider for FromMachine<C> {
    type Credential = C;

    async fn get_credential(&self) -> Result<Arc<C>> {
        let missing = |error: Error| Error::Generic {
            store: "credentials",
            source: Box::new(NoCredentials(self.missing, error)),
        };
        self.service.get_credential().await.map_err(missing)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A machine that is in no cloud.
    #[derive(Debug)]
    struct Laptop;

    #[async_trait]
    impl CredentialProvider for Laptop {
        type Credential = ();

        async fn get_credential(&self) -> Result<Arc<()>> {
            Err(Error::Generic {
                store: "test",
                source: "no route to host".into(),
            })
        }
    }

    #[tokio::test]
    async fn missing_credentials_are_named() {
        let laptop: Arc<dyn CredentialProvider<Credential = ()>> = Arc::new(Laptop);
        let error = from_machine(&laptop, "KEY is not set").get_credential().await;
        let error = error.unwrap_err().to_string();
        assert!(
            error.contains("KEY is not set") && error.contains("no route"),
            "{error}"
        );
    }
}
