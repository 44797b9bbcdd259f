//! The operator's side: finds a node that answers, and through it the leader.

mod calls;
mod error;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use async_trait::async_trait;
use futures::future::{BoxFuture, join_all};
use futures::stream::{FuturesUnordered, StreamExt};
use millrace_metadata::id::ClusterId;
use millrace_raft::group::{Blocking, GroupRuntime};
use millrace_raft::grpc::{Channel, Connect, Io, OperatorTransport};
use millrace_server_base::env::Env;
use millrace_server_base::socket;
use millrace_server_cluster::{Connector, read_tls};
use parking_lot::Mutex;
use tokio::net::UnixStream;
use tokio::time::{Instant, timeout_at};
use tonic::Status;

pub use self::calls::Call;
pub use self::error::{CallError, Failure};
use super::MESSAGE_BYTES_MAX;
use super::pb::{self, admin_client::AdminClient};
use super::status::ClusterStatus;
use crate::config::{ClusterConfig, TlsFiles};

/// The timeout of commands that have no time limit.
pub const NO_TIMEOUT: Duration = Duration::from_secs(365 * 24 * 3600);

/// Time for a node to describe the cluster.
pub(crate) const QUERY_TIMEOUT: Duration = Duration::from_secs(4);

/// Where a client connects, and with which credentials.
#[derive(Debug, Clone)]
pub struct Reach {
    pub cluster: String,
    /// Cluster addresses, or the absolute path of one socket. Never empty.
    pub nodes: Vec<String>,
    pub tls: Option<TlsFiles>,
}

impl Reach {
    /// For a node that calls other nodes of its cluster.
    pub(crate) fn peers(config: &ClusterConfig, nodes: Vec<String>) -> Self {
        let (cluster, tls) = (config.name.clone(), config.tls.clone());
        Self { cluster, nodes, tls }
    }

    /// The socket in a data directory, if the node is reached there.
    pub fn socket(&self) -> Option<&Path> {
        let path = Path::new(self.nodes.first()?);
        path.is_absolute().then_some(path)
    }
}

pub struct Client {
    transport: OperatorTransport,
    channels: Mutex<BTreeMap<String, Channel>>,
    reach: Reach,
    /// Addresses of members that nodes have named. They are asked if the given ones do not answer.
    learned: Mutex<BTreeSet<String>>,
    /// See [`Self::location_note`].
    location_note: Mutex<Option<String>>,
    /// The end of the command.
    pub deadline: Instant,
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
            location_note: Mutex::default(),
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

    /// Calls one node, and waits until the command's deadline.
    pub async fn ask<C: Call>(&self, address: &str, request: C) -> Result<C::Response, CallError> {
        self.ask_until(self.deadline, address, request).await
    }

    /// For calls that are answered at once, so that a silent node does not use up the time of the command.
    pub async fn query<C: Call>(&self, address: &str, request: C) -> Result<C::Response, CallError> {
        let deadline = self.deadline.min(Instant::now() + QUERY_TIMEOUT);
        self.ask_until(deadline, address, request).await
    }

