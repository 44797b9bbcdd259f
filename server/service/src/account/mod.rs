//! The operations of an account that spans several clusters.
//!
//! A call that may go to any cluster has two methods: one sends it, and the other answers it, also for this cluster itself.

mod basins;
mod decide;
mod join;
mod locations;
mod types;
mod upkeep;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use millrace_api::name::LocationName;
use millrace_metadata::command::{ChangeRoster, DirectoryChange, MirrorAccount, Proposal, SetAccount};
use millrace_metadata::record::Issuer;
use millrace_metadata::record::account::{Account, Cluster, MirrorCursor, Roster, Standing};
use millrace_metadata::refused::Refused;
use millrace_raft::error::MetaError;
use millrace_server_base::env::Env;
use millrace_server_base::error::ServiceError;
use millrace_server_base::lifecycle::Lifecycle;
use millrace_server_base::limits::Limits;
use serde::de::DeserializeOwned;
use tokio::sync::Mutex;
use tokio::time::timeout;

pub use self::types::{
    AccountStatus, Effect, LocationAction, LocationRequest, LocationResponse, LocationStatus,
};
use crate::clusters::{Clusters, Peer, PeerCall, PeerError, Problem, Sender, Status, storage, unavailable};
use crate::metadata::{Metadata, change_error};

/// Attempts at a change that conflicts with concurrent ones.
const ATTEMPTS: usize = 8;
const POLL_WAIT_MAX: Duration = Duration::from_secs(30);

pub struct Accounts {
    pub(crate) metadata: Metadata,
    pub(crate) clusters: Arc<Clusters>,
    pub(crate) env: Env,
    pub(crate) limits: Limits,
    pub(crate) lifecycle: Lifecycle,
    /// The node's setting, which counts until its cluster has joined.
    pub(crate) location: LocationName,
    /// The revocations that the home has got while this cluster is diverged, and so cannot forget them. Locked
    /// while any are sent.
    pub(crate) passed_on: Mutex<BTreeSet<(Issuer, bool)>>,
}

impl Accounts {
    /// `None` for this cluster's own location.
    fn peer(&self, location: &LocationName) -> Result<Option<Peer>, ServiceError> {
        let account = self.connected_account()?;
        (*location != account.location)
            .then(|| Peer::of(&account, location))
            .transpose()
    }

    /// `None` on the home.
    fn home(&self) -> Result<Option<Peer>, ServiceError> {
        self.peer(&self.connected_account()?.roster.home)
    }

    /// Calls the cluster of another location.
    pub(crate) async fn ask<T: DeserializeOwned>(
        &self,
        location: &LocationName,
        call: PeerCall,
    ) -> Result<T, PeerError> {
        let peer = Peer::of(&*self.connected_account()?, location)?;
        self.clusters.call(&peer, &call).await
    }

    async fn status_of(&self, location: &LocationName) -> Result<Status, PeerError> {
        match self.peer(location)? {
            Some(peer) => self.clusters.call(&peer, &PeerCall::Status).await,
            None => Ok(self.own_status().await?),
        }
    }

    fn connected_account(&self) -> Result<Arc<Account>, ServiceError> {
        let account = self.clusters.account()?.filter(|it| it.is_connected());
        account.ok_or_else(|| unavailable("this cluster is not joined to an account"))
    }

    /// The current row, whatever the cluster's standing.
    async fn latest_account(&self) -> Result<Option<Arc<Account>>, ServiceError> {
        self.metadata.linearize().await?;
        self.metadata.meta.state().account().map_err(storage)
    }

    async fn latest_home(&self) -> Result<Arc<Account>, ServiceError> {
        match self.latest_account().await? {
            Some(account) if account.is_home() => Ok(account),
            Some(account) if account.standing == Standing::Joined => Err(ServiceError::invalid(format!(
                "this cluster is a member; run this on the account's home, location {}",
                account.roster.home
            ))),
            _ => Err(ServiceError::invalid(
                self.clusters.membership()?.problem().unwrap_or(NO_ACCOUNT),
            )),
        }
    }

