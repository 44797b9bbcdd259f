//! `millrace.v1.AccountService`: basins, access tokens, locations and usage.

use millrace_api::grpc::{self, *};
use millrace_api::name::LocationName;
use millrace_server_base::rpc::error::invalid;
use millrace_server_service::operations::types::{self, CreateBasin, ProvisionOutcome};
use tonic::{Request, Response, Status};

use super::gate::unpack;
use super::generated::account_service_server::AccountService;
use super::{names, usage};
use crate::http::locations;

pub(super) struct Account;

#[tonic::async_trait]
impl AccountService for Account {
    async fn create_basin(
        &self,
        request: Request<CreateBasinRequest>,
    ) -> Result<Response<CreateBasinResponse>, Status> {
        let (access, request) = unpack(request)?;
        let name = names::basin(&request.basin)?;
        let create = CreateBasin {
            config: request.config.unwrap_or_default().try_into().map_err(invalid)?,
            location: names::location(request.location)?,
            request_token: names::request_token(request.request_token)?,
            in_this_cluster: false,
        };
        let done = access.create_basin(name, create).await?;
        Ok(Response::new(CreateBasinResponse {
            outcome: outcome(done.outcome).into(),
            basin: Some(info(done.item)),
        }))
    }

    async fn ensure_basin(
        &self,
        request: Request<EnsureBasinRequest>,
    ) -> Result<Response<EnsureBasinResponse>, Status> {
        let (access, request) = unpack(request)?;
        let name = names::basin(&request.basin)?;
        let config = request
            .config
            .map(TryInto::try_into)
            .transpose()
            .map_err(invalid)?;
        let location = names::location(request.location)?;
        let done = access.ensure_basin(name, config, location).await?;
        Ok(Response::new(EnsureBasinResponse {
            outcome: outcome(done.outcome).into(),
            basin: Some(info(done.item)),
        }))
    }

    async fn list_basins(
        &self,
        request: Request<ListBasinsRequest>,
    ) -> Result<Response<ListBasinsResponse>, Status> {
        let (access, request) = unpack(request)?;
        let list = names::list(request.prefix, request.start_after, request.limit);
        list.check_basins().map_err(names::refused)?;
        let page = access.list_basins(list).await?;
        Ok(Response::new(ListBasinsResponse {
            basins: page.items.into_iter().map(info).collect(),
            has_more: page.has_more,
        }))
    }

    async fn get_basin_config(
        &self,
        request: Request<GetBasinConfigRequest>,
    ) -> Result<Response<GetBasinConfigResponse>, Status> {
        let (access, request) = unpack(request)?;
        let name = names::basin(&request.basin)?;
        let config = access.basin_config(&name).await?;
        Ok(Response::new(GetBasinConfigResponse {
            config: Some(config.into()),
        }))
    }

    async fn reconfigure_basin(
        &self,
        request: Request<ReconfigureBasinRequest>,
    ) -> Result<Response<ReconfigureBasinResponse>, Status> {
        let (access, request) = unpack(request)?;
        let name = names::basin(&request.basin)?;
        let change = request.change.unwrap_or_default().try_into().map_err(invalid)?;
        let config = access.reconfigure_basin(&name, change).await;
        Ok(Response::new(ReconfigureBasinResponse {
            config: Some(config?.into()),
        }))
    }

    async fn delete_basin(
        &self,
        request: Request<DeleteBasinRequest>,
    ) -> Result<Response<DeleteBasinResponse>, Status> {
        let (access, request) = unpack(request)?;
        let name = names::basin(&request.basin)?;
        access.delete_basin(&name).await?;
        Ok(Response::new(DeleteBasinResponse {}))
    }

    async fn issue_access_token(
        &self,
        request: Request<IssueAccessTokenRequest>,
    ) -> Result<Response<IssueAccessTokenResponse>, Status> {
        let (access, request) = unpack(request)?;
        let asked = request.token.unwrap_or_default();
        let secret = access.issue_token(asked.try_into().map_err(invalid)?).await?;
        Ok(Response::new(IssueAccessTokenResponse {
            access_token: secret.reveal().to_owned(),
        }))
    }

