//! The client of a cluster, and its basins.

use std::fmt;
use std::sync::Arc;

use futures::Stream;
use millrace_api::grpc::ListBasinsRequest;
use millrace_api::name::BasinName;

use crate::basin::Basin;
use crate::builder::ClientBuilder;
use crate::call::Shared;
use crate::error::Error;
use crate::info::BasinInfo;
use crate::list::{ListOptions, Page, pages};
use crate::retry::Safety;
use crate::rpc;

/// A client for a Millrace node or cluster. Clones are cheap and share their connections.
#[derive(Clone)]
pub struct Client {
    pub(crate) shared: Arc<Shared>,
}

impl Client {
    /// Returns a builder with the default settings.
    pub fn builder() -> ClientBuilder {
        ClientBuilder::default()
    }

    pub(crate) fn new(shared: Arc<Shared>) -> Self {
        Self { shared }
    }

    /// Returns a handle to a basin. This makes no request, and the basin need not exist.
    ///
    /// # Errors
    /// [`Error::Invalid`] unless the name has 8 to 48 characters from `a-z`, `0-9` and `-`, and starts and ends with a
    /// letter or digit.
    pub fn basin(&self, name: impl AsRef<str>) -> Result<Basin, Error> {
        let name = BasinName::new(name).map_err(|error| Error::invalid(error.to_string()))?;
        Ok(Basin::new(self.shared.clone(), name))
    }

    /// Lists basins in byte order of their names, fetching pages as needed.
    ///
    /// The list is not a snapshot: basins created or deleted meanwhile may or may not appear. It ends after the first
    /// error. Calling `next` is cancel safe.
    pub fn basins(
        &self,
        options: ListOptions,
    ) -> impl Stream<Item = Result<BasinInfo, Error>> + Send + use<> {
        let client = self.clone();
        pages(options, move |options| {
            let client = client.clone();
            async move { client.basins_page(options).await }
        })
    }

    /// Returns one page of [`basins`](Self::basins).
    pub async fn basins_page(&self, options: ListOptions) -> Result<Page<BasinInfo>, Error> {
        let message = ListBasinsRequest {
            prefix: options.prefix,
            start_after: options.start_after,
            limit: options.page_size,
        };
        let reply = self
            .shared
            .call(Safety::Read, message, |channel, request| async move {
                rpc::account(channel).list_basins(request).await
            })
            .await?;
        Page::new(reply.basins.into_iter().map(BasinInfo::try_from), reply.has_more)
    }
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client").finish_non_exhaustive()
    }
}
