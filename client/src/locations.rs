//! Locations. A cell has exactly one, named by its `location` setting.

use millrace_api::grpc::{self, GetDefaultLocationRequest, ListLocationsRequest, SetDefaultLocationRequest};

use crate::retry::Safety;
use crate::{Client, Error, rpc};

/// A location for basins. A cluster has exactly one, named by its `location` setting.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Location {
    /// The location's name.
    pub name: String,
    /// The available storage classes.
    pub storage_classes: Vec<String>,
    /// The storage class of streams that do not specify one.
    pub default_storage_class: String,
}

fn location(info: grpc::LocationInfo) -> Location {
    Location {
        name: info.name,
        storage_classes: info.storage_classes,
        default_storage_class: info.default_storage_class,
    }
}

impl Client {
    /// Lists the locations.
    pub async fn locations(&self) -> Result<Vec<Location>, Error> {
        let message = ListLocationsRequest {};
        let reply = self
            .shared
            .call(Safety::Read, message, |channel, request| async move {
                rpc::account(channel).list_locations(request).await
            });
        Ok(reply.await?.locations.into_iter().map(location).collect())
    }

    /// Returns the default location for new basins.
    pub async fn default_location(&self) -> Result<Location, Error> {
        let message = GetDefaultLocationRequest {};
        let reply = self
            .shared
            .call(Safety::Read, message, |channel, request| async move {
                rpc::account(channel).get_default_location(request).await
            });
        reply.await.map(location)
    }

    /// Sets the default location, which must be one of [`locations`](Self::locations).
    pub async fn set_default_location(&self, name: &str) -> Result<Location, Error> {
        let message = SetDefaultLocationRequest {
            location: name.into(),
        };
        let reply = self
            .shared
            .call(Safety::Idempotent, message, |channel, request| async move {
                rpc::account(channel).set_default_location(request).await
            });
        reply.await.map(location)
    }
}
