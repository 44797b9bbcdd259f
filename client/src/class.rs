//! Storage classes by their names. A server keeps and shows any name; [`StorageClass`](crate::StorageClass) has those that
//! streams are served by.

use millrace_api::grpc::{StreamConfig, StreamReconfiguration};
use millrace_api::name::ClassName;

use crate::basin::Basin;
use crate::error::Error;
use crate::info::present;
use crate::stream::Stream;

impl Stream {
    /// The name of its storage class, as it was asked for. [`config`](Self::config) has the class that serves it. Cancel
    /// safe.
    pub async fn storage_class(&self) -> Result<String, Error> {
        present(self.get_config().await?.class_name(), "storage_class")
    }

    /// Asks for a storage class by any name of 1 to 64 characters. One that the server does not have is served as the
    /// default.
    ///
    /// Cancel safety: a dropped call may have been applied; it can be made again.
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/doc.rs"));
    /// # #[tokio::main] async fn main() { with_node(|client, basin| async move {
    /// # use millrace_client::*;
    /// # let stream = basin.stream("s")?;
    /// stream.create(StreamConfig::default()).await?;
    /// stream.set_storage_class("archive").await?;
    /// assert_eq!(stream.storage_class().await?, "archive");
    /// assert_eq!(stream.config().await?.storage_class, Some(StorageClass::Express));
    /// # drop((client, basin)); Ok(()) }).await }
    /// ```
    ///
    /// # Errors
    /// `invalid` from a cluster whose upgrade to a release that keeps such names is not finalised.
    pub async fn set_storage_class(&self, name: &str) -> Result<(), Error> {
        let config = self.change_config(change_to(name)?).await?;
        must_be(name, &config)
    }
}

impl Basin {
    /// The name of the storage class that streams get by default, as it was asked for; `None` if nobody chose one. Cancel
    /// safe.
    pub async fn default_storage_class(&self) -> Result<Option<String>, Error> {
        let default = self.get_config().await?.default_stream_config;
        Ok(default.and_then(|config| config.class_name()))
    }

    /// Has streams that are created from now on get this storage class unless they ask for another: see
    /// [`Stream::set_storage_class`].
    pub async fn set_default_storage_class(&self, name: &str) -> Result<(), Error> {
        let change = millrace_api::grpc::BasinReconfiguration {
            default_stream_config: Some(change_to(name)?),
            ..Default::default()
        };
        let config = self.change_config(change).await?;
        must_be(name, &config.default_stream_config.unwrap_or_default())
    }
}

fn change_to(name: &str) -> Result<StreamReconfiguration, Error> {
    let name = ClassName::new(name).map_err(|error| Error::invalid(error.to_string()))?;
    let set = StreamConfig {
        storage_class_name: Some(name.to_string()),
        ..Default::default()
    };
    Ok(StreamReconfiguration {
        set: Some(set),
        clear: Vec::new(),
    })
}

/// The first release of the server passes over the name.
fn must_be(name: &str, config: &StreamConfig) -> Result<(), Error> {
    match config.class_name() {
        Some(is) if is == name => Ok(()),
        _ => Err(Error::corrupt(
            "the storage class differs from the requested one: the node runs a release that does not \
             support named storage classes",
        )),
    }
}
