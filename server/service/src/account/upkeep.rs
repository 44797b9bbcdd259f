//! The work of each cluster's leader: it reports its basins and revocations, and the home's also checks the members.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use millrace_api::access::Operation;
use millrace_metadata::command::{CloseReservation, ForgetRevocation, RevokeToken, RevokeTokenTree};
use millrace_metadata::record::account::{Account, LocalRevocation};
use millrace_metadata::version::Version;
use millrace_server_base::error::ServiceError;
use tokio::time::{Instant, sleep, timeout};

use super::Accounts;
use crate::audit::Subject;
use crate::auth::Auth;
use crate::clusters::{Encoded, PeerCall, PeerError, Problem, Status, storage};
use crate::context::RequestContext;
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
    pub async fn run(&self, auth: Auth) {
        tokio::join!(self.keep_reporting(), self.keep_checking_members(auth));
    }

    async fn keep_reporting(&self) {
        let mut reservations = Reservations::new();
        loop {
            let account = self
                .clusters
                .when_leading(&[Problem::Reports, Problem::Disowned], |it| {
                    it.cursor.copy_after.is_none()
                })
                .await;
            let mut changes = self.metadata.meta.account_changed();
            let reported = self
                .report_revocations()
                .await
                .and(self.report_basins(&account, &mut reservations).await);
            self.clusters.report(
                Problem::Reports,
                reported
                    .err()
                    .map(|error| format!("failed to report to the account's home: {error}")),
            );
            sleep(PAUSE).await;
            let _ = timeout(INTERVAL, changes.changed()).await;
        }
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
        loop {
            let Some(revocation) = self
                .metadata
                .meta
                .state()
                .local_revocations(1)
                .map_err(storage)?
                .pop()
            else {
                return Ok(());
            };
            match self.home()? {
                Some(home) => {
                    self.clusters
                        .call::<()>(&home, &PeerCall::Revoke(Encoded(revocation.clone())))
                        .await?;
                }
                None => self.revoke_for_member(revocation.clone()).await?,
            }
            // Otherwise an earlier reply of the home could bring the token back.
            self.wait_for_mirror().await?;
            self.commit(ForgetRevocation { revocation }).await?;
        }
    }

    pub(crate) async fn revoke_for_member(
        &self,
        LocalRevocation { token, cascade, .. }: LocalRevocation,
    ) -> Result<(), ServiceError> {
        let (ctx, failed) = (RequestContext::internal(), |error| change_error(&error));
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

    async fn keep_checking_members(&self, auth: Auth) {
        loop {
            let home = self
                .clusters
                .when_leading(&[Problem::Members], Account::is_home)
                .await;
            let (mut problems, mut answers) = (Vec::new(), BTreeMap::new());
            for (cluster, status) in home.roster.clusters.iter().zip(self.statuses(&home).await) {
                match status {
                    Ok(_) if cluster.must_rejoin => problems.push(format!(
                        "location {} must join the account again",
                        cluster.location
                    )),
                    Ok(status) => drop(answers.insert(cluster.secret_hash, status)),
                    Err(error) => {
                        self.clusters.heed(&home, &error).await;
                        problems.push(error.to_string());
                    }
                }
            }
            let recorded = self.edit_roster(&[], |roster| {
                roster.requires_tokens |= auth.requires_tokens();
                for cluster in &mut roster.clusters {
                    if let Some(status) = answers.get(&cluster.secret_hash) {
                        cluster.version = cluster.version.max(Version(status.version));
                        cluster.audit.clone_from(&status.audit);
                        cluster.must_rejoin |= status.has_diverged;
                    }
                }
                Ok(())
            });
            problems.extend(recorded.await.err().map(|error| error.to_string()));
            self.clusters.report(
                Problem::Members,
                (!problems.is_empty()).then(|| problems.join("; ")),
            );
            sleep(INTERVAL).await;
        }
    }
}
