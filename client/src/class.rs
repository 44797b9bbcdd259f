//! Storage classes by their names. A server keeps and shows any name; [`StorageClass`](crate::StorageClass) has those that
//! streams are served by.

use millrace_api::grpc::{StreamConfig, StreamReconfiguration};
use millrace_api::name::ClassName;

use crate::basin::Basin;
use crate::error::Error;
use crate::info::present;
use crate::stream::Stream;

impl Stream {
    /// Returns the name of the requested storage class, even if it is not a [`StorageClass`](crate::StorageClass). In
    /// that case, [`config`](Self::config) returns the class used instead.
    pub async fn storage_class(&self) -> Result<String, Error> {
        present(self.get_config().await?.class_name(), "storage_class")
    }

    /// Sets the storage class to any name of 1 to 64 characters. The server stores an unknown name, but uses the
    /// default class for the stream.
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
    /// `invalid` for an unknown name below [cluster version](crate#older-servers) 2.
    pub async fn set_storage_class(&self, name: &str) -> Result<(), Error> {
        let config = self.change_config(change_to(name)?).await?;
        must_be(name, &config)
    }
}

impl Basin {
    /// Returns the name of the default storage class for new streams, if the basin sets one.
    pub async fn default_storage_class(&self) -> Result<Option<String>, Error> {
        let default = self.get_config().await?.default_stream_config;
        Ok(default.and_then(|config| config.class_name()))
    }

    /// Sets the default storage class for new streams. Accepts the same names as [`Stream::set_storage_class`].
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
