//! The processes that come and go: workers and caches.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use anyhow::Context;
use tokio::time::Instant;

use crate::live::cluster::Cluster;
use crate::live::ports::Ports;
use crate::live::process::{Process, Signal};

/// The Helm chart's grace period.
const STOPS_WITHIN: Duration = Duration::from_secs(60);

/// The processes of one role. They are killed when this is dropped.
pub struct Fleet {
    role: &'static str,
    pub running: Vec<Member>,
    /// With the time of their SIGTERM.
    stopping: Vec<(Member, Instant)>,
    pub started: usize,
    /// Kept to the end, so that no later process gets the address of an earlier one.
    ports: Vec<Ports>,
}

pub struct Member {
    pub name: String,
    pub zone: usize,
    pub http: SocketAddr,
    /// Appends that its channels had taken at the last look.
    pub appends: f64,
    /// Whether they took any since the look before.
    pub is_busy: bool,
    process: Process,
}

impl Fleet {
    pub fn new(role: &'static str) -> Self {
        Self {
            role,
            running: Vec::new(),
            stopping: Vec::new(),
            started: 0,
            ports: Vec::new(),
        }
    }

    /// Processes, including those that are stopping.
    pub fn processes(&self) -> usize {
        self.running.len() + self.stopping.len()
    }

    /// Starts one in the first of `zones` zones that has the fewest. Does not wait until it serves.
    pub fn start(&mut self, cluster: &Cluster, zones: usize) -> anyhow::Result<()> {
        let members_in = |zone: &usize| self.running.iter().filter(|it| it.zone == *zone).count();
        let zone = (0..zones).min_by_key(members_in).context("there is no zone")?;
        self.started += 1;
        let name = format!("{}-{}", self.role, self.started);
        let ports = Ports::reserve(2).with_context(|| format!("no ports for {name}"))?;
        let [http, peer] = [ports[0], ports[1]].map(|port| SocketAddr::from((Ipv4Addr::LOCALHOST, port)));
        self.ports.push(ports);
        let process = cluster.joiner(self.role, &name, zone, http, peer)?;
        self.running.push(Member {
            name,
            zone,
            http,
            appends: 0.0,
            is_busy: false,
            process,
        });
        Ok(())
    }

    /// Sends SIGTERM to the running member at this index. [`Fleet::reap`] sees to its end.
    pub fn stop(&mut self, index: usize) -> anyhow::Result<()> {
        let member = self.running.remove(index);
        member.process.signal(Signal::TERM)?;
        self.stopping.push((member, Instant::now()));
        Ok(())
    }

    /// Sends SIGKILL to the running member at this index, and returns its name.
    pub async fn kill(&mut self, index: usize) -> anyhow::Result<String> {
        let mut member = self.running.remove(index);
        member.process.kill().await?;
        Ok(member.name)
    }

    /// Forgets the processes that have ended, and returns what was wrong with their ends.
    pub fn reap(&mut self) -> Vec<String> {
        let mut findings = Vec::new();
        self.running.retain_mut(|member| {
            let Some(status) = member.process.status() else {
                return true;
            };
            findings.push(format!("{} ended by itself: {status}", member.name));
            false
        });
        self.stopping.retain_mut(|(member, since)| {
            let name = &member.name;
            match member.process.status() {
                Some(status) if status.success() => {}
                Some(status) => findings.push(format!("{name} stopped with {status}")),
                _ if since.elapsed() < STOPS_WITHIN => return true,
                _ => findings.push(format!("{name} did not stop within {STOPS_WITHIN:?}")),
            }
            false
        });
        findings
    }
}
