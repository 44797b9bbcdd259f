//! Keeps a member's copy of the account current. Its leader long-polls the home, and any node can wait for it.
//!
//! A member that is further behind than the home's history copies all rows. Each reply is one command, which applies
//! only to the cursor that it answers. The cursor includes a hash of the history, which reveals a rollback of the home.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use millrace_api::bug::{Bug, planted};
use millrace_metadata::command::{MirrorAccount, SetAccount};
use millrace_metadata::record::account::{Account, Standing};
use millrace_raft::error::MetaError;
use millrace_server_base::error::ServiceError;
use millrace_server_base::runner::TaskHealth;
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};

use super::{Clusters, Encoded, Peer, PeerCall, PeerError, Problem, Status, unavailable};

const POLL_WAIT: Duration = Duration::from_secs(2);
const REJOIN_TIME: Duration = Duration::from_secs(1);
const RETRY_PAUSE: Duration = Duration::from_millis(250);
/// An idle member records its contact with the home at least this often.
const SYNC_INTERVAL_MAX: Duration = Duration::from_secs(60);
/// How long a starting node tries to learn what has happened to its cluster.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(3);
/// A task with nothing to do on this node reports that so often.
const IDLE_REPORT_INTERVAL: Duration = Duration::from_secs(60);
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);
/// Between two calls to the home, however many requests wait.
const CATCH_UP_PAUSE: Duration = Duration::from_millis(20);

#[derive(Default)]
pub(super) struct CatchUps {
    wanted: Notify,
    started: AtomicU64,
    /// The number and the result of the last one that finished.
    last: watch::Sender<Option<(u64, Result<(), ServiceError>)>>,
}

impl Clusters {
    /// Waits until this node has everything that the home had committed before the call.
    pub(crate) async fn catch_up(&self) -> Result<(), ServiceError> {
        let earlier = self.catch_ups.started.load(SeqCst);
        let mut last = self.catch_ups.last.subscribe();
        self.catch_ups.wanted.notify_one();
        let finished = last.wait_for(|it| it.as_ref().is_some_and(|(number, _)| *number >= earlier));
        let finished = Box::pin(timeout(CATCH_UP_TIMEOUT, finished))
            .await
            .ok()
            .and_then(|it| it.ok()?.clone());
        finished.ok_or_else(home_timeout)?.1
    }

    /// Runs apart from the requests that wait, so that one which gives up cancels nothing for the others.
    async fn run_catch_ups(&self) {
        loop {
            self.catch_ups.wanted.notified().await;
            let number = self.catch_ups.started.fetch_add(1, SeqCst);
            let result = self.sync(CATCH_UP_TIMEOUT).await;
            self.catch_ups.last.send_replace(Some((number, result)));
            sleep(CATCH_UP_PAUSE).await;
        }
    }

    /// [`Self::catch_up`] for one caller.
    pub(crate) async fn sync(&self, limit: Duration) -> Result<(), ServiceError> {
        Ok(timeout(limit, self.reach_home_revision())
            .await
            .map_err(|_| home_timeout())??)
    }

    /// Before a node serves: its cluster may have been removed while it was off, or have missed revocations. Returns when
    /// it has caught up or recorded its removal, or has tried for a moment.
    pub async fn confirm_membership(&self) {
        let Some(account) = self.account().ok().flatten().filter(|it| it.is_connected()) else {
            return;
        };
        if planted(Bug::RemovedServesAtStart)
            || !timeout(CONFIRM_TIMEOUT, self.is_removed(&account))
                .await
                .unwrap_or(false)
        {
            return;
        }
        while matches!(self.account(), Ok(Some(now)) if now.secret == account.secret && now.is_connected()) {
            self.heed(&account, &PeerError::Removed).await;
        }
    }

    async fn is_removed(&self, account: &Account) -> bool {
        if account.is_member() && account.standing == Standing::Joined {
            loop {
                match self.reach_home_revision().await {
                    Ok(()) => return false,
                    Err(PeerError::Removed) => return true,
                    Err(_) if !matches!(self.account(), Ok(Some(now)) if now.standing == Standing::Joined) => {
                        return false;
                    }
                    Err(_) => sleep(RETRY_PAUSE).await,
                }
            }
        }
        // A promoted member tells a former home. Each is asked once, since a home serves without its members.
        let others = account
            .roster
            .clusters
            .iter()
            .filter(|it| it.location != account.location);
        let peers = Vec::from_iter(others.filter_map(|it| Peer::of(account, &it.location).ok()));
        let mut answers =
            FuturesUnordered::from_iter(peers.iter().map(|it| self.call::<Status>(it, &PeerCall::Status)));
        while let Some(answer) = answers.next().await {
            if matches!(answer, Err(PeerError::Removed)) {
                return true;
            }
        }
        false
    }

