//! Locations. A cell has exactly one, named by its `location` setting.

use millrace_api::grpc::{self, GetDefaultLocationRequest, ListLocationsRequest, SetDefaultLocationRequest};

use crate::retry::Safety;
use crate::{Client, Error, rpc};

/// A place where basins can be created.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Location {
    /// Its name.
    pub name: String,
    /// The storage classes that it offers.
    pub storage_classes: Vec<String>,
    /// The class of streams that name none.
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
    /// All locations.
    pub async fn locations(&self) -> Result<Vec<Location>, Error> {
        let message = ListLocationsRequest {};
        let reply = self
            .shared
            .call(Safety::Read, message, |channel, request| async move {
                rpc::account(channel).list_locations(request).await
            });
        Ok(reply.await?.locations.into_iter().map(location).collect())
    }

    /// The location of new basins.
    pub async fn default_location(&self) -> Result<Location, Error> {
        let message = GetDefaultLocationRequest {};
        let reply = self
            .shared
            .call(Safety::Read, message, |channel, request| async move {
                rpc::account(channel).get_default_location(request).await
            });
        reply.await.map(location)
    }

    /// Chooses one of [`locations`](Self::locations) as the default.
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