    async fn list_access_tokens(
        &self,
        request: Request<ListAccessTokensRequest>,
    ) -> Result<Response<ListAccessTokensResponse>, Status> {
        let (access, request) = unpack(request)?;
        let list = names::list(request.prefix, request.start_after, request.limit);
        list.check_access_tokens().map_err(names::refused)?;
        let page = access.list_tokens(list).await?;
        Ok(Response::new(ListAccessTokensResponse {
            access_tokens: page.items.into_iter().map(Into::into).collect(),
            has_more: page.has_more,
        }))
    }

    async fn revoke_access_token(
        &self,
        request: Request<RevokeAccessTokenRequest>,
    ) -> Result<Response<RevokeAccessTokenResponse>, Status> {
        let (access, request) = unpack(request)?;
        let id = names::access_token(&request.id)?;
        let revoked = if request.cascade {
            Some(access.revoke_token_tree(id).await?)
        } else {
            access.revoke_token(id).await?;
            None
        };
        Ok(Response::new(RevokeAccessTokenResponse { revoked }))
    }

    async fn list_locations(
        &self,
        request: Request<ListLocationsRequest>,
    ) -> Result<Response<ListLocationsResponse>, Status> {
        let (access, _) = unpack(request)?;
        let locations = access.list_locations().await?.iter().map(location).collect();
        Ok(Response::new(ListLocationsResponse { locations }))
    }

    async fn get_default_location(
        &self,
        request: Request<GetDefaultLocationRequest>,
    ) -> Result<Response<LocationInfo>, Status> {
        let (access, _) = unpack(request)?;
        Ok(Response::new(location(&access.default_location().await?)))
    }

    async fn set_default_location(
        &self,
        request: Request<SetDefaultLocationRequest>,
    ) -> Result<Response<LocationInfo>, Status> {
        let (access, request) = unpack(request)?;
        let name = LocationName::new(&request.location).map_err(names::refused)?;
        access.set_default_location(&name).await?;
        Ok(Response::new(location(&name)))
    }

    async fn get_account_usage(
        &self,
        request: Request<GetAccountUsageRequest>,
    ) -> Result<Response<UsageResponse>, Status> {
        let (access, request) = unpack(request)?;
        let metrics = access.account_usage(usage::account_set(request.set())?, usage::asked(request.period)?);
        Ok(Response::new(usage::response(metrics.await?)))
    }

    async fn get_basin_usage(
        &self,
        request: Request<GetBasinUsageRequest>,
    ) -> Result<Response<UsageResponse>, Status> {
        let (access, request) = unpack(request)?;
        let (basin, set) = (names::basin(&request.basin)?, usage::basin_set(request.set())?);
        let metrics = access.basin_usage(&basin, set, usage::asked(request.period)?);
        Ok(Response::new(usage::response(metrics.await?)))
    }

    async fn get_stream_usage(
        &self,
        request: Request<GetStreamUsageRequest>,
    ) -> Result<Response<UsageResponse>, Status> {
        let (access, request) = unpack(request)?;
        let (basin, stream) = (names::basin(&request.basin)?, names::stream(&request.stream)?);
        let metrics = access.stream_usage(&basin, &stream, usage::asked(request.period)?);
        Ok(Response::new(usage::response(metrics.await?)))
    }
}

pub(super) fn outcome(outcome: ProvisionOutcome) -> Outcome {
    match outcome {
        ProvisionOutcome::Created => Outcome::Created,
        ProvisionOutcome::Updated => Outcome::Updated,
        ProvisionOutcome::Noop => Outcome::Noop,
    }
}

fn location(name: &LocationName) -> LocationInfo {
    let info = locations::info(name);
    LocationInfo {
        name: name.to_string(),
        storage_classes: info.storage_classes.unwrap_or_default(),
        default_storage_class: info.default_storage_class.unwrap_or_default(),
    }
}

fn info(basin: types::BasinInfo) -> grpc::BasinInfo {
    grpc::BasinInfo {
        name: basin.name.to_string(),
        location: Some(basin.location),
        created_at_ms: basin.created_at_ms,
        deleted_at_ms: basin.deleted_at_ms,
    }
}
