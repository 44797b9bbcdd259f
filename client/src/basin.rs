//! A basin: its configuration and its streams.

use std::fmt;
use std::sync::Arc;

use futures::Stream as FuturesStream;
use millrace_api::config::{BasinConfig, BasinReconfiguration};
use millrace_api::grpc::{
    self, CreateBasinRequest, DeleteBasinRequest, EnsureBasinRequest, GetBasinConfigRequest, InvalidMessage,
    ListStreamsRequest, ReconfigureBasinRequest,
};
use millrace_api::name::{BasinName, RequestToken, StreamName};

use crate::call::Shared;
use crate::error::Error;
use crate::info::{BasinInfo, Outcome, StreamInfo, existed, outcome, present, was_missing};
use crate::list::{ListOptions, Page, pages};
use crate::retry::Safety;
use crate::rpc;
use crate::stream::Stream;

/// A handle to a basin, which is a namespace for streams. Created by [`Client::basin`](crate::Client::basin), and cheap
/// to clone.
#[derive(Clone)]
pub struct Basin {
    pub(crate) shared: Arc<Shared>,
    name: BasinName,
}

impl Basin {
    pub(crate) fn new(shared: Arc<Shared>, name: BasinName) -> Self {
        Self { shared, name }
    }

    /// Returns the basin's name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns a handle to a stream. This makes no request, and the stream need not exist.
    ///
    /// # Errors
    /// [`Error::Invalid`] if the name is empty, longer than 512 bytes, `.` or `..`.
    pub fn stream(&self, name: impl AsRef<str>) -> Result<Stream, Error> {
        let name = StreamName::new(name).map_err(|error| Error::invalid(error.to_string()))?;
        Ok(Stream::new(self.shared.clone(), self.name.clone(), name))
    }

    /// Creates the basin. Unless `config` sets a default retention, its streams keep their records forever.
    ///
    /// The request carries a random idempotency token, so it is retried automatically. To retry after a cancellation or
    /// a restart of your program, use [`create_with_token`](Self::create_with_token).
    ///
    /// # Errors
    /// `resource_already_exists` if the basin exists, or `basin_deletion_pending` while it is being deleted.
    pub async fn create(&self, config: BasinConfig) -> Result<BasinInfo, Error> {
        let token = request_token(&self.shared);
        self.create_as(config, token).await
    }

    /// Like [`create`](Self::create), with your own idempotency token of up to 36 bytes. Repeating the call with the
    /// same token and configuration succeeds, even from another client.
    pub async fn create_with_token(&self, config: BasinConfig, token: &str) -> Result<BasinInfo, Error> {
        let token = RequestToken::new(token).map_err(|error| Error::invalid(error.to_string()))?;
        self.create_as(config, token.to_string()).await
    }

    async fn create_as(&self, config: BasinConfig, token: String) -> Result<BasinInfo, Error> {
        let message = CreateBasinRequest {
            basin: self.name.to_string(),
            config: Some(config.keeping_records().into()),
            location: None,
            request_token: Some(token),
        };
        let reply = self
            .shared
            .call(Safety::Idempotent, message, async |channel, request| {
                rpc::account(channel).create_basin(request).await
            })
            .await?;
        present(reply.basin, "basin")?.try_into()
    }

    /// Creates the basin and returns `true`, or leaves an existing basin unchanged and returns `false`.
    pub async fn create_if_missing(&self, config: BasinConfig) -> Result<bool, Error> {
        was_missing(self.create(config).await)
    }

    /// Creates the basin, or replaces its configuration. To keep an existing configuration, use
    /// [`create_if_missing`](Self::create_if_missing).
    ///
    /// An existing basin keeps an unset cipher and default retention; other unset fields return to their defaults. A new
    /// one keeps its records, as with [`create`](Self::create). The call is idempotent.
    pub async fn ensure(&self, config: BasinConfig) -> Result<(Outcome, BasinInfo), Error> {
        // The server would give a new basin the seven days of S2's API.
        if config.default_stream_config.retention.is_none() {
            let created = self.create(config).await;
            if let Ok(info) = created {
                return Ok((Outcome::Created, info));
            }
            was_missing(created)?;
        }
        let message = EnsureBasinRequest {
            basin: self.name.to_string(),
            config: Some(config.into()),
            location: None,
        };
        let reply = self
            .shared
            .call(Safety::Idempotent, message, async |channel, request| {
                rpc::account(channel).ensure_basin(request).await
            })
            .await?;
        Ok((
            outcome(reply.outcome)?,
            present(reply.basin, "basin")?.try_into()?,
        ))
    }

