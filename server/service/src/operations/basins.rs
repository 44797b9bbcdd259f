//! Basins: list, create, configure, delete.

use millrace_api::access::Operation;
use millrace_api::config::{BasinConfig, BasinReconfiguration, Named};
use millrace_api::error::ErrorCode;
use millrace_api::id::BasinId;
use millrace_api::json;
use millrace_api::limits::LIST_PAGE_MAX;
use millrace_api::name::{BasinName, LocationName, RequestToken};
use millrace_metadata::command::{self, CreateBasinBy, CreateMode, DeleteBasin, ReconfigureBasin};
use millrace_metadata::query::BasinRecord;
use millrace_metadata::record::account::DirectoryEntry;
use millrace_metadata::version::Feature;
use millrace_server_base::error::ServiceError;
use millrace_server_base::limits::LimitKey;
use millrace_server_base::usage::counter::Counter;
use serde::Serialize;
use sha2::{Digest, Sha256};

use super::convert::{basin_info, provisioned_basin};
use super::types::{BasinInfo, CreateBasin, ListRequest, Page, ProvisionOutcome, Provisioned};
use super::{Frontend, change_error, read_error};
use crate::audit::Subject;
use crate::clusters::storage;
use crate::context::RequestContext;

impl Frontend {
    /// Basins in byte order of their names, deleting ones included.
    pub async fn list_basins(&self, request: ListRequest) -> Result<Page<BasinInfo>, ServiceError> {
        self.admit()?;
        self.metadata.linearize().await?;
        self.usage.account_did(Counter::ListBasins);
        if self.clusters.account()?.is_some() {
            return self.list_directory(request);
        }
        let page = self
            .meta
            .state()
            .list_basins(&request.prefix, &request.start_after, page_limit(request.limit))
            .map_err(|error| read_error(&error.into()))?;
        Ok(Page {
            items: page
                .items
                .iter()
                .map(|basin| basin_info(basin, &self.location))
                .collect(),
            has_more: page.has_more,
        })
    }

    /// Leaves out names that are only reserved.
    fn list_directory(&self, mut request: ListRequest) -> Result<Page<BasinInfo>, ServiceError> {
        loop {
            let page = self
                .meta
                .state()
                .list_directory(&request.prefix, &request.start_after, page_limit(request.limit))
                .map_err(storage)?;
            let items = Vec::from_iter(
                page.items
                    .iter()
                    .filter_map(|(name, entry)| listed_info(name, entry)),
            );
            match page.items.last() {
                Some((last, _)) if items.is_empty() && page.has_more => {
                    request.start_after = last.to_string();
                }
                _ => {
                    return Ok(Page {
                        items,
                        has_more: page.has_more,
                    });
                }
            }
        }
    }

    /// Creates the basin. Fails if the name is taken, unless the same request created it.
    pub async fn create_basin(
        &self,
        ctx: &RequestContext,
        name: BasinName,
        request: CreateBasin,
    ) -> Result<Provisioned<BasinInfo>, ServiceError> {
        let requested = (
            json::BasinConfig::from(request.config.clone()),
            request.location.as_deref(),
        );
        let request_key = request
            .request_token
            .as_ref()
            .map(|token| request_key(token, &requested));
        self.provision_basin(ctx, name, request, CreateMode::CreateOnly { request_key })
            .await
    }

    /// Creates the basin, or replaces its configuration. An omitted cipher or default retention is kept.
    pub async fn ensure_basin(
        &self,
        ctx: &RequestContext,
        name: BasinName,
        mut request: CreateBasin,
    ) -> Result<Provisioned<BasinInfo>, ServiceError> {
        // With that feature the group keeps them. Filling them in here can undo a simultaneous reconfiguration.
        if !self.metadata.has_feature(Feature::KeptBasinSettings).await? {
            match self.metadata.basin(&name) {
                Ok(basin) => request.config.config = basin.ensured_config(request.config.config),
                Err(error) if error.code() == Some(ErrorCode::BasinNotFound) => {}
                Err(error) => return Err(error),
            }
        }
        self.provision_basin(ctx, name, request, CreateMode::Ensure).await
    }

    /// Creates the basin, or leaves an existing one unchanged.
    pub async fn ensure_basin_exists(
        &self,
        ctx: &RequestContext,
        name: BasinName,
        request: CreateBasin,
    ) -> Result<Provisioned<BasinInfo>, ServiceError> {
        let location = request.location.clone();
        match self.create_basin(ctx, name.clone(), request).await {
            Err(error) if error.code() == Some(ErrorCode::ResourceAlreadyExists) => {}
            created => return created,
        }
        self.metadata.linearize().await?;
        let item = match self.clusters.account()? {
            Some(_) => {
                let entry = self.accounts.listed_entry(&name).await?;
                listed_info(&name, &entry).expect("it is not a reservation")
            }
            None => basin_info(&self.metadata.basin(&name)?, &self.location),
        };
        if location.is_some_and(|asked| *asked != *item.location) {
            return Err(ServiceError::invalid("the location of a basin cannot be changed"));
        }
        self.usage
            .account_did(Counter::basin_provisioned(command::Outcome::Noop));
        Ok(Provisioned {
            outcome: ProvisionOutcome::Noop,
            item,
        })
    }

