//! Every request of `table`, through every transport, with every way to restrict a token.
//!
//! The least that a row needs must succeed. Anything less must be refused, and must change nothing. The same rows are
//! tested for their `limits`, their `effects` and their `revocation`.

mod coverage;
mod effects;
mod limits;
mod revocation;
mod scopes;
mod table;
mod trial;
mod world;

use std::cell::RefCell;
use std::net::SocketAddr;
use std::time::Duration;

use futures::{FutureExt, StreamExt, stream};
use millrace_api::access::{Names, Operation, Right, Scope};
use millrace_testkit::wait::{PATIENCE, eventually};
use reqwest::Method;
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use self::scopes::{Grant, Least, least, too_narrow, without};
use self::table::{PUBLIC, Reach, Request, Row, Setup, rows};
use self::world::{World, issue};
use crate::cell::is_forwarded;
use crate::http::access_tokens::{ROOT, node};
use crate::http::support::unique;
use crate::locations::{join, wait_until_refused};
use crate::rules::tokens::short_lived;
use crate::transport::*;

const AUDIT: &str = "the-audit";
const DENIED: &str = "permission_denied";

struct Checker {
    root: Caller,
    /// Has no token. All requests of rows are derived from it, so that it knows where they went.
    anybody: Caller,
    /// Callers whose token is not valid, and why.
    strangers: Vec<(&'static str, Caller)>,
    /// A member cluster, which learns of revocations a moment later.
    member: Option<Caller>,
    failures: RefCell<Vec<String>>,
}

#[tokio::test]
async fn every_request_needs_exactly_the_permissions_of_its_row() {
    let node = node(|settings| {
        settings.auth_metrics = Some(true);
        settings.audit = Some(AUDIT.parse().unwrap());
    });
    let member = is_forwarded().then(|| Caller::at(node.addr));
    let (checker, rows) = (&Checker::new(node.addr, member).await, rows());
    checker.check_all(&rows).await;
    checker.reserves_location_changes(node.owner).await;
    for path in PUBLIC {
        checker
            .anybody
            .ok(Call::Http(Method::GET, path, Value::Null))
            .await;
    }

    let mut failures = checker.failures.take();
    let has_row = |operation| rows.iter().any(|row| row.operations().contains(operation));
    failures.extend(
        Operation::ALL
            .iter()
            .filter(|it| !has_row(it))
            .map(|it| format!("{it} has no row")),
    );
    failures.extend(coverage::gaps(&node.url(), &checker.anybody.requested()).await);
    assert!(
        failures.is_empty(),
        "{} failures:\n{}",
        failures.len(),
        failures.join("\n")
    );
}

#[tokio::test]
async fn a_forwarded_request_needs_the_same_permissions() {
    let (home, member) = (
        node(|it| it.location = Some("local".into())),
        node(|it| (it.location, it.audit) = (Some("eu".into()), AUDIT.parse().ok())),
    );
    join(&home, "eu", &member).await;
    let mut rows = rows();
    rows.retain(|row| row.name != "node metrics");
    let (of_basins, of_account): (Vec<_>, _) = rows
        .into_iter()
        .partition(|row| row.reach[0] == Reach::Named && row.reach[2] != Reach::Named);
    Caller::at(home.addr)
        .with_token(ROOT)
        .ok(Call::SetLocation("eu"))
        .await;
    for (entry, rows) in [(&home, of_basins), (&member, of_account)] {
        let checker = Checker::new(entry.addr, Some(Caller::at(member.addr))).await;
        checker.check_all(&rows).await;
        assert!(
            checker.failures.borrow().is_empty(),
            "{}",
            checker.failures.borrow().join("\n")
        );
    }
}

/// The transports that differ in the row's request.
fn transports(row: &Row) -> Vec<Transport> {
    match row.request {
        Request::Call(_) | Request::Named(_) => CONTROL.into(),
        Request::Append(_) => [UNARY, APPEND_SESSIONS].concat(),
        Request::Read => ALL.into(),
        Request::Durable(_) => vec![Transport::Json, Transport::Protobuf],
    }
}

impl Checker {
    async fn new(addr: SocketAddr, member: Option<Caller>) -> Self {
        let caller = || Caller::at(addr).with(|it| it.waits_for_home = true);
        let (root, anybody) = (caller().with_token(ROOT), caller());
        let revoked = issue(&root, "revoked", &Scope::all().into()).await;
        root.ok(Call::RevokeToken("revoked".into())).await;
        let expired = short_lived(&root, json!({"id": "expired", "scope": Scope::all()}), 200).await;
        eventually("the token expires", async || {
            expired.call(Call::ListLocations).await.is_err()
        })
        .await;
        let strangers = vec![
            ("no token", anybody.clone()),
            ("an unknown token", anybody.with_token("made-up")),
            ("a revoked token", anybody.with_token(&revoked)),
            ("an expired token", expired),
        ];
        let failures = RefCell::default();
        Self {
            root,
            anybody,
            strangers,
            member,
            failures,
        }
    }

