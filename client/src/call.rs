//! A call: chooses a node, asks it, and decides what to do with its answer.

use std::sync::Arc;
use std::time::Duration;

use millrace_api::s2s::Compression;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tokio::time::{Instant, sleep, timeout};
use tonic::metadata::MetadataMap;
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

use crate::credentials::{Credentials, Token};
use crate::endpoints::{Endpoints, Node, Route};
use crate::error::Error;
use crate::retry::{Backoff, Budget, RetryPolicy, Safety};
use crate::transport::PoolKind;

/// The metadata field of a reply that names the node that serves the stream.
const OWNER: &str = "millrace-owner";

/// What all handles of a client share.
pub(crate) struct Shared {
    pub(crate) endpoints: Endpoints,
    pub(crate) policy: RetryPolicy,
    pub(crate) budget: Budget,
    /// Of one try, connecting included.
    pub(crate) request_timeout: Duration,
    pub(crate) compression: Compression,
    credentials: Credentials,
    rng: Mutex<StdRng>,
}

impl Shared {
    pub(crate) fn new(
        endpoints: Endpoints,
        policy: RetryPolicy,
        request_timeout: Duration,
        credentials: Credentials,
        compression: Compression,
        seed: u64,
    ) -> Self {
        Self {
            budget: Budget::new(policy.budget),
            rng: Mutex::new(StdRng::seed_from_u64(seed)),
            endpoints,
            policy,
            request_timeout,
            compression,
            credentials,
        }
    }

    pub(crate) fn random(&self) -> u64 {
        self.rng.lock().random()
    }

    pub(crate) fn backoff(&self) -> Backoff {
        Backoff::new(&self.policy, self.random())
    }

    /// For the next attempt.
    pub(crate) async fn token(&self) -> Result<Token, Error> {
        self.credentials.token(self.request_timeout).await
    }

    /// [`call_routed`](Self::call_routed) on any node, with the usual timeout.
    pub(crate) async fn call<M: Clone, T, F>(
        &self,
        safety: Safety,
        message: M,
        call: impl Fn(Channel, Request<M>) -> F,
    ) -> Result<T, Error>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        self.call_routed(None, safety, self.request_timeout, message, call)
            .await
    }

    /// Repeats a call until it succeeds, or until the policy ends it. `limit` is the time for each try. If an earlier
    /// try may have been applied, the error says so.
    pub(crate) async fn call_routed<M: Clone, T, F>(
        &self,
        route: Option<&Route>,
        safety: Safety,
        mut limit: Duration,
        message: M,
        call: impl Fn(Channel, Request<M>) -> F,
    ) -> Result<T, Error>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let mut backoff = self.backoff();
        let mut avoid = None;
        let mut maybe = false;
        let mut tries = 0;
        loop {
            tries += 1;
            let node = self.endpoints.pick(route, avoid.as_ref(), Instant::now());
            let error = match self.attempt(&node, limit, message.clone(), &call).await {
                Ok(response) => {
                    if tries == 1 {
                        self.budget.succeeded();
                    }
                    self.endpoints.succeeded(&node, route, owner(response.metadata()));
                    return Ok(response.into_inner());
                }
                Err(error) => error,
            };
            self.endpoints.failed(&node, route, &error, Instant::now());
            let is_free = tries == 1 && error.rejects_token();
            let again =
                safety.allows(&error) && tries < self.policy.attempts_max && (is_free || self.budget.take());
            if !again {
                return Err(if maybe { error.after_maybe() } else { error });
            }
            maybe |= safety != Safety::Read && error.may_have_happened();
            // A limit below the usual one is for trying another node soon, but the server may only be slow.
            if matches!(error, Error::Timeout(_)) && limit < self.request_timeout {
                limit = limit.saturating_add(limit / 2).min(self.request_timeout);
            }
            let pause = backoff.next(&error);
            tracing::debug!(%error, tries, ?pause, node = %node.uri(), "retrying request");
            avoid = error.blames_node().then_some(node);
            sleep(pause).await;
        }
    }

    async fn attempt<M, T, F>(
        &self,
        node: &Arc<Node>,
        limit: Duration,
        message: M,
        call: &impl Fn(Channel, Request<M>) -> F,
    ) -> Result<Response<T>, Error>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let token = self.token().await?;
        let place = self.endpoints.place(node, PoolKind::Calls);
        let answered = timeout(limit, call(place.channel, token.request(message))).await;
        answered
            .map_err(|_| Error::Timeout(limit))?
            .map_err(|status| token.failed(status.into()))
    }
}

/// The node that serves the stream, according to the reply.
pub(crate) fn owner(metadata: &MetadataMap) -> Option<&str> {
    metadata.get(OWNER)?.to_str().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Client;

    #[tokio::test(start_paused = true)]
    async fn a_short_limit_grows_after_a_timeout_but_not_beyond_the_usual_one() {
        let builder = Client::builder().endpoints(["http://127.0.0.1:1"]);
        let shared = builder.build().unwrap().shared;
        let usual = shared.request_timeout;
        for (takes, is_answered) in [(usual.mul_f64(0.9), true), (usual.mul_f64(1.1), false)] {
            let slow = |_, _| async move {
                sleep(takes).await;
                Ok(Response::new(()))
            };
            let called = shared.call_routed(None, Safety::Idempotent, usual.mul_f64(0.8), (), slow);
            assert_eq!(called.await.is_ok(), is_answered);
        }
    }
}