    async fn provision_basin(
        &self,
        ctx: &RequestContext,
        name: BasinName,
        request: CreateBasin,
        mode: CreateMode,
    ) -> Result<Provisioned<BasinInfo>, ServiceError> {
        self.admit()?;
        let Named { config, class_name } = request.config;
        config
            .default_stream_config
            .validate()
            .map_err(|e| ServiceError::invalid(e.to_string()))?;
        let create = command::CreateBasin {
            name,
            id: BasinId(self.env.random_u128()),
            config,
            class_name,
            location: None,
            mode,
            now_ms: self.env.now_ms(),
        };
        let reply = match self.clusters.account()? {
            Some(account) => {
                Box::pin(self.accounts.provision(
                    ctx,
                    &account,
                    create,
                    request.location,
                    request.in_this_cluster,
                ))
                .await?
            }
            None => self.provision_here(ctx, create, request.location).await?,
        };
        self.usage.account_did(Counter::basin_provisioned(reply.outcome));
        Ok(provisioned_basin(&reply, &self.location))
    }

    async fn provision_here(
        &self,
        ctx: &RequestContext,
        mut create: command::CreateBasin,
        location: Option<LocationName>,
    ) -> Result<command::BasinProvisioned, ServiceError> {
        create.location = self.location_to_store(&create.name, location).await?;
        // A new basin counts against the limits of the caller's token and of its issuers.
        let tokens: Vec<_> = ctx.caller.lineage().cloned().collect();
        let quotas = (!tokens.is_empty()).then(|| self.limits.quotas(&tokens, |limit| limit.basins));
        let subject = Subject::basin(&create.name);
        let noted = |reply: &command::BasinProvisioned| subject.provisioned(reply.outcome);
        let reply = match quotas {
            Some(quotas) => {
                let command = CreateBasinBy {
                    create,
                    tokens,
                    quotas,
                };
                self.metadata.propose(ctx, command, noted).await
            }
            None => self.metadata.propose(ctx, create, noted).await,
        };
        let reply = reply.inspect_err(|error| self.limits.note_failure(LimitKey::Basins, error));
        reply.map_err(|error| change_error(&error))
    }

    /// The configuration, also of a deleting basin.
    pub async fn basin_config(&self, name: &BasinName) -> Result<Named<BasinConfig>, ServiceError> {
        self.admit()?;
        self.metadata.linearize().await?;
        let basin = self.metadata.basin(name)?;
        self.usage.account_did(Counter::GetBasinConfig);
        Ok(config_of(basin))
    }

    /// Changes single fields, and returns the new configuration. Existing streams keep theirs.
    pub async fn reconfigure_basin(
        &self,
        ctx: &RequestContext,
        name: &BasinName,
        Named {
            config: change,
            class_name,
        }: Named<BasinReconfiguration>,
    ) -> Result<Named<BasinConfig>, ServiceError> {
        self.admit()?;
        change
            .apply(&BasinConfig::default())
            .default_stream_config
            .validate()
            .map_err(|error| ServiceError::invalid(error.to_string()))?;
        let command = ReconfigureBasin {
            name: name.clone(),
            change,
            class_name,
        };
        let subject = Subject::basin(name);
        let reply = self
            .metadata
            .propose(ctx, command, |_| Some((Operation::ReconfigureBasin, subject)))
            .await
            .map_err(|error| change_error(&error))?;
        self.usage.account_did(Counter::ReconfigureBasin);
        Ok(config_of(reply.basin))
    }

    /// Marks the basin as deleting: nothing is created in it any more. Background tasks delete its streams and free its
    /// name.
    pub async fn delete_basin(&self, ctx: &RequestContext, name: &BasinName) -> Result<(), ServiceError> {
        self.admit()?;
        self.metadata.linearize().await?;
        let command = DeleteBasin {
            name: name.clone(),
            // The command may arrive late, when the name belongs to another basin.
            id: Some(self.metadata.basin(name)?.id),
            now_ms: self.env.now_ms(),
        };
        let subject = Subject::basin(name);
        self.metadata
            .propose(ctx, command, |_| Some((Operation::DeleteBasin, subject)))
            .await
            .map_err(|error| change_error(&error))?;
        self.usage.account_did(Counter::DeleteBasin);
        if let Some(account) = self.clusters.account()? {
            self.accounts.report_deleted_basin(&account, name).await;
        }
        Ok(())
    }
}

/// `None` for a name that is only reserved.
fn listed_info(name: &BasinName, entry: &DirectoryEntry) -> Option<BasinInfo> {
    Some(BasinInfo {
        name: name.clone(),
        location: entry.location.to_string(),
        created_at_ms: entry.created_at_ms?,
        deleted_at_ms: entry.deleted_at_ms,
    })
}

fn config_of(basin: BasinRecord) -> Named<BasinConfig> {
    Named {
        config: basin.config,
        class_name: basin.class_name,
    }
}

/// The page size for a requested limit.
pub(crate) fn page_limit(limit: usize) -> usize {
    if (1..=LIST_PAGE_MAX).contains(&limit) {
        limit
    } else {
        LIST_PAGE_MAX
    }
}

/// Identifies a create request: a repetition has the same token and the same content. The content is hashed as JSON,
/// which later releases write in the same way.
pub(crate) fn request_key(token: &RequestToken, requested: &impl Serialize) -> [u8; 32] {
    let mut hash = Sha256::new();
    hash.update((token.len() as u64).to_be_bytes());
    hash.update(token.as_bytes());
    hash.update(serde_json::to_vec(requested).expect("configurations have a JSON form"));
    hash.finalize().into()
}