    async fn check_all(&self, rows: &[Row]) {
        let check = |row| async move {
            if let Some(panic) = panic_message(self.check(row)).await {
                self.fail(row, panic);
            }
        };
        stream::iter(rows).for_each_concurrent(16, check).await;
    }

    /// These two routes have no operation: one needs all permissions, and no token opens the other.
    async fn reserves_location_changes(&self, owner: SocketAddr) {
        let leave = || Call::Http(Method::POST, "/v1/account", json!({"action": "leave"}));
        for operation in Operation::ALL {
            let secret = issue(&self.root, &unique("almost"), &without(*operation)).await;
            self.anybody.with_token(&secret).refuses(leave(), DENIED).await;
        }
        self.anybody.refuses(leave(), "authn").await;
        // A forwarder is a member, which could leave.
        self.root.moved_to(owner).refuses(leave(), "invalid").await;
        self.anybody
            .with_token(ROOT)
            .refuses(
                Call::Http(Method::POST, "/v1/account/peer", json!("status")),
                "authn",
            )
            .await;
    }

    fn fail(&self, row: &Row, why: String) {
        self.failures.borrow_mut().push(format!("{}: {why}", row.name));
    }

    /// Sends the row's request, and expects `ok` or an error code. Returns whether the transport could send it.
    async fn expect(&self, world: &World<'_>, api: &Caller, expected: &str, case: &str) -> bool {
        let sent = async {
            loop {
                match world.send(api).boxed_local().await {
                    Err(refusal) if refusal.is_from_slow_home() => {}
                    outcome => return outcome,
                }
            }
        };
        let actual = match timeout(PATIENCE, sent).await {
            Ok(Ok(_)) => "ok".into(),
            Ok(Err(Refusal::Unsupported)) => return false,
            Ok(Err(Refusal::Code(code, _))) if code == expected => code,
            other => format!("{other:?}"),
        };
        if actual != expected {
            let transport = api.transport;
            self.fail(
                world.row,
                format!("through {transport:?} with {case}: expected {expected}, got {actual}"),
            );
        }
        true
    }

    async fn check(&self, row: &Row) {
        let mut usable = Vec::new();
        for transport in transports(row) {
            if self.allows(row, transport, Least::ExactNames).await {
                usable.push(transport);
            }
        }
        // The SDKs send the same requests as the others, so they skip the remaining ways to restrict a token.
        let plain = without_sdks(&usable);
        assert!(!plain.is_empty(), "no transport can send {}", row.name);
        for transport in &plain {
            self.allows(row, *transport, Least::Prefixes).await;
            self.allows(row, *transport, Least::Groups).await;
            if row.reach[1] == Reach::Named {
                self.allows(row, *transport, Least::AutoPrefix).await;
            }
        }

        let world = World::new(&self.root, row).await;
        let before = world.state().await;
        self.refuses_missing_operations(&world, &usable).await;
        for transport in &plain {
            self.refuses_invalid_tokens(&world, *transport).await;
        }
        self.refuses_narrow_scopes(&world, &plain).await;
        self.protects_the_audit(&world, &plain).await;
        self.confines_links(&world, &plain).await;
        let after = world.state().await;
        if after != before {
            self.fail(row, format!("a refused request changed {before:?} to {after:?}"));
        }

        // This shows that the comparison above would have noticed the request.
        self.expect(
            &world,
            &world.caller(&self.root, plain[0]),
            "ok",
            "the root token",
        )
        .await;
        if (world.state().await != before) != row.changes {
            self.fail(row, format!("`changes` is not {}", row.changes));
        }
    }

    async fn allows(&self, row: &Row, transport: Transport, way: Least) -> bool {
        let world = World::new(&self.root, row).await;
        let grant = least(row, way, world.names());
        let api = world
            .holder(&world.caller(&self.anybody, transport), &grant)
            .await;
        let is_sent = self.expect(&world, &api, "ok", &format!("{way:?}")).await;
        if way == Least::AutoPrefix {
            let unprefixed = world.root.on(&api.stream).call(Call::GetStream).await;
            unprefixed.refused("stream_not_found");
        }
        is_sent
    }

