//! Basins, locations and access tokens.

use millrace_api::access::{Names, Operation};
use millrace_api::config::{BasinConfig, BasinReconfiguration, Named};
use millrace_api::json::{AccessTokenInfo, IssueAccessTokenRequest};
use millrace_api::name::{AccessTokenId, BasinName, LocationName, StreamName};
use millrace_server_base::error::ServiceError;

use super::{Access, narrowed};
use crate::audit::Subject;
use crate::auth::Secret;
use crate::operations::types::{BasinInfo, CreateBasin, ListRequest, Page, Provisioned};

impl Access {
    fn may_on_basin(&self, operation: Operation, basin: &BasinName) -> Result<(), ServiceError> {
        self.may(operation, Some(basin), None, None)
    }

    /// Shows basins within the caller's scope only.
    pub async fn list_basins(&self, request: ListRequest) -> Result<Page<BasinInfo>, ServiceError> {
        self.may(Operation::ListBasins, None, None, None)?;
        self.require_room_for(&request)?;
        let names = self.ctx.caller.listed(|scope| &scope.basins);
        let Some(request) = narrowed(request, &names) else {
            return Ok(Page::empty());
        };
        let mut page = self.frontend.list_basins(request.clone()).await?;
        while let Some(last) = page.items.last()
            && page.has_more
            && page.items.iter().all(|it| self.is_hidden(&it.name))
        {
            // An empty page would have no name to go on from.
            let start_after = last.name.to_string();
            let behind = ListRequest {
                start_after,
                ..request.clone()
            };
            page = self.frontend.list_basins(behind).await?;
        }
        page.items.retain(|basin| !self.is_hidden(&basin.name));
        Ok(page.within(&names, |basin| &basin.name))
    }

    pub async fn create_basin(
        &self,
        name: BasinName,
        request: CreateBasin,
    ) -> Result<Provisioned<BasinInfo>, ServiceError> {
        self.may_on_basin(Operation::CreateBasin, &name)?;
        self.frontend.create_basin(&self.ctx, name, request).await
    }

    /// Without `config`, an existing basin is left unchanged.
    pub async fn ensure_basin(
        &self,
        name: BasinName,
        config: Option<Named<BasinConfig>>,
        location: Option<LocationName>,
    ) -> Result<Provisioned<BasinInfo>, ServiceError> {
        self.may_on_basin(Operation::CreateBasin, &name)?;
        self.may_on_basin(Operation::ReconfigureBasin, &name)?;
        let Some(config) = config else {
            let request = CreateBasin {
                location,
                ..CreateBasin::default()
            };
            return self.frontend.ensure_basin_exists(&self.ctx, name, request).await;
        };
        let request = CreateBasin {
            config,
            location,
            ..CreateBasin::default()
        };
        self.frontend.ensure_basin(&self.ctx, name, request).await
    }

    pub async fn basin_config(&self, name: &BasinName) -> Result<Named<BasinConfig>, ServiceError> {
        self.may_on_basin(Operation::GetBasinConfig, name)?;
        self.frontend.basin_config(name).await
    }

    pub async fn reconfigure_basin(
        &self,
        name: &BasinName,
        change: Named<BasinReconfiguration>,
    ) -> Result<Named<BasinConfig>, ServiceError> {
        self.may_on_basin(Operation::ReconfigureBasin, name)?;
        self.frontend.reconfigure_basin(&self.ctx, name, change).await
    }

    pub async fn delete_basin(&self, name: &BasinName) -> Result<(), ServiceError> {
        self.may_on_basin(Operation::DeleteBasin, name)?;
        self.frontend.delete_basin(&self.ctx, name).await
    }

    /// Refused if the basin has a stream, even one that the caller may not list.
    pub async fn delete_empty_basin(&self, name: &BasinName) -> Result<(), ServiceError> {
        self.may_on_basin(Operation::DeleteBasin, name)?;
        self.frontend.require_no_streams(name).await?;
        self.frontend.delete_basin(&self.ctx, name).await
    }

