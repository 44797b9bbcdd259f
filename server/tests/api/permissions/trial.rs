//! One row through one transport, with a basin and a token of its own.

use std::time::Duration;

use futures::{FutureExt, StreamExt, stream};
use millrace_api::access::Scope;
use millrace_testkit::http_client;
use tokio::time::{sleep, timeout};

use super::table::{Effect, Request, Row, Setup};
use super::transports;
use super::world::{World, issue};
use crate::http::support::{TestNode, unique};
use crate::transport::*;

/// Allows for a busy machine. A request that ignores a revocation waits longer, or gets another answer.
const REVOCATION_TIMEOUT: Duration = Duration::from_secs(8);

pub struct Trial<'a> {
    pub world: World<'a>,
    /// Has every permission.
    pub api: Caller,
    pub token: String,
}

/// Every row with each of its transports, except the SDKs, which retry.
pub fn pairs<'a>(rows: impl IntoIterator<Item = &'a Row>) -> Vec<(&'a Row, Transport)> {
    let of_row = |row| {
        without_sdks(&transports(row))
            .into_iter()
            .map(move |it| (row, it))
    };
    let can_send = |(row, transport): &(&Row, Transport)| match (row.setup, &row.request) {
        (Setup::Writer, _) => *transport == Transport::GrpcSession,
        (Setup::Import, _) | (_, Request::Call(Call::Http(..))) => !transport.is_grpc(),
        _ => true,
    };
    rows.into_iter().flat_map(of_row).filter(can_send).collect()
}

pub fn is_session(row: &Row, transport: Transport) -> bool {
    match row.request {
        Request::Append(_) => APPEND_SESSIONS.contains(&transport),
        Request::Read => READ_SESSIONS.contains(&transport),
        _ => row.has(Effect::Session),
    }
}

/// `ok` or the error code. `None` if the transport cannot send the request.
pub fn code<T>(result: Result<T>) -> Option<String> {
    match result {
        Ok(_) => Some("ok".into()),
        Err(Refusal::Unsupported) => None,
        Err(Refusal::Code(code, _)) => Some(code),
        Err(other) => Some(format!("{other:?}")),
    }
}

/// The values of counters without labels.
pub async fn counters<const N: usize>(node: &TestNode, names: [&str; N]) -> [u64; N] {
    let response = http_client::new().get(node.metrics_url()).send().await;
    let text = response.unwrap().text().await.unwrap();
    names.map(|name| {
        let name = format!("millrace_{name}_total ");
        text.lines()
            .find_map(|line| line.strip_prefix(&name))
            .unwrap()
            .parse()
            .unwrap()
    })
}

/// Runs `check` on so many trials at a time, and reports all failures together.
pub async fn check_all(trials: &[Trial<'_>], at_once: usize, check: impl AsyncFn(usize, &Trial<'_>)) {
    let check = &check;
    let run = |index: usize| async move {
        let trial = &trials[index];
        let why = panic_message(check(index, trial)).await?;
        Some(format!(
            "{} through {:?}: {why}",
            trial.world.row.name, trial.api.transport
        ))
    };
    let results: Vec<_> = stream::iter(0..trials.len())
        .map(run)
        .buffer_unordered(at_once)
        .collect()
        .await;
    let failures: Vec<_> = results.into_iter().flatten().collect();
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

impl<'a> Trial<'a> {
    pub async fn all(root: &Caller, pairs: impl IntoIterator<Item = (&'a Row, Transport)>) -> Vec<Self> {
        let new = |(row, transport)| async move {
            let (world, token) = (World::new(root, row).await, unique("trial"));
            let secret = issue(root, &token, &Scope::all().into()).await;
            let api = world.caller(&root.with_token(&secret), transport);
            Self { world, api, token }
        };
        stream::iter(pairs).map(new).buffered(32).collect().await
    }

    pub async fn send(&self, api: &Caller) -> Option<String> {
        code(self.world.send(api).boxed_local().await)
    }

    /// Revokes the token while `request` waits.
    pub async fn revoked_during<T>(&self, request: impl Future<Output = T>) -> T {
        let mut request = request.boxed_local();
        let revoke = async {
            // Time to reach the wait. A slower request is refused on arrival, which is right too.
            sleep(Duration::from_millis(500)).await;
            self.world.root.ok(Call::RevokeToken(self.token.clone())).await;
        };
        tokio::select! {
            answer = &mut request => return answer,
            () = revoke => {}
        }
        timeout(REVOCATION_TIMEOUT, request)
            .await
            .expect("the revocation ends the request")
    }
}

#[track_caller]
pub fn expect(actual: Option<String>, expected: &str, case: &str) {
    assert!(
        actual.as_ref().is_none_or(|it| it == expected),
        "{case}: expected {expected}, got {actual:?}"
    );
}
