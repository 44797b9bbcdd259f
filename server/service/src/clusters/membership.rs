//! Whether this cluster may serve, as far as its account is concerned. Requests, sessions, readiness and
//! `millrace location list` all go by [`Membership`].

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use millrace_api::error::ErrorCode;
use millrace_metadata::record::account::{Account, Standing};
use millrace_server_base::error::ServiceError;
use tokio::time::sleep;

use super::{Clusters, unavailable};
use crate::ending::{EndSignal, turned_on};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Membership {
    Alone,
    Home,
    Joined,
    Diverged,
    Detached,
    PastGrace,
    Removed,
    /// The account requires tokens, and this node was started without them.
    NeedsTokens,
}

impl Membership {
    /// `is_past_grace` says whether a last contact with the home at that time is too long ago.
    fn of(
        account: Option<&Account>,
        can_check_tokens: bool,
        is_past_grace: impl FnOnce(u64) -> bool,
    ) -> Self {
        let Some(account) = account else {
            return Self::Alone;
        };
        match account.standing {
            Standing::Detached => Self::Detached,
            Standing::Removed => Self::Removed,
            _ if account.roster.requires_tokens && !can_check_tokens => Self::NeedsTokens,
            _ if account.is_member() && is_past_grace(account.synced_at_ms) => Self::PastGrace,
            Standing::Diverged => Self::Diverged,
            Standing::Joined if account.is_home() => Self::Home,
            Standing::Joined => Self::Joined,
        }
    }

    pub fn serves(self) -> bool {
        !matches!(self, Self::PastGrace | Self::Removed | Self::NeedsTokens)
    }

    /// For operators, and for the clients that are refused.
    pub fn problem(self) -> Option<&'static str> {
        Some(match self {
            Self::Alone | Self::Home | Self::Joined => return None,
            Self::Diverged => {
                "the account's home has lost changes that this cluster has, so mirroring has stopped; promote a member"
            }
            Self::Detached => {
                "this cluster was restored or recovered, and is detached from its account until it joins again"
            }
            Self::PastGrace => {
                "this cluster has been out of contact with the account's home for longer than home-grace, and refuses requests"
            }
            Self::Removed => {
                "this cluster was removed from its account or replaced, and refuses requests until it joins again or leaves"
            }
            Self::NeedsTokens => {
                "the account now requires access tokens; restart this node with auth = tokens"
            }
        })
    }
}

impl Clusters {
    pub fn membership(&self) -> Result<Membership, ServiceError> {
        Ok(self.membership_of(self.stored_account()?.as_deref()))
    }

    pub fn membership_of(&self, account: Option<&Account>) -> Membership {
        Membership::of(account, self.can_check_tokens.load(Relaxed), |synced_at_ms| {
            self.since(synced_at_ms) > self.options.home_grace
        })
    }

    /// Refuses a client that this cluster must not serve. One without a token is refused as soon as the account requires
    /// them, which this node may enforce only a moment later.
    pub(crate) fn may_serve(&self, has_token: bool) -> Result<(), ServiceError> {
        let account = self.stored_account()?;
        let membership = self.membership_of(account.as_deref());
        if let Some(why) = membership.problem().filter(|_| !membership.serves()) {
            return Err(unavailable(why));
        }
        if !has_token
            && membership != Membership::Detached
            && account.is_some_and(|it| it.roster.requires_tokens)
        {
            return Err(turned_on());
        }
        Ok(())
    }

    /// The same, and returns the signal that ends the client's session when that changes.
    pub(crate) fn admit(&self, has_token: bool) -> Result<EndSignal, ServiceError> {
        // Taken first, so that a change after the check ends this very signal.
        let signal = EndSignal::clone(&self.sessions[usize::from(has_token)].load());
        self.may_serve(has_token).map(|()| signal)
    }

    /// Ends the open sessions and waits of all clients as a stop would, so that they reconnect.
    pub fn end_sessions(&self) {
        for sessions in &self.sessions {
            sessions.swap(Arc::default()).end(ServiceError::new(
                ErrorCode::ServerDraining,
                "this node cannot serve; use another node",
            ));
        }
    }

    /// Never returns.
    pub(super) async fn end_refused_sessions(&self) {
        let mut changes = self.meta.account_changed();
        loop {
            for has_token in [false, true] {
                if let Err(why) = self.may_serve(has_token) {
                    self.sessions[usize::from(has_token)]
                        .swap(Arc::default())
                        .end(why);
                }
            }
            tokio::select! {
                biased;
                Ok(()) = changes.changed() => {}
                () = sleep(Duration::from_secs(1)), if matches!(self.account(), Ok(Some(_))) => {}
                else => std::future::pending().await,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Membership::*;
    use super::*;
    use crate::clusters::fixture::account;

    #[test]
    fn a_cluster_serves_only_while_it_can_trust_its_tokens_and_names() {
        assert_eq!(Membership::of(None, false, |_| true), Alone);
        for (location, standing, can_check_tokens, is_late, expected, serves) in [
            ("us", Standing::Joined, true, true, Home, true),
            ("us", Standing::Joined, false, false, NeedsTokens, false),
            ("us", Standing::Removed, true, false, Removed, false),
            ("eu", Standing::Joined, true, false, Joined, true),
            ("eu", Standing::Joined, true, true, PastGrace, false),
            ("eu", Standing::Joined, false, false, NeedsTokens, false),
            ("eu", Standing::Diverged, true, false, Diverged, true),
            ("eu", Standing::Diverged, true, true, PastGrace, false),
            ("eu", Standing::Detached, false, true, Detached, true),
            ("eu", Standing::Removed, false, true, Removed, false),
        ] {
            let account = Account {
                standing,
                ..account(location)
            };
            let found = Membership::of(Some(&account), can_check_tokens, |_| is_late);
            assert_eq!((found, found.serves()), (expected, serves));
            assert!(serves || found.problem().is_some());
        }
    }
}
