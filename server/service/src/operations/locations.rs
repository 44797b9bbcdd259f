//! Locations: the place where basins are. A cell is one place, and its operator gives it a name.

use millrace_api::name::{BasinName, LocationName};
use millrace_server_base::error::ServiceError;
use millrace_server_base::usage::counter::Counter;

use super::{Frontend, read_error};

impl Frontend {
    /// There is only one.
    pub fn list_locations(&self) -> &[LocationName] {
        self.usage.account_did(Counter::ListLocations);
        std::slice::from_ref(&self.location)
    }

    /// Where basins are created that ask for no location.
    pub fn default_location(&self) -> &LocationName {
        self.usage.account_did(Counter::GetDefaultLocation);
        &self.location
    }

    /// Makes it the default of new basins.
    ///
    /// # Errors
    ///
    /// If there is no such location.
    pub fn set_default_location(&self, name: &LocationName) -> Result<&LocationName, ServiceError> {
        if *name != self.location {
            return Err(self.unknown(name));
        }
        self.usage.account_did(Counter::SetDefaultLocation);
        Ok(&self.location)
    }

    /// What the command says that creates or changes a basin for which `asked` was asked. New basins keep the name of
    /// their time. Those that have another one keep that, or none, which stands for the cell's.
    pub(super) async fn location_to_store(
        &self,
        basin: &BasinName,
        asked: Option<LocationName>,
    ) -> Result<Option<String>, ServiceError> {
        let find = || self.meta.state().basin(basin);
        let mut found = find().map_err(|error| read_error(&error.into()))?;
        if found.is_none() {
            // It may exist already, without this node knowing it.
            self.linearize().await?;
            found = find().map_err(|error| read_error(&error.into()))?;
        }
        let has = found.map(|basin| basin.location);
        match (asked, has) {
            (None, Some(_)) => Ok(None),
            (None, None) => Ok(Some(self.location.to_string())),
            (Some(asked), Some(Some(has))) if *asked == *has => Ok(Some(has)),
            (Some(asked), _) if asked != self.location => Err(self.unknown(&asked)),
            (Some(_), Some(None)) => Ok(None),
            (Some(asked), _) => Ok(Some(asked.to_string())),
        }
    }

    fn unknown(&self, name: &LocationName) -> ServiceError {
        ServiceError::invalid(format!(
            "unknown location {name:?}: the only location is {:?}",
            self.location
        ))
    }
}