    /// Returns the basin's configuration.
    pub async fn config(&self) -> Result<BasinConfig, Error> {
        self.get_config().await?.try_into().map_err(message_error)
    }

    pub(crate) async fn get_config(&self) -> Result<grpc::BasinConfig, Error> {
        let message = GetBasinConfigRequest {
            basin: self.name.to_string(),
        };
        let reply = self
            .shared
            .call(Safety::Read, message, async |channel, request| {
                rpc::account(channel).get_basin_config(request).await
            })
            .await?;
        present(reply.config, "config")
    }

    /// Changes the given fields and returns the resulting configuration. Existing streams are not affected. The call is
    /// idempotent.
    pub async fn reconfigure(&self, change: BasinReconfiguration) -> Result<BasinConfig, Error> {
        let config = self.change_config(change.into()).await?;
        config.try_into().map_err(message_error)
    }

    pub(crate) async fn change_config(
        &self,
        change: grpc::BasinReconfiguration,
    ) -> Result<grpc::BasinConfig, Error> {
        let message = ReconfigureBasinRequest {
            basin: self.name.to_string(),
            change: Some(change),
        };
        let reply = self
            .shared
            .call(Safety::Idempotent, message, async |channel, request| {
                rpc::account(channel).reconfigure_basin(request).await
            })
            .await?;
        present(reply.config, "config")
    }

    /// Deletes the basin and all its streams. They become inaccessible immediately, but the name can be reused only
    /// after a background cleanup.
    ///
    /// The request is not retried if its outcome is unknown, because a retry could delete a new basin of the same name.
    pub async fn delete(&self) -> Result<(), Error> {
        let message = DeleteBasinRequest {
            basin: self.name.to_string(),
        };
        self.shared
            .call(Safety::Once, message, async |channel, request| {
                rpc::account(channel).delete_basin(request).await
            })
            .await?;
        Ok(())
    }

    /// Like [`delete`](Self::delete), but returns `false` instead of an error if the basin does not exist.
    /// A repeated call can return `true` until the name is free.
    pub async fn delete_if_exists(&self) -> Result<bool, Error> {
        existed(self.delete().await)
    }

    /// Lists the basin's streams in byte order of their names, fetching pages as needed.
    ///
    /// The list is not a snapshot: streams created or deleted meanwhile may or may not appear. It ends after the first
    /// error. Calling `next` is cancel safe.
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/doc.rs"));
    /// # #[tokio::main] async fn main() { with_node(|client, basin| async move {
    /// # use millrace_client::*;
    /// use futures::TryStreamExt;
    ///
    /// for name in ["logs/a", "logs/b", "other"] {
    ///     basin.stream(name)?.create(StreamConfig::default()).await?;
    /// }
    /// let logs = basin.streams(ListOptions::default().prefix("logs/"));
    /// let names: Vec<_> = logs.map_ok(|stream| stream.name).try_collect().await?;
    /// assert_eq!(names, ["logs/a", "logs/b"]);
    /// # drop((client, basin)); Ok(()) }).await }
    /// ```
    pub fn streams(
        &self,
        options: ListOptions,
    ) -> impl FuturesStream<Item = Result<StreamInfo, Error>> + Send + use<> {
        let basin = self.clone();
        pages(options, move |options| {
            let basin = basin.clone();
            async move { basin.streams_page(options).await }
        })
    }

    /// Returns one page of [`streams`](Self::streams).
    pub async fn streams_page(&self, options: ListOptions) -> Result<Page<StreamInfo>, Error> {
        let message = ListStreamsRequest {
            basin: self.name.to_string(),
            prefix: options.prefix,
            start_after: options.start_after,
            limit: options.page_size,
        };
        let reply = self
            .shared
            .call(Safety::Read, message, |channel, request| async move {
                rpc::basin(channel).list_streams(request).await
            })
            .await?;
        Page::new(
            reply.streams.into_iter().map(StreamInfo::try_from),
            reply.has_more,
        )
    }
}

impl fmt::Debug for Basin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Basin")
            .field("name", &self.name)
            .finish_non_exhaustive()
    }
}

/// Fresh: 32 hexadecimal digits.
pub(crate) fn request_token(shared: &Shared) -> String {
    format!("{:016x}{:016x}", shared.random(), shared.random())
}

pub(crate) fn message_error(error: InvalidMessage) -> Error {
    Error::corrupt(error.to_string())
}
