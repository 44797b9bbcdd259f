//! The operations of an account that spans several clusters. This file answers the calls between them.

mod basins;
mod join;
mod locations;
mod types;
mod upkeep;
mod usage;

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use millrace_api::name::LocationName;
use millrace_metadata::command::{ChangeRoster, DirectoryChange, MirrorAccount, Proposal, SetAccount};
use millrace_metadata::record::account::{Account, MirrorCursor, Roster, Standing};
use millrace_metadata::refused::Refused;
use millrace_raft::error::MetaError;
use millrace_server_base::error::ServiceError;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::timeout;

pub use self::types::{
    AccountStatus, Effect, LocationAction, LocationRequest, LocationResponse, LocationStatus,
};
use super::{Frontend, change_error};
use crate::clusters::{Encoded, Peer, PeerCall, PeerError, Problem, Sender, Status, storage, unavailable};
use crate::context::RequestContext;

/// Attempts at a change that conflicts with concurrent ones.
const ATTEMPTS: usize = 8;
const POLL_WAIT_MAX: Duration = Duration::from_secs(30);

impl Frontend {
    /// Calls the cluster of a location, which may be this one.
    async fn ask<T: DeserializeOwned>(
        &self,
        location: &LocationName,
        call: PeerCall,
    ) -> Result<T, PeerError> {
        let account = self.connected_account()?;
        if *location != account.location {
            return self.clusters.call(&Peer::of(&account, location)?, &call).await;
        }
        let sender = Sender {
            location: location.clone(),
            secret_hash: account.secret.hash(),
            is_invited: false,
        };
        serde_json::from_slice(&self.answer_peer(&sender, call).await)
            .map_err(|error| unavailable(error.to_string()))?
    }

    async fn ask_home<T: DeserializeOwned>(&self, call: PeerCall) -> Result<T, PeerError> {
        self.ask(&self.connected_account()?.roster.home, call).await
    }

    /// Returns the JSON of a `Result`.
    pub(crate) fn answer_peer<'a>(&'a self, sender: &'a Sender, call: PeerCall) -> BoxFuture<'a, Vec<u8>> {
        fn reply<T: Serialize>(result: Result<T, impl Into<PeerError>>) -> Vec<u8> {
            serde_json::to_vec(&result.map_err(Into::<PeerError>::into)).expect("replies have a JSON form")
        }
        Box::pin(async move {
            match call {
                PeerCall::Poll { cursor, wait_ms } => reply(
                    self.answer_poll(sender, &cursor.0, Duration::from_millis(wait_ms))
                        .await
                        .map(Encoded),
                ),
                PeerCall::Enroll(enrollment) => reply(self.enroll(sender, enrollment).await),
                _ if sender.is_invited => {
                    reply::<()>(Err(PeerError::Rejected("a join code only allows joining".into())))
                }
                PeerCall::Status => reply(self.own_status().await),
                PeerCall::Reserve {
                    name,
                    location,
                    holders,
                } => reply(self.reserve(sender, name, location, holders).await.map(Encoded)),
                PeerCall::Create { create, by, address } => reply(
                    self.create_for_peer(&RequestContext::on_behalf_of(by, address), create.0)
                        .await
                        .map(Encoded),
                ),
                PeerCall::Reconcile { location, names } => reply(self.reconcile(&location, names).await),
                PeerCall::Inspect(entries) => reply(self.inspect_basins(entries).await),
                PeerCall::Revoke(revocation) => reply(self.revoke_for_member(revocation.0).await),
                PeerCall::Usage {
                    set,
                    asked,
                    basins,
                    totals,
                } => reply(self.cluster_usage(set, asked, &basins, totals).await),
                PeerCall::BasinUsage { basin, set, asked } => {
                    reply(self.cluster_basin_usage(&basin, set, asked).await)
                }
                PeerCall::Leave => reply(self.release_member(sender).await),
            }
        })
    }

    fn connected_account(&self) -> Result<Arc<Account>, ServiceError> {
        let account = self.clusters.account()?.filter(|it| it.is_connected());
        account.ok_or_else(|| unavailable("this cluster is not joined to an account"))
    }

    /// The current row, whatever the cluster's standing.
    async fn latest_account(&self) -> Result<Option<Arc<Account>>, ServiceError> {
        self.linearize().await?;
        self.meta.state().account().map_err(storage)
    }

    async fn latest_home(&self) -> Result<Arc<Account>, ServiceError> {
        match self.latest_account().await? {
            Some(account) if account.is_home() => Ok(account),
            Some(account) if account.standing == Standing::Joined => Err(ServiceError::invalid(format!(
                "this cluster is a member; run this on the account's home, location {}",
                account.roster.home
            ))),
            _ => Err(ServiceError::invalid(
                self.clusters.detachment().unwrap_or(NO_ACCOUNT),
            )),
        }
    }

    async fn own_status(&self) -> Result<Status, ServiceError> {
        self.linearize().await?;
        let account = self.connected_account()?;
        Ok(Status {
            epoch: account.cursor.epoch,
            revision: account.cursor.revision,
            version: self.meta.state().version().map_err(storage)?.0,
            audit: self.audit.basin(),
            problem: self
                .clusters
                .detachment()
                .map(str::to_owned)
                .or(self.clusters.problem(Problem::Mirror)),
            has_diverged: account.standing == Standing::Diverged,
        })
    }

    async fn answer_poll(
        &self,
        sender: &Sender,
        cursor: &MirrorCursor,
        wait: Duration,
    ) -> Result<MirrorAccount, PeerError> {
        let mut changes = self.meta.account_changed();
        if self.latest_home().await?.cursor == *cursor {
            tokio::select! {
                biased;
                _ = timeout(wait.min(POLL_WAIT_MAX), changes.changed()) => {}
                () = self.drained() => return Err(ServiceError::draining().into()),
            }
        }
        self.meta.state().at_once(|view| {
            let home = view
                .account()
                .map_err(storage)?
                .filter(Account::is_home)
                .ok_or_else(|| unavailable(NO_ACCOUNT))?;
            if home.roster.retired.contains(&sender.secret_hash) {
                return Err(PeerError::Removed);
            }
            view.mirror_step(&home, cursor)
                .map_err(storage)?
                .ok_or(PeerError::Diverged)
        })
    }

    async fn commit<P: Proposal>(&self, command: P) -> Result<P::Reply, ServiceError> {
        self.meta
            .propose(command)
            .await
            .map_err(|error| change_error(&error))
    }

    /// On the home, applies `edit` to the current roster.
    pub(super) async fn edit_roster(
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
            match self.meta.propose(SetAccount { expected, account }).await {
                Err(MetaError::Refused(Refused::IdTaken) | MetaError::Retry(_) | MetaError::Unknown(_)) => {}
                done => return done.map_err(|error| change_error(&error)),
            }
        }
        Err(unavailable(CONFLICTS))
    }
}

const NO_ACCOUNT: &str = "this cluster has joined no other";
const CONFLICTS: &str = "the account kept changing meanwhile; retry";
