//! What operators do with the locations of an account, except joining.

use std::collections::BTreeMap;

use millrace_api::name::{BasinName, LocationName};
use millrace_metadata::command::LeaveAccount;
use millrace_metadata::record::AccessTokenRecord;
use millrace_metadata::record::account::{Account, ClusterSecret};
use millrace_server_base::error::ServiceError;
use serde_json::json;
use tokio::task::yield_now;

use super::decide::{self, must_stay_off, promoted, usage_lost};
use super::{
    AccountStatus, Effect, LocationAction, LocationRequest, LocationResponse, LocationStatus, NO_ACCOUNT,
};
use super::{Accounts, must_exist};
use crate::audit::{Detail, Subject};
use crate::clusters::{Peer, PeerCall, PeerError, Sender, storage, unavailable};
use crate::context::RequestContext;

impl Accounts {
    pub async fn change_locations(
        &self,
        ctx: &RequestContext,
        request: LocationRequest,
        requires_tokens: bool,
    ) -> Result<LocationResponse, ServiceError> {
        if self.lifecycle.is_refusing() {
            return Err(ServiceError::draining());
        }
        let (operation, arguments) = match &request.action {
            LocationAction::Add { location, url, .. } => {
                ("add-location", json!({ "location": location, "url": url }))
            }
            LocationAction::Remove { location } => ("remove-location", json!({ "location": location })),
            LocationAction::Join { .. } => ("join-account", json!({})),
            LocationAction::Leave => ("leave-account", json!({})),
            LocationAction::Promote => ("promote-location", json!({})),
        };
        let change = async {
            let result = match request.action {
                LocationAction::Add {
                    location,
                    url,
                    home_url,
                    plain,
                } => {
                    self.invite(ctx, location, &url, home_url.as_deref(), plain, requires_tokens)
                        .await
                }
                LocationAction::Join { code } => self.join(&code, requires_tokens, request.confirm).await,
                LocationAction::Remove { location } => self.remove_location(&location, request.confirm).await,
                LocationAction::Leave => self.leave_account(request.confirm).await,
                LocationAction::Promote => self.promote(request.confirm).await,
            };
            // The audit log leaves out a preview, as it does a refusal.
            if result.as_ref().is_ok_and(|it| it.applied) {
                Ok(result)
            } else {
                Err(result)
            }
        };
        let entry = self
            .metadata
            .audit
            .begin(
                ctx.actor(),
                operation,
                Subject::default().with(Detail::Command { arguments }),
            )
            .await;
        let (Ok(result) | Err(result)) = entry
            .around(change, |it| {
                it.as_ref().is_err_and(ServiceError::may_have_happened)
            })
            .await;
        result
    }

    pub async fn account_status(&self) -> Result<AccountStatus, ServiceError> {
        let mut status = AccountStatus {
            location: self.location.clone(),
            problem: None,
            basin_domain: None,
            locations: Vec::new(),
        };
        let Some(account) = self.latest_account().await? else {
            return Ok(status);
        };
        (status.location, status.problem) = (
            account.location.clone(),
            self.clusters.membership()?.problem().map(str::to_owned),
        );
        let (roster, mut basins) = (&account.roster, self.basins_by_location().await?);
        let blank = |name: &LocationName, url: &str, role: &str| LocationStatus {
            name: name.clone(),
            url: url.into(),
            role: role.into(),
            is_default: false,
            revision: None,
            problem: None,
            basins: Vec::new(),
        };
        for (cluster, answer) in roster.clusters.iter().zip(self.statuses(&account).await) {
            status.locations.push(LocationStatus {
                is_default: cluster.location == roster.default_location,
                revision: answer.as_ref().ok().map(|it| it.revision),
                problem: answer.map_or_else(
                    |error| Some(error.to_string()),
                    |it| {
                        if cluster.must_rejoin && !it.has_diverged {
                            Some("it must join again".into())
                        } else {
                            it.problem
                        }
                    },
                ),
                basins: basins.remove(&cluster.location).unwrap_or_default(),
                ..blank(
                    &cluster.location,
                    &cluster.url,
                    if cluster.location == roster.home {
                        "home"
                    } else {
                        "member"
                    },
                )
            });
        }
        let invited = roster.invitations.iter().filter(|it| self.clusters.is_open(it));
        status
            .locations
            .extend(invited.map(|it| blank(&it.location, &it.url, "invited")));
        Ok(status)
    }

    async fn basins_by_location(&self) -> Result<BTreeMap<LocationName, Vec<BasinName>>, ServiceError> {
        let (mut basins, mut after) = (BTreeMap::<_, Vec<_>>::new(), String::new());
        loop {
            let page = self
                .metadata
                .meta
                .state()
                .list_directory("", &after, 0)
                .map_err(storage)?;
            for (name, entry) in page.items {
                after = name.to_string();
                basins.entry(entry.location).or_default().push(name);
            }
            if !page.has_more {
                return Ok(basins);
            }
            yield_now().await;
        }
    }

    /// This cluster's valid tokens that match.
    pub(super) async fn lost_tokens(
        &self,
        is_lost: impl Fn(&AccessTokenRecord) -> bool,
    ) -> Result<Effect, ServiceError> {
        let (mut lost, mut after) = (
            Effect::new("tokens_lost", "access tokens that stop working on this cluster"),
            String::new(),
        );
        loop {
            let page = self
                .metadata
                .meta
                .state()
                .at_once(|view| view.list_access_tokens("", &after, 0))
                .map_err(storage)?;
            for token in page.items {
                if !token.is_over(self.clusters.now_ms()) && is_lost(&token) {
                    lost.add(&token.id);
                }
                after = token.id.to_string();
            }
            if !page.has_more {
                return Ok(lost);
            }
            yield_now().await;
        }
    }

