//! Creates and lists the basins of an account, and keeps its directory in step with the clusters.
//!
//! The home believes only what it hears when it calls a cluster's URL. So a copy of a member's disks, which has the
//! member's secret, cannot free or take a name.

use std::time::Duration;

use millrace_api::error::ErrorCode;
use millrace_api::name::{AccessTokenId, BasinName, LocationName};
use millrace_metadata::command::{
    BasinProvisioned, CreateBasin, CreateMode, DirectoryChange, ReserveBasin, UpdateDirectory,
};
use millrace_metadata::record::account::{Account, DirectoryEntry, Standing};
use millrace_metadata::refused::Refused;
use millrace_raft::error::MetaError;
use millrace_server_base::error::ServiceError;
use millrace_server_base::limits::LimitKey;
use tokio::time::timeout;

use super::must_exist;
use super::{ATTEMPTS, Accounts, CONFLICTS};
use crate::audit::Subject;
use crate::clusters::{Encoded, PeerCall, PeerError, storage, unavailable};
use crate::context::RequestContext;
use crate::metadata::change_error;

/// How long a request waits for the mirror or the directory to follow its change.
const FOLLOW_TIMEOUT: Duration = Duration::from_secs(3);

type Entry = Option<Encoded<DirectoryEntry>>;

impl Accounts {
    /// Creates or ensures a basin in whichever cluster it belongs to.
    pub(crate) async fn provision(
        &self,
        ctx: &RequestContext,
        account: &Account,
        create: CreateBasin,
        asked: Option<LocationName>,
        in_this_cluster: bool,
    ) -> Result<BasinProvisioned, ServiceError> {
        let name = &create.name;
        ctx.revocation.submitting();
        self.metadata.linearize().await?;
        let asked = if in_this_cluster {
            Some(account.location.clone())
        } else {
            asked
        };
        // An existing basin needs no home. A node must also start if the account has disowned its audit basin.
        let mut known = match self.metadata.basin(name) {
            Ok(basin) if in_this_cluster => Some(DirectoryEntry::of(&basin, &account.location)),
            _ => self
                .metadata
                .meta
                .state()
                .directory_entry(name)
                .map_err(storage)?
                .filter(|it| it.is_active() && asked.as_ref().is_none_or(|asked| *asked == it.location)),
        };
        for attempt in 0..3 {
            let entry = match known.take() {
                Some(entry) => entry,
                None if account.standing != Standing::Joined => {
                    return Err(unavailable("this cluster no longer follows the account's home"));
                }
                None => {
                    let entry = self.reserve_at_home(ctx, account, name, asked.clone()).await?;
                    // A caller who is told that the basin exists learns its location from the mirror.
                    if asked.is_some() && entry.is_active() && !in_this_cluster {
                        self.wait_for_mirror().await?;
                    }
                    entry
                }
            };
            let reconcile = || self.reconcile_at_home(&entry.location, vec![name.clone()]);
            if asked.as_ref().is_some_and(|asked| *asked != entry.location) {
                if attempt == 0 && !entry.is_active() && reconcile().await.is_ok() {
                    continue;
                }
                return Err(held_elsewhere(&create, &entry));
            }
            let created = if entry.location == account.location {
                self.create_reserved(ctx, create.clone()).await
            } else {
                let call = PeerCall::Create {
                    create: Encoded(create.clone()),
                    address: ctx.actor().address,
                    authority: ctx.authority(),
                };
                self.ask(&entry.location, call)
                    .await
                    .map(|Encoded(reply)| reply)
                    .map_err(ServiceError::from)
            };
            match created {
                // The entry is that of a purged basin or a closed reservation.
                Err(error) if error.code() == Some(ErrorCode::TransactionConflict) => reconcile().await?,
                Err(error) => return Err(error),
                Ok(mut reply) => {
                    // The home cannot call a node that is still starting.
                    if entry != entry.with_dates_of(&reply.basin) && !in_this_cluster {
                        reconcile().await.map_err(|error| {
                            unavailable(format!("the basin was created, but is not listed yet: {error}"))
                        })?;
                    }
                    reply.basin.location = Some(entry.location.to_string());
                    return Ok(reply);
                }
            }
        }
        Err(ServiceError::new(ErrorCode::TransactionConflict, CONFLICTS))
    }