    pub(crate) async fn own_status(&self) -> Result<Status, ServiceError> {
        self.metadata.linearize().await?;
        let account = self.connected_account()?;
        Ok(Status {
            epoch: account.cursor.epoch,
            revision: account.cursor.revision,
            version: self.metadata.meta.state().version().map_err(storage)?.0,
            audit: self.metadata.audit.basin(),
            problem: self
                .clusters
                .membership()?
                .problem()
                .map(str::to_owned)
                .or(self.clusters.problem(Problem::Mirror))
                .or(account
                    .cursor
                    .copy_after
                    .as_ref()
                    .map(|_| "it is still copying the account".into())),
            has_diverged: account.standing == Standing::Diverged,
        })
    }

    pub(crate) async fn answer_poll(
        &self,
        sender: &Sender,
        cursor: &MirrorCursor,
        wait: Duration,
    ) -> Result<MirrorAccount, PeerError> {
        let mut changes = self.metadata.meta.account_changed();
        if self.latest_home().await?.cursor == *cursor {
            tokio::select! {
                biased;
                _ = timeout(wait.min(POLL_WAIT_MAX), changes.changed()) => {}
                () = self.lifecycle.drained() => return Err(ServiceError::draining().into()),
            }
        }
        self.metadata.meta.state().at_once(|view| {
            let home = view
                .account()
                .map_err(storage)?
                .filter(Account::is_home)
                .ok_or_else(|| unavailable(NO_ACCOUNT))?;
            if home.roster.retired.contains(&sender.secret_hash) {
                return Err(PeerError::Removed);
            }
            let step = view
                .mirror_step(&home, cursor)
                .map_err(storage)?
                .ok_or(PeerError::Diverged)?;
            Ok(if sender.is_invited {
                decide::preview(step)
            } else {
                step
            })
        })
    }

    async fn commit<P: Proposal>(&self, command: P) -> Result<P::Reply, ServiceError> {
        self.metadata
            .meta
            .propose(command)
            .await
            .map_err(|error| change_error(&error))
    }

    /// On the home, applies `edit` to the current roster.
    pub(crate) async fn edit_roster(
        &self,
        claims: &[DirectoryChange],
        edit: impl Fn(&mut Roster) -> Result<(), ServiceError>,
    ) -> Result<(), ServiceError> {
        for _ in 0..ATTEMPTS {
            let home = self.latest_home().await?;
            let mut roster = Box::new(home.roster.clone());
            edit(&mut roster)?;
            if *roster == home.roster {
                return Ok(());
            }
            roster.serial += 1;
            match self
                .metadata
                .meta
                .propose(ChangeRoster {
                    roster,
                    claims: claims.to_vec(),
                })
                .await
            {
                Err(MetaError::Refused(Refused::IdTaken)) => {}
                done => return done.map_err(|error| change_error(&error)),
            }
        }
        Err(unavailable(CONFLICTS))
    }

    /// Replaces the account's row with what `next` makes of the current one, unless that is `None`.
    async fn replace_account(
        &self,
        next: impl Fn(Option<&Account>) -> Option<Account>,
    ) -> Result<(), ServiceError> {
        for _ in 0..ATTEMPTS {
            let before = self.latest_account().await?;
            let Some(account) = next(before.as_deref()).map(Box::new) else {
                return Ok(());
            };
            let expected = before.as_deref().cloned().map(Box::new);
            match self.metadata.meta.propose(SetAccount { expected, account }).await {
                Err(MetaError::Refused(Refused::IdTaken) | MetaError::Retry(_) | MetaError::Unknown(_)) => {}
                done => return done.map_err(|error| change_error(&error)),
            }
        }
        Err(unavailable(CONFLICTS))
    }
}

const NO_ACCOUNT: &str = "this cluster has joined no other";
const CONFLICTS: &str = "the account kept changing meanwhile; retry";

pub(crate) fn must_exist<'r>(roster: &'r Roster, name: &LocationName) -> Result<&'r Cluster, ServiceError> {
    roster.cluster(name).ok_or_else(|| {
        let known = Vec::from_iter(roster.clusters.iter().map(|it| it.location.as_str()));
        ServiceError::invalid(format!(
            "unknown location {name:?}: the locations are {}",
            known.join(", ")
        ))
    })
}
