//! The operator's side: finds a node that answers, and through it the leader.

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context;
use async_trait::async_trait;
use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt};
use millrace_api::printable;
use millrace_metadata::id::ClusterId;
use millrace_raft::group::{Blocking, GroupRuntime};
use millrace_raft::grpc::{Channel, Connect, Io, OperatorTransport};
use millrace_server_base::env::Env;
use millrace_server_base::socket;
use millrace_server_cluster::{Connector, read_tls};
use parking_lot::{Mutex, MutexGuard};
use tokio::net::UnixStream;
use tokio::time::{Instant, timeout_at};
use tonic::{Response, Status};

use super::args::Reach;
use super::failure::CallFailure;
use super::pb::{self, admin_client::AdminClient};

/// The timeout of commands that have no time limit.
pub const NO_TIMEOUT: Duration = Duration::from_secs(365 * 24 * 3600);

/// Time for a node to describe the cluster.
const LOOK_TIMEOUT: Duration = Duration::from_secs(4);

/// Encoded bytes of an answer. A page of streams with the longest names is shorter.
pub(super) const MESSAGE_BYTES_MAX: usize = 4 << 20;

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
        let transport = match reach.socket() {
            Some(path) => OperatorTransport::new(Socket(path.to_owned()), None, cluster, runtime),
            None => OperatorTransport::new(Connector(env), tls, cluster, runtime),
        };
        Ok(Self {
            transport,
            channels: Mutex::default(),
            reach,
            learned: Mutex::default(),
            deadline: Instant::now() + timeout,
        })
    }

    /// Whether the node is reached through the socket in its data directory, where only a standalone node answers.
    pub fn is_standalone(&self) -> bool {
        self.reach.socket().is_some()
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
        let asked = self.look_at(address, async |mut admin| {
            admin.describe(pb::DescribeRequest {}).await
        });
        let mut answer = asked.await?;
        if self.is_standalone() {
            // So that commands reach it as they reach a member of a cluster.
            for node in &mut answer.nodes {
                address.clone_into(&mut node.cluster_address);
            }
        }
        Ok(answer)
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
                Ok(_) => silent.insert(
                    address.clone(),
                    Status::unavailable("the node is starting or stopping"),
                ),
                Err(status) => silent.insert(address.clone(), status),
            };
        }
        anyhow::bail!(self.no_answer(&silent))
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
                    silent.insert(address, status);
                }
                None => break,
            }
        }
        let reasons = silent
            .iter()
            .map(|(address, status)| (address.clone(), self.why(status)));
        Seen::new(answers, reasons.collect()).with_context(|| self.no_answer(&silent))
    }

    /// Why a node gave no answer, and what the operator can do about it.
    pub fn why(&self, status: &Status) -> String {
        let hint = match CallFailure::of(status) {
            CallFailure::WrongCluster => {
                format!(" (--cluster is {:?})", self.reach.cluster)
            }
            CallFailure::Unimplemented if self.is_standalone() => {
                return "the node is a member of a cluster, or its release does not support this command"
                    .into();
            }
            _ if self.is_standalone() => String::new(),
            CallFailure::Unimplemented => {
                " (check that this is the node's cluster address, not its HTTP API address, and that its \
                 release supports this command)"
                    .into()
            }
            CallFailure::TlsHandshake => {
                " (use --cluster-plain if the node runs without TLS; otherwise check that the certificates \
                 belong to its cluster)"
                    .into()
            }
            CallFailure::NoResponse if self.reach.tls.is_none() => {
                " (if the node requires TLS, set --cluster-tls-ca, --cluster-tls-cert and --cluster-tls-key)"
                    .into()
            }
            CallFailure::NoResponse => " (the node may have rejected the client certificate)".into(),
            CallFailure::Other => String::new(),
        };
        said(status) + &hint
    }

    fn no_answer(&self, silent: &BTreeMap<String, Status>) -> String {
        let each: Vec<String> = silent
            .iter()
            .map(|(address, status)| format!("\n  {address}: {}", self.why(status)))
            .collect();
        let mut failures = silent.values().map(CallFailure::of);
        let remedy = if failures.any(|failure| failure == CallFailure::WrongCluster) {
            "Pass the cluster's name with --cluster, or a node's --config."
        } else if self.is_standalone() {
            "For a standalone node, pass its --config or --data-dir and run this command as the node's user; \
             the node must be running and have a data directory. For a cluster, pass a node's --config, or \
             its cluster address with --node. With the Debian package: sudo -u millrace millrace COMMAND --config \
             /etc/millrace/millrace.toml"
        } else {
            "Pass the cluster address of a running node with --node (for `millrace dev --nodes N`, the HTTP \
             port + 1000). For a standalone node (no --cluster-addr), pass its --data-dir."
        };
        format!("failed to reach any node:{}\n{remedy}", each.concat())
    }
}

/// Connects to the socket in a data directory, whatever the address.
struct Socket(PathBuf);

#[async_trait]
impl Connect for Socket {
    async fn connect(&self, _: &str) -> io::Result<Box<dyn Io>> {
        let (address, _dir) = socket::address(&self.0)?;
        Ok(Box::new(UnixStream::connect(address).await?))
    }
}

/// The message of the status, or that of its cause.
pub(crate) fn said(status: &Status) -> String {
    match (std::error::Error::source(status), status.message()) {
        (Some(source), _) => source.to_string(),
        (None, "") => format!("{:?}", status.code()),
        (None, message) => printable::line(message),
    }
}
