//! The work of each cluster's leader: it reports its basins and revocations, and the home's also checks the members.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::{join_all, try_join_all};
use millrace_api::access::Operation;
use millrace_api::name::LocationName;
use millrace_metadata::command::{CloseReservation, ForgetRevocation, RevokeToken, RevokeTokenTree};
use millrace_metadata::record::account::{Account, LocalRevocation, Standing};
use millrace_metadata::version::Feature;
use millrace_server_base::error::ServiceError;
use millrace_server_base::runner::TaskHealth;
use tokio::time::{Instant, sleep, timeout};

use super::{Accounts, decide, must_exist};
use crate::audit::Subject;
use crate::auth::Auth;
use crate::clusters::{Encoded, PeerCall, PeerError, Problem, Status, storage};
use crate::context::{Actor, RequestContext};
use crate::metadata::change_error;

const INTERVAL: Duration = Duration::from_secs(2);
const PAUSE: Duration = Duration::from_millis(200);
/// An unused reservation is closed after this time. A later creation reserves the name again.
const RESERVATION_TIMEOUT: Duration = Duration::from_secs(10);
const PAGE: usize = 256;

/// When each open reservation was first seen, by its ID.
type Reservations = BTreeMap<u128, Instant>;

impl Accounts {
    /// Never returns.
    pub async fn keep_reporting(&self, health: TaskHealth) {
        let (mut reservations, problems) = (Reservations::new(), [Problem::Reports, Problem::Disowned]);
        loop {
            let is_complete =
                |it: &Account| it.cursor.copy_after.is_none() || it.standing == Standing::Diverged;
            let account = self.clusters.when_leading(&problems, &health, is_complete).await;
            let mut changes = self.metadata.meta.account_changed();
            let revocations = self.report_revocations().await;
            let rest = if account.standing == Standing::Joined {
                self.report_basins(&account, &mut reservations).await
            } else {
                self.ask_if_removed(&account).await
            };
            let problem = revocations
                .and(rest)
                .err()
                .map(|error| format!("failed to report to the account's home: {error}"));
            health.record(0, problem.as_ref());
            self.clusters.report(Problem::Reports, problem);
            sleep(PAUSE).await;
            let _ = timeout(INTERVAL, changes.changed()).await;
        }
    }

    /// A diverged member no longer polls, which is how the others hear of that.
    async fn ask_if_removed(&self, account: &Account) -> Result<(), ServiceError> {
        let status = self.status_of(&account.roster.home).await;
        if let Err(error) = &status {
            self.clusters.heed(account, error).await;
        }
        Ok(status.map(drop)?)
    }

    async fn report_basins(
        &self,
        account: &Account,
        reservations: &mut Reservations,
    ) -> Result<(), ServiceError> {
        let (mut after, mut open, mut disowned) = (None, Reservations::new(), None);
        loop {
            let page = self
                .metadata
                .meta
                .state()
                .unreported_basins(after.as_ref(), PAGE)
                .map_err(storage)?;
            after = page.get(PAGE - 1).map(|(name, _)| name.clone());
            let mut names = Vec::new();
            for (name, unreported) in page {
                let entry = self
                    .metadata
                    .meta
                    .state()
                    .directory_entry(&name)
                    .map_err(storage)?;
                match entry {
                    Some(entry) if entry.location != account.location => {
                        disowned = Some(format!(
                            "this cluster's basin {name} is not served, because the name belongs to location {}",
                            entry.location
                        ));
                    }
                    Some(entry)
                        if entry.is_reserved()
                            && unreported.closed.is_none()
                            && self.metadata.basin(&name).is_err() =>
                    {
                        let since = reservations.get(&entry.id).copied().unwrap_or_else(Instant::now);
                        open.insert(entry.id, since);
                        if since.elapsed() >= RESERVATION_TIMEOUT {
                            self.commit(CloseReservation { name, id: entry.id }).await?;
                        }
                    }
                    _ => names.push(name),
                }
            }
            if !names.is_empty() {
                self.reconcile_at_home(&account.location, names).await?;
            }
            if after.is_none() {
                *reservations = open;
                self.clusters.report(Problem::Disowned, disowned);
                return Ok(());
            }
        }
    }