    /// The operations that the caller may use on these names. An omitted name stands for any in its scope.
    pub fn permissions(
        &self,
        basin: Option<&BasinName>,
        stream: Option<&StreamName>,
    ) -> Result<Vec<Operation>, ServiceError> {
        let caller = &self.ctx.caller;
        caller.check()?;
        let stream = stream.map(|it| caller.whole(it)).transpose()?;
        let is_allowed = |operation: &Operation| {
            let basin = basin.filter(|_| operation.is_on_basin());
            let stream = stream
                .as_ref()
                .filter(|_| basin.is_some() && operation.is_on_stream());
            caller.may_somewhere(*operation, basin)
                && stream.is_none_or(|it| caller.may(*operation, basin, Some(it), None).is_ok())
                && (basin.is_none_or(|it| !self.is_audit_basin(it))
                    || self.may_in_audit_basin(*operation).is_ok())
        };
        Ok(Operation::ALL.iter().copied().filter(is_allowed).collect())
    }

    pub async fn list_locations(&self) -> Result<Vec<LocationName>, ServiceError> {
        self.may(Operation::ListLocations, None, None, None)?;
        self.frontend.list_locations().await
    }

    pub async fn default_location(&self) -> Result<LocationName, ServiceError> {
        self.may(Operation::GetDefaultLocation, None, None, None)?;
        self.frontend.default_location().await
    }

    pub async fn set_default_location(&self, name: &LocationName) -> Result<(), ServiceError> {
        self.may(Operation::SetDefaultLocation, None, None, None)?;
        self.frontend.set_default_location(&self.ctx, name).await
    }

    /// Refused for whatever goes beyond the caller's own token.
    pub async fn issue_token(&self, request: IssueAccessTokenRequest) -> Result<Secret, ServiceError> {
        self.ctx.caller.check()?;
        let subject = Subject::access_token(&request.id);
        let refused = |error: &ServiceError| {
            if error.status() == 403 {
                self.audit_refusal(Operation::IssueAccessToken, || subject, error);
            }
        };
        let token = self.ctx.caller.new_token(request).inspect_err(refused)?;
        self.frontend.issue_token(&self.ctx, token).await
    }

    /// Shows tokens within the caller's scope only.
    pub async fn list_tokens(&self, request: ListRequest) -> Result<Page<AccessTokenInfo>, ServiceError> {
        self.may(Operation::ListAccessTokens, None, None, None)?;
        self.require_room_for(&request)?;
        let names = self.ctx.caller.listed(|scope| &scope.access_tokens);
        self.frontend
            .list_tokens(&self.ctx, narrowed(request, &names), &names)
            .await
    }

    pub async fn revoke_token(&self, id: AccessTokenId) -> Result<(), ServiceError> {
        self.may(Operation::RevokeAccessToken, None, None, Some(&id))?;
        self.frontend.revoke_token(&self.ctx, id).await
    }

    /// Refused if a token below this one is outside the caller's scope.
    pub async fn revoke_token_tree(&self, id: AccessTokenId) -> Result<u64, ServiceError> {
        self.may(Operation::RevokeAccessToken, None, None, Some(&id))?;
        let subject = Subject::access_token(&id);
        let revoked = self.frontend.revoke_token_tree(&self.ctx, id).await;
        revoked.inspect_err(|error| {
            if error.status() == 403 {
                self.audit_refusal(Operation::RevokeAccessToken, || subject, error);
            }
        })
    }
}

impl<T> Page<T> {
    pub(super) fn empty() -> Self {
        Self {
            items: Vec::new(),
            has_more: false,
        }
    }

    /// Without names that only begin like the one that is allowed.
    pub(super) fn within<N: std::ops::Deref<Target = str>>(
        self,
        names: &Names,
        name: impl Fn(&T) -> &N,
    ) -> Self {
        let mut items = self.items;
        items.retain(|item| names.contain(name(item)));
        Self {
            items,
            has_more: self.has_more && matches!(names, Names::Prefix(_)),
        }
    }
}
