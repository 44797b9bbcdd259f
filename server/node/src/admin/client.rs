//! The operator's side: finds a node that answers, and through it the leader.

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::time::Duration;

use anyhow::Context;
use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt};
use millrace_api::printable;
use millrace_raft::group::{Blocking, GroupRuntime};
use millrace_raft::grpc::{Channel, OperatorTransport};
use millrace_raft::identity::ClusterId;
use parking_lot::{Mutex, MutexGuard};
use tokio::time::{Instant, timeout_at};
use tonic::{Code, Response, Status};

use super::args::Reach;
use super::pb::{self, admin_client::AdminClient};
use crate::cluster::{Connector, read_tls};
use crate::env::Env;

/// Time for a node to describe the cluster.
const LOOK_TIMEOUT: Duration = Duration::from_secs(4);

/// Encoded bytes of an answer. A page of streams with the longest names is shorter.
const MESSAGE_BYTES_MAX: usize = 4 << 20;

pub struct Client {
    transport: OperatorTransport,
    channels: Mutex<BTreeMap<String, Channel>>,
    reach: Reach,
    /// Addresses of members that nodes have named. They are asked if the given ones do not answer.
    learned: Mutex<BTreeSet<String>>,
    /// The end of the command.
    pub deadline: Instant,
}

/// The answers of the nodes.
pub struct Seen {
    /// By their addresses.
    pub answers: BTreeMap<String, pb::DescribeResponse>,
    /// Why the others did not answer.
    pub silent: BTreeMap<String, String>,
    /// The address of the leader, or else of the node that knows most. It has answered.
    best: String,
}

impl Seen {
    /// `None` if nobody answered.
    pub fn new(
        answers: BTreeMap<String, pb::DescribeResponse>,
        silent: BTreeMap<String, String>,
    ) -> Option<Self> {
        let rank = |answer: &pb::DescribeResponse| {
            (
                answer.leads,
                answer.leader.is_some(),
                answer.term,
                answer.applied_index,
            )
        };
        let best = answers.iter().max_by_key(|(_, answer)| rank(answer));
        let best = best.map(|(address, _)| address.clone())?;
        Some(Self {
            answers,
            silent,
            best,
        })
    }

    pub fn best(&self) -> &pb::DescribeResponse {
        &self.answers[&self.best]
    }

    pub fn address(&self) -> &str {
        &self.best
    }

    /// Whether the leader has answered.
    pub fn has_leader(&self) -> bool {
        self.best().leads
    }

    pub fn node(&self, node: u64) -> Option<&pb::Node> {
        self.best().nodes.iter().find(|known| known.node == node)
    }
}

impl Client {
    pub fn new(reach: Reach, env: Env, timeout: Duration) -> anyhow::Result<Self> {
        let tls = reach.tls.as_ref().map(read_tls).transpose()?;
        let runtime = GroupRuntime::start(Blocking::Inline)?;
        let cluster = ClusterId::of_name(&reach.cluster);
        Ok(Self {
            transport: OperatorTransport::new(Connector(env), tls, cluster, runtime),
            channels: Mutex::default(),
            reach,
            learned: Mutex::default(),
            deadline: Instant::now() + timeout,
        })
    }

    fn channel(&self, address: &str) -> Channel {
        let mut channels = self.channels.lock();
        let made = || self.transport.channel(address);
        channels.entry(address.to_owned()).or_insert_with(made).clone()
    }

    pub fn admin(&self, address: &str) -> AdminClient<Channel> {
        let origin = http::Uri::from_static("http://millrace.admin");
        AdminClient::with_origin(self.channel(address), origin).max_decoding_message_size(MESSAGE_BYTES_MAX)
    }

