//! The clients and the operator of an account. They use only the HTTP API, mostly through a random node.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use anyhow::{Context, ensure};
use futures::future::try_join_all;
use millrace_api::error::ErrorCode;
use millrace_api::name::BasinName;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use tokio::time::sleep;

use super::{LOCATIONS, Site};
use crate::cluster::{HTTP_PORT, host};
use crate::findings::Findings;
use crate::network::Wires;
use crate::tenants::{Answer, Door, REFUSED, ROOT, WORTHLESS_AFTER};
use crate::trace::{self, Trace};

/// The prefix of the basins that clients delete.
pub const TEMPORARY: &str = "temporary-";
/// One basin for each location.
const PERMANENT: [&str; 2] = ["records-us", "records-eu"];
/// Longer than a node waits for another cluster's status.
const PATIENCE: Duration = Duration::from_secs(5);
const OPERATE: &str = "POST /v1/account";
const VALID_TOKENS: usize = 6;

pub struct Clients {
    pub wires: Wires,
    pub trace: Trace,
    pub findings: Findings,
    pub sites: Cell<[Site; 2]>,
    pub must_stop: Cell<bool>,
    pub requests: Cell<u64>,
    home: Cell<usize>,
    rng: RefCell<SmallRng>,
    /// IDs and secrets, oldest first.
    valid: RefCell<VecDeque<(String, String)>>,
    revoked: RefCell<Vec<Revoked>>,
    /// For each permanent basin, by the record's body.
    appends: [RefCell<BTreeMap<String, Append>>; 2],
}

#[derive(Clone)]
struct Revoked {
    id: String,
    secret: String,
    at: Duration,
    /// The home, or the member if it could not pass the revocation on.
    location: usize,
}

#[derive(Debug)]
enum Append {
    Acknowledged { seq_num: usize, at: Duration },
    NotApplied,
    Unknown,
}

impl Clients {
    pub fn new(seed: u64, wires: Wires, trace: Trace, findings: Findings) -> Self {
        Self {
            wires,
            trace,
            findings,
            sites: Cell::default(),
            must_stop: Cell::default(),
            requests: Cell::default(),
            home: Cell::default(),
            rng: RefCell::new(SmallRng::seed_from_u64(seed)),
            valid: RefCell::default(),
            revoked: RefCell::default(),
            appends: Default::default(),
        }
    }

    /// Each cluster brings a basin.
    pub async fn found_account(&self) -> anyhow::Result<()> {
        for (at, basin) in PERMANENT.iter().enumerate() {
            while !matches!(self.create(self.node(at), basin, at).await.status, 201 | 409) {
                self.pause().await;
            }
        }
        ensure!(self.join(self.sites.get()[1]).await, "the member was refused");
        Ok(())
    }

    /// Works until `must_stop` is set.
    pub async fn work(&self) {
        self.must_stop.set(false);
        let clients = (0..12).map(async |client| {
            while !self.must_stop.get() {
                // One stays with the home, so that the account keeps changing during a partition.
                match client {
                    0 => self.rotate_token(|| self.node(self.home.get())).await?,
                    1..4 => self.rotate_token(|| self.any_node()).await?,
                    4 => self.use_revoked_token().await?,
                    5..8 => self.move_name().await?,
                    _ => drop(self.append_tracked(self.any_node(), client % 2).await?),
                }
                self.pause().await;
            }
            anyhow::Ok(())
        });
        if let Err(wrong) = try_join_all(clients).await {
            self.findings.add(format!("locations: {wrong:#}"));
        }
    }