    /// Queries the nodes concurrently.
    pub async fn query_each<'a, C: Call>(
        &self,
        nodes: impl Iterator<Item = &'a pb::Node>,
        request: C,
    ) -> Vec<(&'a pb::Node, Result<C::Response, CallError>)> {
        let query =
            async |node: &'a pb::Node| (node, self.query(&node.cluster_address, request.clone()).await);
        join_all(nodes.map(query)).await
    }

    async fn ask_until<C: Call>(
        &self,
        deadline: Instant,
        address: &str,
        request: C,
    ) -> Result<C::Response, CallError> {
        let response = timeout_at(deadline, self.call(address, request)).await;
        response.unwrap_or_else(|_| Err(CallError::new(Failure::Transient, "request timed out")))
    }

    /// Calls one node without a time limit.
    pub async fn call<C: Call>(&self, address: &str, request: C) -> Result<C::Response, CallError> {
        let origin = http::Uri::from_static("http://millrace.admin");
        let admin = AdminClient::with_origin(self.channel(address), origin);
        let call = request.send(admin.max_decoding_message_size(MESSAGE_BYTES_MAX));
        call.await.map_err(|status| self.error(&status))
    }

    /// Classifies a failure, such as one in a streamed response.
    pub fn error(&self, status: &Status) -> CallError {
        CallError::from_status(status, &self.reach)
    }

    /// Asks a member to add a node. Only this can fail with [`Failure::NewNodeUnreachable`].
    pub async fn add(
        &self,
        deadline: Instant,
        member: &str,
        request: &pb::AddRequest,
    ) -> Result<(), CallError> {
        let added = self.ask_until(deadline, member, request.clone()).await;
        added
            .map(drop)
            .map_err(|error| error.of_add(request, &self.reach))
    }

    /// The cluster as one node sees it.
    pub async fn describe(&self, address: &str) -> Result<pb::DescribeResponse, CallError> {
        let mut answer = self.query(address, pb::DescribeRequest {}).await?;
        *self.location_note.lock() = location_note(&answer.location, &answer.other_locations);
        if self.is_standalone() {
            // So that commands reach it as they reach a member of a cluster.
            for node in &mut answer.nodes {
                address.clone_into(&mut node.cluster_address);
            }
        }
        Ok(answer)
    }

    /// The [`location_note`] of the node that has answered last.
    pub fn location_note(&self) -> Option<String> {
        self.location_note.lock().clone()
    }

    /// The first of the given nodes that serves.
    ///
    /// # Errors
    ///
    /// If none does. The text says what may be wrong with each.
    pub async fn first(&self) -> anyhow::Result<String> {
        let mut silent = BTreeMap::new();
        for address in &self.reach.nodes {
            let error = match self.describe(address).await {
                Ok(answer) if answer.serving => return Ok(address.clone()),
                Ok(_) => CallError::new(Failure::Transient, "the node is starting or stopping"),
                Err(error) => error,
            };
            silent.insert(address.clone(), error);
        }
        anyhow::bail!(self.no_answer(&silent))
    }

    /// Whether a node has answered since the command began.
    pub fn has_seen(&self) -> bool {
        !self.learned.lock().is_empty()
    }

    /// Asks every node that was given or that another one names, until the leader has answered.
    ///
    /// # Errors
    ///
    /// If none answers. The text says what may be wrong with each.
    pub async fn status(&self) -> anyhow::Result<ClusterStatus> {
        let mut asked: Vec<String> = Vec::new();
        let mut asking = FuturesUnordered::<BoxFuture<'_, _>>::new();
        let mut answers = BTreeMap::new();
        let mut silent = BTreeMap::new();
        let mut next = self.reach.nodes.clone();
        next.extend(self.learned.lock().iter().cloned());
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
                    self.learned.lock().extend(next.iter().cloned());
                    let leads = answer.leads;
                    answers.insert(address, answer);
                    if leads {
                        break;
                    }
                }
                Some((address, Err(error))) => {
                    silent.insert(address, error);
                }
                None => break,
            }
        }
        let reasons = silent
            .iter()
            .map(|(address, error)| (address.clone(), error.to_string()));
        ClusterStatus::new(answers, reasons.collect()).with_context(|| self.no_answer(&silent))
    }

    fn no_answer(&self, silent: &BTreeMap<String, CallError>) -> String {
        let each: String = silent
            .iter()
            .map(|(address, error)| format!("\n  {address}: {error}"))
            .collect();
        let remedy = if silent.values().any(|error| error.kind == Failure::WrongCluster) {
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
        format!("failed to reach any node:{each}\n{remedy}")
    }
}

/// For a command that could be taken to cover the whole account.
pub fn location_note(own: &str, others: &[String]) -> Option<String> {
    let others = Some(others.join(", ")).filter(|it| !it.is_empty())?;
    Some(format!(
        "this command covers only location {own}; run it separately in {others}"
    ))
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