    /// Passes on to the home the revocations that were made here.
    pub(crate) async fn report_revocations(&self) -> Result<(), ServiceError> {
        let mut passed_on = self.passed_on.lock().await;
        let account = self.connected_account()?;
        let is_diverged = account.standing == Standing::Diverged;
        if !is_diverged {
            passed_on.clear();
        }
        let revocations = self
            .metadata
            .meta
            .state()
            .local_revocations(usize::MAX)
            .map_err(storage)?;
        for page in revocations.chunks(PAGE) {
            let (mut sent, mut failure) = (Vec::new(), Ok(()));
            for revocation in page {
                let key = (revocation.token.clone(), revocation.cascade);
                if passed_on.contains(&key) {
                    continue;
                }
                failure = self.send_revocation(&account, revocation.clone()).await;
                if failure.is_err() {
                    break;
                }
                if is_diverged {
                    passed_on.insert(key);
                } else {
                    sent.push(revocation.clone());
                }
            }
            // Also after a failure, so that a backlog shrinks on an unreliable link.
            if !sent.is_empty() {
                // Otherwise an earlier reply of the home could bring the tokens back.
                self.wait_for_mirror().await?;
                let forget = |revocation| self.commit(ForgetRevocation { revocation });
                try_join_all(sent.into_iter().map(forget)).await?;
            }
            failure?;
        }
        Ok(())
    }

    async fn send_revocation(
        &self,
        account: &Account,
        mut revocation: LocalRevocation,
    ) -> Result<(), ServiceError> {
        let version = must_exist(&account.roster, &account.roster.home)?.version;
        revocation.by.take_if(|_| !version.has(Feature::AccountActors));
        match self.home()? {
            Some(home) => Ok(self
                .clusters
                .call(&home, &PeerCall::Revoke(Encoded(revocation)))
                .await?),
            None => self.revoke_for_member(revocation, &account.location).await,
        }
    }

    pub(crate) async fn revoke_for_member(
        &self,
        LocalRevocation { token, cascade, by }: LocalRevocation,
        member: &LocationName,
    ) -> Result<(), ServiceError> {
        let by = by.unwrap_or_default();
        let ctx = &RequestContext::on_behalf_of(Actor {
            token: by.token,
            address: by.address.and_then(|it| it.parse().ok()),
            certificate: by.certificate.map(Into::into),
            location: Some(member.clone()),
        });
        let failed = |error| change_error(&error);
        self.latest_home().await?;
        if cascade {
            while !self
                .metadata
                .propose(
                    ctx,
                    RevokeTokenTree {
                        top: token.clone(),
                        by: None,
                    },
                    Subject::revoked,
                )
                .await
                .map_err(failed)?
                .done
            {}
        }
        let found = self
            .metadata
            .meta
            .state()
            .at_once(|view| view.access_token(&token.id))
            .map_err(storage)?;
        if let Some(found) = found.filter(|it| it.as_issuer() == token) {
            let noted = move |_: &_| Some((Operation::RevokeAccessToken, Subject::access_token(&token.id)));
            self.metadata
                .propose(
                    ctx,
                    RevokeToken {
                        id: found.id,
                        secret_hash: found.secret_hash,
                        by: None,
                    },
                    noted,
                )
                .await
                .map_err(failed)?;
        }
        Ok(())
    }

    /// The status of each cluster, in the roster's order.
    pub(super) async fn statuses(&self, account: &Account) -> Vec<Result<Status, PeerError>> {
        join_all(
            account
                .roster
                .clusters
                .iter()
                .map(|it| self.status_of(&it.location)),
        )
        .await
    }

    pub async fn keep_checking_members(&self, auth: Auth, health: TaskHealth) {
        loop {
            let home = self
                .clusters
                .when_leading(&[Problem::Members], &health, Account::is_home)
                .await;
            let statuses = self.statuses(&home).await;
            for error in statuses.iter().filter_map(|it| it.as_ref().err()) {
                self.clusters.heed(&home, error).await;
            }
            let (mut problems, answers) = decide::check_members(&home.roster, statuses);
            let recorded = self.edit_roster(&[], |roster| {
                roster.requires_tokens |= auth.requires_tokens();
                decide::record_statuses(roster, &answers);
                Ok(())
            });
            problems.extend(recorded.await.err().map(|error| error.to_string()));
            let problem = (!problems.is_empty()).then(|| problems.join("; "));
            health.record(problems.len(), problem.as_ref());
            self.clusters.report(Problem::Members, problem);
            sleep(INTERVAL).await;
        }
    }
}
