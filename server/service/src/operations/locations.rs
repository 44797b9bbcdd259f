//! Locations: each is one cluster of the account.

use millrace_api::access::Operation;
use millrace_api::name::{BasinName, LocationName};
use millrace_metadata::record::account::Roster;
use millrace_server_base::error::ServiceError;
use millrace_server_base::usage::counter::Counter;

use super::{Frontend, read_error};
use crate::account::must_exist;
use crate::audit::{Detail, Subject};
use crate::context::RequestContext;

impl Frontend {
    /// `None` if this cluster is the only location.
    async fn roster(&self) -> Result<Option<Roster>, ServiceError> {
        if self.clusters.account()?.is_some() {
            self.metadata.linearize().await?;
        }
        Ok(self.clusters.account()?.map(|it| it.roster.clone()))
    }

    pub async fn list_locations(&self) -> Result<Vec<LocationName>, ServiceError> {
        self.usage.account_did(Counter::ListLocations);
        Ok(match self.roster().await? {
            Some(roster) => roster.clusters.into_iter().map(|it| it.location).collect(),
            None => vec![self.location.clone()],
        })
    }

    /// Where basins are created that ask for no location.
    pub async fn default_location(&self) -> Result<LocationName, ServiceError> {
        self.usage.account_did(Counter::GetDefaultLocation);
        Ok(self
            .roster()
            .await?
            .map_or_else(|| self.location.clone(), |it| it.default_location))
    }

    /// Makes it the default of new basins. Fails if there is no such location.
    pub async fn set_default_location(
        &self,
        ctx: &RequestContext,
        name: &LocationName,
    ) -> Result<(), ServiceError> {
        if self.clusters.account()?.is_some() {
            let subject = Subject::default().with(Detail::Command {
                arguments: serde_json::json!({ "location": name }),
            });
            let entry = self
                .audit
                .begin(ctx.actor(), Operation::SetDefaultLocation.as_str(), subject)
                .await;
            ctx.revocation.submitting();
            let change = self.accounts.edit_roster(&[], |roster| {
                roster.default_location = must_exist(roster, name)?.location.clone();
                Ok(())
            });
            entry.around(change, ServiceError::may_have_happened).await?;
        } else if *name != self.location {
            return Err(self.unknown(name));
        }
        self.usage.account_did(Counter::SetDefaultLocation);
        Ok(())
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
            self.metadata.linearize().await?;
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