    /// Issues a token, uses it at once, and revokes the oldest.
    async fn rotate_token(&self, pick: impl Fn() -> u64) -> anyhow::Result<()> {
        let earlier = self.last_revoked(|it| it.location == self.home.get());
        let id = self.unique("t");
        let body = format!(r#"{{"id":"{id}","scope":{{"basins":{{"prefix":"none"}},"ops":["read"]}}}}"#);
        let issued = self.ask(pick(), "POST /v1/access-tokens", &body).await;
        if let Some(secret) = values(&issued, "access_token").next() {
            let node = pick();
            let is_accepted = self.accepts(node, secret).await;
            ensure!(
                is_accepted != Some(false),
                "node {node} refuses the new token {id}"
            );
            // A node that knows this token also knows the revocations before it.
            if let Some(earlier) = earlier.filter(|_| is_accepted.is_some()) {
                self.must_refuse(node, &earlier).await?;
            }
            self.valid.borrow_mut().push_back((id, secret.into()));
        }
        if self.valid.borrow().len() > VALID_TOKENS {
            self.revoke(pick(), ["", "?local=true"][self.draw(2)]).await;
        }
        Ok(())
    }

    async fn revoke(&self, node: u64, query: &str) {
        let Some((id, secret)) = self.valid.borrow_mut().pop_front() else {
            return;
        };
        let request = format!("DELETE /v1/access-tokens/{id}{query}");
        let location = match self.ask(node, &request, "").await.status {
            204 => self.home.get(),
            202 => 1 - self.home.get(),
            _ => return,
        };
        let at = trace::now();
        self.revoked.borrow_mut().push(Revoked {
            id,
            secret,
            at,
            location,
        });
    }

    /// The revoking cluster refuses a token once the grace of a cut-off node is over.
    async fn use_revoked_token(&self) -> anyhow::Result<()> {
        let location = self.draw(2);
        match self.last_revoked(|it| it.location == location && it.at + WORTHLESS_AFTER < trace::now()) {
            Some(token) => self.must_refuse(self.node(location), &token).await,
            None => Ok(()),
        }
    }

    fn last_revoked(&self, matches: impl Fn(&&Revoked) -> bool) -> Option<Revoked> {
        self.revoked.borrow().iter().rfind(matches).cloned()
    }

    async fn must_refuse(&self, node: u64, Revoked { id, secret, at, .. }: &Revoked) -> anyhow::Result<()> {
        let is_accepted = self.accepts(node, secret).await == Some(true);
        ensure!(!is_accepted, "node {node} accepts token {id}, revoked at {at:?}");
        Ok(())
    }

    /// `None` if the node cannot tell. The request is outside the token's scope, so it is not forwarded.
    async fn accepts(&self, node: u64, secret: &str) -> Option<bool> {
        let status = self.send(node, secret, "", REFUSED, "").await.status;
        matches!(status, 401 | 403).then_some(status == 403)
    }

    /// Creates a basin in both locations at once, deletes the winner, and creates it in the other location.
    async fn move_name(&self) -> anyhow::Result<()> {
        let name = self.unique(TEMPORARY);
        let create = async |at| self.create(self.any_node(), &name, at).await;
        let (us, eu) = tokio::join!(create(0), create(1));
        ensure!(
            (us.status, eu.status) != (201, 201),
            "both locations created {name}"
        );
        let Some(winner) = [us, eu].iter().position(|it| it.status == 201) else {
            return Ok(());
        };
        self.must_exist(&name, winner).await?;
        // After an unknown outcome, a late deletion could hit the next basin.
        if self.delete(self.any_node(), &name).await.status != 202 {
            return Ok(());
        }
        while !self.must_stop.get() {
            match create(1 - winner).await {
                it if it.status == 201 => return self.must_exist(&name, 1 - winner).await,
                it if code(&it) == Some(ErrorCode::ResourceAlreadyExists) => break,
                _ => self.pause().await,
            }
        }
        Ok(())
    }

    async fn must_exist(&self, name: &str, location: usize) -> anyhow::Result<()> {
        let node = self.any_node();
        let code = code(&self.append(node, name, "new").await);
        let is_missing = matches!(
            code,
            Some(ErrorCode::BasinNotFound | ErrorCode::BasinDeletionPending)
        );
        ensure!(
            !is_missing,
            "node {node} answers {code:?} for the new basin {name}"
        );
        let list = self.ask(node, &format!("GET /v1/basins?prefix={name}"), "").await;
        let is_listed = values(&list, "location").eq([LOCATIONS[location]]);
        ensure!(
            is_listed || list.status != 200,
            "{name} is listed as {}",
            list.body
        );
        Ok(())
    }

    /// Returns whether the append was acknowledged.
    async fn append_tracked(&self, node: u64, location: usize) -> anyhow::Result<bool> {
        let body = self.unique("r");
        let answer = self.append(node, PERMANENT[location], &body).await;
        let outcome = match values(&answer, "seq_num").next() {
            Some(it) => Append::Acknowledged {
                seq_num: it.parse()?,
                at: trace::now(),
            },
            None if code(&answer).is_some_and(|it| !it.may_have_happened()) => Append::NotApplied,
            None => Append::Unknown,
        };
        self.appends[location].borrow_mut().insert(body, outcome);
        Ok(answer.status == 200)
    }

    /// After the faults, every node serves both basins, accepts the valid tokens and refuses the revoked ones.
    pub async fn audit(&self) -> anyhow::Result<()> {
        let nodes = self.sites.get().map(Site::nodes).concat();
        for location in [0, 1] {
            for node in &nodes {
                while !self.append_tracked(*node, location).await? {
                    self.pause().await;
                }
            }
            self.check_records(location).await?;
        }
        self.revoke(self.any_node(), "").await;
        sleep(WORTHLESS_AFTER).await;
        let (valid, revoked) = (self.valid.borrow().clone(), self.revoked.borrow().clone());
        let checks = nodes.iter().map(async |node| {
            for tokens in revoked.rchunks(16) {
                try_join_all(tokens.iter().map(|it| self.must_refuse(*node, it))).await?;
            }
            for (id, secret) in &valid {
                ensure!(
                    self.accepts(*node, secret).await != Some(false),
                    "node {node} refuses token {id}"
                );
            }
            Ok(())
        });
        try_join_all(checks).await.map(drop)
    }

    async fn check_records(&self, location: usize) -> anyhow::Result<()> {
        let mut stored = BTreeMap::new();
        loop {
            let request = format!("GET /v1/streams/s/records?seq_num={}", stored.len());
            let page = self
                .send(self.any_node(), ROOT, PERMANENT[location], &request, "")
                .await;
            if page.status == 416 {
                break;
            }
            for body in values(&page, "body") {
                ensure!(
                    stored.insert(body.to_owned(), stored.len()).is_none(),
                    "record {body} is stored twice"
                );
            }
        }
        for (body, outcome) in self.appends[location].borrow().iter() {
            let found = stored.remove(body);
            let expected = match outcome {
                Append::Acknowledged { seq_num, .. } => Some(*seq_num),
                Append::NotApplied => None,
                Append::Unknown => found,
            };
            ensure!(
                found == expected,
                "record {body} was {outcome:?}, but is at {found:?}"
            );
        }
        ensure!(stored.is_empty(), "unexpected records: {stored:?}");
        Ok(())
    }

    /// A restored copy neither forwards nor mirrors, and cannot join while the original runs.
    pub async fn check_drill(&self, drill: Site) -> anyhow::Result<()> {
        let node = drill.nodes()[0];
        let Answer { status, body } = self.append(node, PERMANENT[1 - drill.location], "drill").await;
        ensure!(
            status == 404,
            "an append to the other location got {status} {body}"
        );
        self.rotate_token(|| self.any_node()).await?;
        let (id, secret) = self
            .valid
            .borrow()
            .back()
            .cloned()
            .context("no token was issued")?;
        ensure!(
            self.accepts(node, &secret).await == Some(false),
            "it does not refuse the new token {id}"
        );
        ensure!(!self.join(drill).await, "it has joined beside the original");
        Ok(())
    }

    /// A cluster that starts after it was replaced, and reaches the account, never serves.
    pub async fn check_replaced(&self, replaced: Site) -> anyhow::Result<()> {
        let checks = replaced.nodes().into_iter().map(async |node| {
            loop {
                let Answer { status, body } = self.append(node, PERMANENT[replaced.location], "late").await;
                ensure!(status != 200, "node {node} has acknowledged an append");
                if body.contains("removed from its account") {
                    return Ok(());
                }
                sleep(Duration::from_millis(100)).await;
            }
        });
        try_join_all(checks).await.map(drop)
    }

    /// Puts a restored cluster in place of its lost original. `clashes` are its basins whose names have moved since.
    pub async fn replace(
        &self,
        restored: Site,
        backup_began: Duration,
        clashes: &[BasinName],
    ) -> anyhow::Result<()> {
        let (mut sites, lost) = (self.sites.get(), restored.location);
        sites[lost] = restored;
        self.sites.set(sites);
        for outcome in self.appends[lost].borrow_mut().values_mut() {
            if matches!(outcome, Append::Acknowledged { at, .. } if *at >= backup_began) {
                *outcome = Append::Unknown;
            }
        }
        if self.home.replace(1 - lost) == lost {
            let answer = self.operate(self.node(1 - lost), r#""action":"promote""#).await;
            ensure!(answer.status == 200, "the promotion failed: {}", answer.body);
        }
        while !self.join(restored).await {
            for name in clashes {
                self.delete(self.node(lost), name).await;
            }
            self.pause().await;
        }
        Ok(())
    }

    async fn join(&self, site: Site) -> bool {
        let add = format!(
            r#""action":"add","location":"{}","url":"http://{}","home_url":"http://{}","plain":true"#,
            LOCATIONS[site.location],
            site.address(),
            self.sites.get()[self.home.get()].address()
        );
        let added = self.operate(self.node(self.home.get()), &add).await;
        let Some(code) = values(&added, "code").next().filter(|_| added.status == 200) else {
            return false;
        };
        let join = format!(r#""action":"join","code":"{code}""#);
        self.operate(site.nodes()[0], &join).await.status == 200
    }

    async fn operate(&self, node: u64, fields: &str) -> Answer {
        self.ask(node, OPERATE, &format!(r#"{{{fields},"confirm":true}}"#))
            .await
    }

    async fn create(&self, node: u64, name: &str, location: usize) -> Answer {
        let (location, config) = (LOCATIONS[location], r#"{"create_stream_on_append":true}"#);
        let body = format!(r#"{{"basin":"{name}","location":"{location}","config":{config}}}"#);
        self.ask(node, "POST /v1/basins", &body).await
    }

    async fn delete(&self, node: u64, name: &str) -> Answer {
        self.ask(node, &format!("DELETE /v1/basins/{name}"), "").await
    }

    async fn append(&self, node: u64, basin: &str, body: &str) -> Answer {
        let body = format!(r#"{{"records":[{{"body":"{body}"}}]}}"#);
        self.send(node, ROOT, basin, "POST /v1/streams/s/records", &body)
            .await
    }

    async fn ask(&self, node: u64, request: &str, body: &str) -> Answer {
        self.send(node, ROOT, "", request, body).await
    }

    /// The status is 0 without a complete response.
    async fn send(&self, node: u64, token: &str, basin: &str, request: &str, body: &str) -> Answer {
        self.requests.set(self.requests.get() + 1);
        let patience = if request == OPERATE {
            4 * PATIENCE
        } else {
            PATIENCE
        };
        let door =
            Door::new(self.wires.clone(), format!("{}:{HTTP_PORT}", host(node))).with_patience(patience);
        let header = if basin.is_empty() {
            String::new()
        } else {
            format!("s2-basin: {basin}\r\n")
        };
        let answer = door.ask_with(token, request, &header, body).await.ok();
        let answer = answer.filter(|it| it.body.ends_with('}') || matches!(it.status, 202 | 204));
        let answer = answer.unwrap_or_default();
        let (status, reply) = (answer.status, &answer.body);
        self.trace.line(&format!(
            "node {node}: {request} {basin} {body:.80}: {status} {reply:.200}"
        ));
        answer
    }

    fn node(&self, location: usize) -> u64 {
        let nodes = self.sites.get()[location].nodes();
        nodes[self.draw(nodes.len())]
    }

    fn any_node(&self) -> u64 {
        self.node(self.draw(2))
    }

    fn unique(&self, prefix: &str) -> String {
        format!("{prefix}{:012x}", self.draw(1 << 48))
    }

    fn draw(&self, below: usize) -> usize {
        self.rng.borrow_mut().random_range(0..below)
    }

    async fn pause(&self) {
        sleep(Duration::from_millis(self.draw(400) as u64)).await;
    }
}

/// The values of a key anywhere in a JSON response. They must be numbers, or strings without punctuation.
fn values<'a>(answer: &'a Answer, key: &str) -> std::vec::IntoIter<&'a str> {
    let key = format!("\"{key}\":");
    let values = answer
        .body
        .split(&key)
        .skip(1)
        .filter_map(|it| it.split([',', '}']).next());
    Vec::from_iter(values.map(|it| it.trim_matches('"'))).into_iter()
}

fn code(answer: &Answer) -> Option<ErrorCode> {
    let text = values(answer, "code").next()?;
    ErrorCode::ALL.iter().copied().find(|it| it.as_str() == text)
}