    async fn reserve_at_home(
        &self,
        ctx: &RequestContext,
        account: &Account,
        name: &BasinName,
        location: Option<LocationName>,
    ) -> Result<DirectoryEntry, ServiceError> {
        let (name, holders) = (name.clone(), ctx.caller.lineage().cloned().collect());
        let Some(home) = self.home()? else {
            return self.reserve(&account.location, name, location, holders).await;
        };
        let call = PeerCall::Reserve {
            name,
            location,
            holders,
            authority: ctx.authority(),
        };
        Ok(self
            .clusters
            .call::<Encoded<DirectoryEntry>>(&home, &call)
            .await?
            .0)
    }

    /// `sender` is the location that asks.
    pub(crate) async fn reserve(
        &self,
        sender: &LocationName,
        name: BasinName,
        location: Option<LocationName>,
        holders: Vec<AccessTokenId>,
    ) -> Result<DirectoryEntry, ServiceError> {
        let roster = &self.latest_home().await?.roster;
        let location = location.unwrap_or_else(|| roster.default_location.clone());
        must_exist(roster, &location)?;
        let find = || self.metadata.meta.state().directory_entry(&name).map_err(storage);
        if let Some(entry) = find()? {
            return Ok(entry);
        }
        if let Some(other) = roster.clusters.iter().find(|it| it.must_rejoin) {
            return Err(unavailable(format!(
                "no basin can be created until location {} has joined the account again or is removed",
                other.location
            )));
        }
        // A reservation for a cluster that is down would hold the name until it returns.
        if location != *sender {
            self.status_of(&location).await?;
        }
        let quotas = self.limits.quotas(&holders, |limit| limit.basins);
        let entry = DirectoryEntry {
            location,
            id: self.env.random_u128(),
            holders,
            created_at_ms: None,
            deleted_at_ms: None,
        };
        let reserved = self
            .metadata
            .meta
            .propose(ReserveBasin {
                name: name.clone(),
                entry,
                quotas,
            })
            .await;
        reserved
            .inspect_err(|error| self.limits.note_failure(LimitKey::Basins, error))
            .map_err(|error| change_error(&error))?;
        find()?.ok_or_else(|| unavailable(CONFLICTS))
    }

    pub(crate) async fn create_for_peer(
        &self,
        ctx: &RequestContext,
        create: CreateBasin,
    ) -> Result<BasinProvisioned, ServiceError> {
        self.create_reserved(
            ctx,
            CreateBasin {
                now_ms: self.env.now_ms(),
                ..create
            },
        )
        .await
    }

    async fn create_reserved(
        &self,
        ctx: &RequestContext,
        create: CreateBasin,
    ) -> Result<BasinProvisioned, ServiceError> {
        if self.metadata.basin(&create.name).is_err() {
            self.wait_for_mirror().await?;
        }
        let subject = Subject::basin(&create.name);
        let reply = self
            .metadata
            .propose(ctx, create, |reply| subject.provisioned(reply.outcome))
            .await;
        reply.map_err(|error| change_error(&error))
    }

    pub(super) async fn wait_for_mirror(&self) -> Result<(), ServiceError> {
        self.clusters.sync(FOLLOW_TIMEOUT).await
    }

    /// Makes lists show a deletion at once if the home is reachable. Otherwise the leader reports it later.
    pub(crate) async fn report_deleted_basin(&self, account: &Account, name: &BasinName) {
        let reported = self.reconcile_at_home(&account.location, vec![name.clone()]);
        if !matches!(timeout(FOLLOW_TIMEOUT, reported).await, Ok(Ok(()))) {
            tracing::warn!(basin = %name, "failed to report a deleted basin to the account's home; will retry");
        }
    }