    async fn refuses_missing_operations(&self, world: &World<'_>, transports: &[Transport]) {
        for (index, operation) in world.row.operations().into_iter().enumerate() {
            let holder = world.holder(&self.anybody, &without(operation)).await;
            for transport in transports {
                let (mut api, case) = (world.caller(&holder, *transport), format!("all but {operation}"));
                self.expect(world, &api, DENIED, &case).await;
                if index < world.row.needs.len() && (index == 0 || !transport.is_grpc()) {
                    api.options.gate = Some(Gate::default());
                    self.expect(world, &api, DENIED, &format!("{case}, before the body"))
                        .await;
                }
            }
        }
    }

    async fn refuses_narrow_scopes(&self, world: &World<'_>, transports: &[Transport]) {
        for grant in too_narrow(world.row, world.names()) {
            let holder = world.holder(&self.anybody, &grant).await;
            for transport in transports {
                let api = world.caller(&holder, *transport);
                self.expect(
                    world,
                    &api,
                    DENIED,
                    &json!([grant.scope, grant.auto_prefix]).to_string(),
                )
                .await;
            }
        }
    }

    async fn refuses_invalid_tokens(&self, world: &World<'_>, transport: Transport) {
        for (case, stranger) in &self.strangers {
            self.expect(world, &world.caller(stranger, transport), "authn", case)
                .await;
        }

        let (id, gate) = (unique("leaked"), Gate::default());
        let secret = issue(&self.root, &id, &Scope::all().into()).await;
        let leaked = self.anybody.with_token(&secret);
        let api = world
            .caller(&leaked, transport)
            .with(|it| it.options.gate = Some(gate.clone()));
        let revoke = async {
            gate.reached.cancelled().await;
            self.root.ok(Call::RevokeToken(id)).await;
            if let Some(member) = &self.member {
                wait_until_refused(&member.with_token(&secret), "authn").await;
            }
            // A node trusts a token for 1 ms after looking it up.
            sleep(Duration::from_millis(2)).await;
            gate.opened.cancel();
            std::future::pending::<()>().await;
        };
        tokio::select! {
            _ = self.expect(world, &api, "authn", "a token that is revoked before the body") => {}
            () = revoke => {}
        }
    }

    /// Only operators read the audit basin, and nobody changes it.
    async fn protects_the_audit(&self, world: &World<'_>, transports: &[Transport]) {
        if world.row.reach[0] != Reach::Named || world.row.reach[2] == Reach::Named {
            return;
        }
        let tenant = Grant::from(Scope {
            access_tokens: Some(Names::Prefix("own".into())),
            ..Scope::all()
        });
        let tenant = world.holder(&self.anybody, &tenant).await;
        let writes = world.row.operations().iter().any(|it| it.right() == Right::Write);
        for transport in transports {
            let in_audit = |api| world.caller(api, *transport).in_basin(AUDIT).on("events");
            self.expect(world, &in_audit(&tenant), DENIED, "a tenant in the audit basin")
                .await;
            if writes {
                self.expect(world, &in_audit(&self.root), DENIED, "root in the audit basin")
                    .await;
            }
        }
    }

    /// A link allows plain reads of its stream while its token is valid, and nothing else.
    async fn confines_links(&self, world: &World<'_>, transports: &[Transport]) {
        let row = world.row;
        let link = async |world: &World<'_>, by: &Caller, transport| {
            let created = by
                .with(|it| it.options = Options::default())
                .ok(Call::CreateLink)
                .await;
            let link = created["path"].as_str().unwrap().split_once("link=").unwrap().1;
            world
                .caller(&self.anybody, transport)
                .with(|it| it.options.link = Some(link.into()))
        };
        let is_read = matches!(
            row.request,
            Request::Read | Request::Durable(Durable(Method::GET, ..))
        );
        // These two routes do not look for links.
        let ignores_links = matches!(
            row.request,
            Request::Call(Call::Http(_, "/metrics" | "/v1/cell", _))
        );
        for &transport in transports.iter().filter(|it| !it.is_grpc()) {
            if !is_read || row.has_stream_config || row.setup == Setup::Import {
                let api = link(world, &world.root, transport).await;
                self.expect(
                    world,
                    &api,
                    if ignores_links { "authn" } else { DENIED },
                    "a link",
                )
                .await;
                continue;
            }
            let other = link(world, &world.root.on("other"), transport).await;
            self.expect(world, &other, "authn", "a link to another stream")
                .await;

            let own = World::new(&self.root, row).await;
            let (id, grant) = (unique("linker"), least(row, Least::ExactNames, own.names()));
            let linker = own.root.with_token(&issue(&self.root, &id, &grant).await);
            let api = link(&own, &linker, transport).await;
            self.expect(&own, &api, "ok", "a link").await;
            self.root.ok(Call::RevokeToken(id)).await;
            self.expect(&own, &api, "authn", "a link of a revoked token")
                .await;
        }
    }
}