    async fn reach_home_revision(&self) -> Result<(), PeerError> {
        let mut changes = self.meta.account_changed();
        self.meta.linearize().await.map_err(meta_error)?;
        let Some(account) = self.account()?.filter(|it| !it.is_home()) else {
            return Ok(());
        };
        let home: Status = self.call(&Peer::home(&account)?, &PeerCall::Status).await?;
        while !self
            .account()?
            .is_some_and(|it| it.cursor.epoch == home.epoch && it.cursor.has_reached(home.revision))
        {
            changes.changed().await.map_err(|_| ServiceError::draining())?;
        }
        Ok(())
    }

    /// Waits until this node leads a connected cluster whose account matches. Meanwhile it has no such `problems`, and
    /// its task is idle.
    pub(crate) async fn when_leading(
        &self,
        problems: &[Problem],
        health: &TaskHealth,
        matches: fn(&Account) -> bool,
    ) -> Arc<Account> {
        let (mut changes, mut leadership) = (self.meta.account_changed(), self.meta.leadership());
        loop {
            let account = self
                .account()
                .ok()
                .flatten()
                .filter(|it| it.is_connected() && matches(it));
            let leads = leadership.borrow_and_update().leads;
            if let Some(account) = account.clone().filter(|_| leads) {
                return account;
            }
            for problem in problems {
                self.report(*problem, None);
            }
            health.idle();
            tokio::select! {
                biased;
                Ok(()) = changes.changed() => {}
                Ok(()) = leadership.changed(), if account.is_some() => {}
                () = sleep(IDLE_REPORT_INTERVAL) => {}
            }
        }
    }

    /// Never returns.
    pub async fn run(self: Arc<Self>, mirror: TaskHealth) {
        tokio::join!(
            self.mirror(mirror),
            self.run_catch_ups(),
            self.end_refused_sessions(),
            self.drop_unused_pools()
        );
    }

    async fn mirror(&self, health: TaskHealth) {
        let mirrors = |it: &Account| it.is_member() && it.standing == Standing::Joined;
        loop {
            let account = self.when_leading(&[Problem::Mirror], &health, mirrors).await;
            let polled = tokio::select! {
                biased;
                polled = self.poll(&account) => polled,
                () = self.rejoined(&account) => continue,
            };
            let home = &account.roster.home;
            let problem = polled
                .as_ref()
                .err()
                .map(|error| format!("failed to mirror the account from {home}: {error}"));
            health.record(0, problem.as_ref());
            self.report(Problem::Mirror, problem);
            if let Err(error) = polled {
                self.heed(&account, &error).await;
                sleep(RETRY_PAUSE).await;
            }
        }
    }

    /// Resolves when the cluster has another secret, or none.
    async fn rejoined(&self, account: &Account) {
        let mut changes = self.meta.account_changed();
        while !matches!(self.account(), Ok(now) if now.as_ref().map(|it| it.secret) != Some(account.secret)) {
            changes.changed().await.expect("the metadata outlives this");
        }
    }

    async fn poll(&self, account: &Account) -> Result<(), PeerError> {
        let interval = SYNC_INTERVAL_MAX.min(self.options.home_grace / 8);
        let now_ms = self.now_ms();
        // Also when the recorded time is ahead, after a clock was corrected.
        let is_due = Duration::from_millis(now_ms.abs_diff(account.synced_at_ms)) >= interval;
        let wait_ms = if is_due {
            0
        } else {
            POLL_WAIT.min(interval).as_millis() as u64
        };
        let call = PeerCall::Poll {
            cursor: Encoded(account.cursor.clone()),
            wait_ms,
        };
        let Encoded::<MirrorAccount>(reply) = self.call(&Peer::home(account)?, &call).await?;
        if is_due || reply.cursor != account.cursor {
            self.meta
                .propose(MirrorAccount { now_ms, ..reply })
                .await
                .map_err(meta_error)?;
        }
        Ok(())
    }

    /// Records that this cluster was removed or has diverged, if another one says so.
    pub(crate) async fn heed(&self, account: &Account, error: &PeerError) {
        let standing = match error {
            PeerError::Removed => Standing::Removed,
            PeerError::Diverged => Standing::Diverged,
            PeerError::Rejected(_) | PeerError::Failed { .. } => return,
        };
        // A cluster that is joining again hears of its old secret before it has stored the new one.
        sleep(REJOIN_TIME).await;
        let Some(now) = self
            .account()
            .ok()
            .flatten()
            .filter(|it| it.secret == account.secret)
        else {
            return;
        };
        let expected = Box::new(Account::clone(&now));
        let account = Box::new(Account {
            standing,
            ..*expected.clone()
        });
        if let Err(error) = self
            .meta
            .propose(SetAccount {
                expected: Some(expected),
                account,
            })
            .await
        {
            tracing::warn!(%error, ?standing, "failed to record this cluster's state in its account; will retry");
        }
    }
}

fn home_timeout() -> ServiceError {
    unavailable("timed out waiting for the account's home; retry")
}

fn meta_error(error: MetaError) -> ServiceError {
    unavailable(error.to_string())
}