    async fn freed_names(&self, location: &LocationName) -> Result<Effect, ServiceError> {
        let effect = Effect::new(
            "names_freed",
            "basins that leave the account, which frees their names but deletes no data",
        );
        Ok(effect.of(self
            .basins_by_location()
            .await?
            .remove(location)
            .unwrap_or_default()))
    }

    async fn remove_location(
        &self,
        location: &LocationName,
        confirm: bool,
    ) -> Result<LocationResponse, ServiceError> {
        let roster = &self.latest_home().await?.roster;
        let secret = roster.cluster(location).map(|it| it.secret_hash);
        if roster.invitations.iter().all(|it| it.location != *location) {
            must_exist(roster, location)?;
        }
        if *location == roster.home || self.status_of(location).await.is_ok() {
            return Err(ServiceError::invalid(format!(
                "location {location} is running; run `millrace location leave` on it, or stop it first"
            )));
        }
        let response = LocationResponse::decide(
            [
                must_stay_off().of(secret.map(|_| location)),
                self.freed_names(location).await?,
                usage_lost().of(secret.map(|_| location)),
            ],
            confirm,
        );
        if response.applied {
            self.edit_roster(&[], |roster| {
                if roster
                    .cluster(location)
                    .is_some_and(|it| Some(it.secret_hash) != secret)
                {
                    return Err(ServiceError::invalid(format!(
                        "a cluster has just joined as {location}"
                    )));
                }
                roster.remove(location);
                Ok(())
            })
            .await?;
        }
        Ok(response)
    }

    async fn leave_account(&self, confirm: bool) -> Result<LocationResponse, ServiceError> {
        let account = self
            .latest_account()
            .await?
            .ok_or_else(|| ServiceError::invalid(NO_ACCOUNT))?;
        let (location, home) = (&account.location, &account.roster.home);
        if account.is_home() && account.roster.clusters.len() > 1 {
            return Err(ServiceError::invalid(
                "the home cannot leave while it has members; remove them, or stop it and promote one",
            ));
        }
        let tells_home = account.is_connected() && home != location;
        let revocations = self
            .metadata
            .meta
            .state()
            .local_revocations(usize::MAX)
            .map_err(storage)?;
        let mut effects = vec![
            Effect::new("location_leaves", "locations that leave the account").of([location]),
            self.lost_tokens(|_| home != location).await?,
            usage_lost().of((home != location).then_some(location)),
            Effect::new(
                "revocations_lost",
                "access tokens that were revoked only here, and stay valid elsewhere",
            )
            .of(revocations.iter().map(|it| &it.token.id)),
        ];
        if home == location && !account.is_home() {
            let description =
                "access tokens that stay valid here, although the account may have revoked them".into();
            effects.push(Effect {
                kind: "tokens_kept".into(),
                description,
                ..self.lost_tokens(|_| true).await?
            });
        }
        if tells_home {
            effects.push(self.freed_names(location).await?);
        }
        let mut response = LocationResponse::decide(effects, confirm);
        if !response.applied {
            return Ok(response);
        }
        while self
            .latest_account()
            .await?
            .is_some_and(|it| it.secret == account.secret)
        {
            self.commit(LeaveAccount {
                secret_hash: account.secret.hash(),
            })
            .await?;
        }
        if tells_home
            && let Err(error) = self
                .clusters
                .call::<()>(&Peer::of(&account, home)?, &PeerCall::Leave)
                .await
        {
            response.warnings.push(format!(
                "the home still lists this cluster ({error}); run `millrace location remove {location}` there"
            ));
        }
        if !account.is_connected() {
            response.warnings.push(format!("the home was not told; if it lists {location} and no other cluster has that location, remove it there"));
        }
        if home != location && account.roster.requires_tokens {
            response.warnings.push(
                "this cluster has no access tokens now; run `millrace token issue admin` on one of its nodes, or restart it with a new root token"
                    .into(),
            );
        }
        Ok(response)
    }

    /// Removes a member that has left, once its URL confirms that.
    pub(crate) async fn release_member(&self, sender: &Sender) -> Result<(), ServiceError> {
        if !matches!(
            self.status_of(&sender.location).await,
            Err(PeerError::Rejected(_))
        ) {
            return Err(unavailable(
                "the cluster at its URL did not confirm that it has left",
            ));
        }
        self.edit_roster(&[], |roster| {
            if roster.holder(&sender.secret_hash).is_some() {
                roster.remove(&sender.location);
            }
            Ok(())
        })
        .await
    }

    async fn promote(&self, confirm: bool) -> Result<LocationResponse, ServiceError> {
        let account = self
            .latest_account()
            .await?
            .ok_or_else(|| ServiceError::invalid(NO_ACCOUNT))?;
        decide::may_promote(&account)?;
        let effects = decide::promotion_effects(&account, self.statuses(&account).await)?;
        let response = LocationResponse::decide(effects, confirm);
        if response.applied {
            let (epoch, secret) = (self.env.random_u128(), ClusterSecret(self.env.random_u128()));
            let is_unchanged = |now: &&Account| {
                now.secret == account.secret
                    && now.standing == account.standing
                    && now.cursor.epoch == account.cursor.epoch
                    && now.cursor.has_reached(0)
            };
            self.replace_account(|now| promoted(now.filter(is_unchanged)?.clone(), epoch, secret))
                .await?;
            self.latest_home().await?;
        }
        Ok(response)
    }
}