    /// Asks one node, until the command's deadline.
    pub async fn ask<T, F>(
        &self,
        address: &str,
        call: impl FnOnce(AdminClient<Channel>) -> F,
    ) -> Result<T, Status>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        self.ask_until(self.deadline, address, call).await
    }

    /// Asks one node for what it knows at once. One that is silent does not use up the time of the command.
    pub async fn look_at<T, F>(
        &self,
        address: &str,
        call: impl FnOnce(AdminClient<Channel>) -> F,
    ) -> Result<T, Status>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let deadline = self.deadline.min(Instant::now() + LOOK_TIMEOUT);
        self.ask_until(deadline, address, call).await
    }

    async fn ask_until<T, F>(
        &self,
        deadline: Instant,
        address: &str,
        call: impl FnOnce(AdminClient<Channel>) -> F,
    ) -> Result<T, Status>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        match timeout_at(deadline, call(self.admin(address))).await {
            Ok(answer) => Ok(answer?.into_inner()),
            Err(_) => Err(Status::deadline_exceeded("request timed out")),
        }
    }

    /// The cluster as one node sees it.
    pub async fn describe(&self, address: &str) -> Result<pb::DescribeResponse, Status> {
        self.look_at(address, async |mut admin| {
            admin.describe(pb::DescribeRequest {}).await
        })
        .await
    }

    /// The first of the given nodes that serves.
    ///
    /// # Errors
    ///
    /// If none does. The text says what may be wrong with each.
    pub async fn first(&self) -> anyhow::Result<String> {
        let mut silent = BTreeMap::new();
        for address in &self.reach.nodes {
            match self.describe(address).await {
                Ok(answer) if answer.serving => return Ok(address.clone()),
                Ok(_) => silent.insert(address.clone(), "the node is starting or stopping".to_owned()),
                Err(status) => silent.insert(address.clone(), self.why(&status)),
            };
        }
        anyhow::bail!(no_answer(&silent))
    }

    /// Whether a node has answered since the command began.
    pub fn has_seen(&self) -> bool {
        !self.learned().is_empty()
    }

    fn learned(&self) -> MutexGuard<'_, BTreeSet<String>> {
        self.learned.lock()
    }

    /// Asks every node that was given or that another one names, until the leader has answered.
    ///
    /// # Errors
    ///
    /// If none answers. The text says what may be wrong with each.
    pub async fn look(&self) -> anyhow::Result<Seen> {
        let mut asked: Vec<String> = Vec::new();
        let mut asking = FuturesUnordered::<BoxFuture<'_, _>>::new();
        let mut answers = BTreeMap::new();
        let mut silent = BTreeMap::new();
        let mut next = self.reach.nodes.clone();
        next.extend(self.learned().iter().cloned());
        loop {
            for address in next.drain(..) {
                if !asked.contains(&address) {
                    asked.push(address.clone());
                    asking.push(Box::pin(async move {
                        let answer = self.describe(&address).await;
                        (address, answer)
                    }));
                }
            }
            match asking.next().await {
                Some((address, Ok(answer))) => {
                    let members = answer.nodes.iter().filter(|node| node.member);
                    next.extend(members.map(|node| node.cluster_address.clone()));
                    self.learned().extend(next.iter().cloned());
                    let leads = answer.leads;
                    answers.insert(address, answer);
                    if leads {
                        break;
                    }
                }
                Some((address, Err(status))) => {
                    silent.insert(address, self.why(&status));
                }
                None => break,
            }
        }
        let said = silent.clone();
        Seen::new(answers, silent).with_context(|| no_answer(&said))
    }

    /// Why a node gave no answer, and what the operator can do about it.
    pub fn why(&self, status: &Status) -> String {
        let said = said(status);
        let hint = match status.code() {
            Code::PermissionDenied if said.contains("cluster") => {
                format!(" (--cluster is {:?})", self.reach.cluster)
            }
            Code::Unimplemented => {
                " (check that this is the node's cluster address, not its HTTP API address)".into()
            }
            _ if said.contains("TLS:") => {
                " (use --cluster-plain if the node runs without TLS; otherwise check that the certificates \
                 belong to its cluster)"
                    .into()
            }
            _ if said.contains("no answer:") && self.reach.tls.is_none() => {
                " (if the node requires TLS, set --cluster-tls-ca, --cluster-tls-cert and --cluster-tls-key)"
                    .into()
            }
            _ if said.contains("no answer:") => " (the node may have rejected the client certificate)".into(),
            _ => String::new(),
        };
        said + &hint
    }
}

/// The message of the status, or that of its cause.
fn said(status: &Status) -> String {
    match (std::error::Error::source(status), status.message()) {
        (Some(source), _) => source.to_string(),
        (None, "") => format!("{:?}", status.code()),
        (None, message) => printable::line(message),
    }
}

fn no_answer(silent: &BTreeMap<String, String>) -> String {
    let each: Vec<String> = silent
        .iter()
        .map(|(address, why)| format!("\n  {address}: {why}"))
        .collect();
    format!(
        "failed to reach any node:{}\nPass the cluster address of a running node with --node (for \
         `millrace dev --nodes N`, the HTTP port + 1000). A standalone node (no --cluster-addr) has no \
         cluster address.",
        each.concat()
    )
}