    pub(super) async fn reconcile_at_home(
        &self,
        location: &LocationName,
        names: Vec<BasinName>,
    ) -> Result<(), PeerError> {
        let Some(home) = self.home()? else {
            return Ok(self.reconcile(location, names).await?);
        };
        let location = location.clone();
        self.clusters
            .call(&home, &PeerCall::Reconcile { location, names })
            .await
    }

    pub(crate) async fn reconcile(
        &self,
        location: &LocationName,
        names: Vec<BasinName>,
    ) -> Result<(), ServiceError> {
        let find = |name: &BasinName| self.metadata.meta.state().directory_entry(name).map_err(storage);
        for _ in 0..ATTEMPTS {
            let home = self.latest_home().await?;
            let reporter = must_exist(&home.roster, location)?.secret_hash;
            let mut entries = names
                .iter()
                .map(|name| Ok((name.clone(), find(name)?)))
                .collect::<Result<Vec<_>, ServiceError>>()?;
            entries.retain(|(_, entry)| entry.as_ref().is_none_or(|it| it.location == *location));
            let listed = entries.iter().cloned();
            let listed = listed.map(|(name, entry)| (name, entry.map(Encoded))).collect();
            let corrected: Vec<Entry> = match self.peer(location)? {
                Some(peer) => self.clusters.call(&peer, &PeerCall::Inspect(listed)).await?,
                None => self.inspect_basins(listed).await?,
            };
            let changes = entries
                .into_iter()
                .zip(corrected)
                .map(|((name, before), after)| DirectoryChange {
                    name,
                    before,
                    after: after.map(|it| it.0),
                });
            let changes = Vec::from_iter(changes.filter(|it| it.before != it.after));
            if !changes.is_empty() {
                self.commit(UpdateDirectory {
                    reporter,
                    names_freed: home.names_freed,
                    changes: changes.clone(),
                })
                .await?;
            }
            if changes
                .iter()
                .all(|it| find(&it.name).is_ok_and(|now| now == it.after))
            {
                return Ok(());
            }
        }
        Err(unavailable(CONFLICTS))
    }

    pub(crate) async fn inspect_basins(
        &self,
        entries: Vec<(BasinName, Entry)>,
    ) -> Result<Vec<Entry>, ServiceError> {
        self.metadata.linearize().await?;
        let location = &self.connected_account()?.location;
        self.metadata.meta.state().at_once(|view| {
            let correct = |(name, entry): &(BasinName, Entry)| {
                let corrected = view.corrected_entry(name, entry.as_ref().map(|it| &it.0), location);
                Ok(corrected.map_err(storage)?.map(Encoded))
            };
            entries.iter().map(correct).collect()
        })
    }

    /// The entry of a basin that is known to exist somewhere in the account.
    pub(crate) async fn listed_entry(&self, name: &BasinName) -> Result<DirectoryEntry, ServiceError> {
        let find = || self.metadata.meta.state().directory_entry(name).map_err(storage);
        if !self.clusters.owns(name)? {
            self.wait_for_mirror().await?;
        }
        if let Some(entry) = find()?.filter(DirectoryEntry::is_reserved) {
            self.reconcile_at_home(&entry.location, vec![name.clone()])
                .await?;
            self.wait_for_mirror().await?;
        }
        find()?
            .filter(|entry| !entry.is_reserved())
            .ok_or_else(|| unavailable(CONFLICTS))
    }
}

fn held_elsewhere(create: &CreateBasin, entry: &DirectoryEntry) -> ServiceError {
    let name = create.name.clone();
    if entry.is_reserved() {
        return ServiceError::new(
            ErrorCode::TransactionConflict,
            format!(
                "basin {name:?} is being created in location {}; retry later",
                entry.location
            ),
        );
    }
    change_error(&MetaError::Refused(match create.mode {
        _ if entry.deleted_at_ms.is_some() => Refused::BasinDeletionPending(name),
        CreateMode::Ensure => Refused::Invalid("the location of a basin cannot be changed".into()),
        _ => Refused::BasinExists(name),
    }))
}
