//! Watches the nodes from outside: their memory, their exits, and what they log about leases, elections and channels.

use anyhow::{Context, ensure};

use super::report::Memory;
use crate::live::cluster::Cluster;
use crate::workload::Findings;

/// The wordings of a log message: this release's, then that of earlier releases if it differs.
type Wordings = &'static [&'static str];

/// Every cluster logs these while it starts.
const ELECTION: Wordings = &["this node leads the metadata group"];
const TAKEOVER: Wordings = &["took over the channel", "took the channel over"];

/// Log messages that must not appear after the start, and what they mean.
const ALARMS: [(Wordings, &str); 5] = [
    (ELECTION, "won an election"),
    (TAKEOVER, "took over a channel"),
    (
        &[
            "no leader has granted this node a lease",
            "no leader grants this node",
        ],
        "lost its lease",
    ),
    (
        &["its lease expired", "what it was granted has run out"],
        "expired a node",
    ),
    (&["panicked at"], "panicked"),
];

pub(super) struct Watch {
    nodes: Vec<Watched>,
    bound_mib: u64,
    findings: Findings,
}

struct Watched {
    pid: u32,
    memory: Memory,
    /// Length of its log when it had started.
    logged: usize,
}

impl Watch {
    /// Takes the present state of the nodes as idle, and caps their memory.
    ///
    /// The cap is `RLIMIT_DATA`, which counts mappings and not resident pages. It allows twice the bound, so it stops a node
    /// that grows without limit, while the verdict on the bound comes from the resident size.
    pub fn start(cluster: &Cluster, bound_mib: u64, findings: Findings) -> anyhow::Result<Self> {
        let (mut nodes, mut logs) = (Vec::new(), String::new());
        for node in 0..cluster.len() {
            let pid = cluster.pid(node).context("a node has exited")?;
            let sizes = status_mib(pid, "VmRSS:").zip(status_mib(pid, "VmData:"));
            let (idle_mib, data_mib) = sizes.with_context(|| format!("cannot read /proc/{pid}/status"))?;
            let cap_mib = data_mib + 2 * bound_mib;
            cap(pid, cap_mib << 20).context("cannot limit the memory of a node")?;
            let log = std::fs::read(cluster.log(node))?;
            logs.push_str(&String::from_utf8_lossy(&log));
            nodes.push(Watched {
                pid,
                memory: Memory {
                    node: node + 1,
                    idle_mib,
                    peak_mib: idle_mib,
                    bound_mib: idle_mib + bound_mib,
                    cap_mib,
                },
                logged: log.len(),
            });
        }
        for message in [ELECTION, TAKEOVER] {
            ensure!(
                says(&logs, message),
                "no node logged {message:?} at its start, so the logs cannot be judged; do not lower --log below info"
            );
        }
        Ok(Self {
            nodes,
            bound_mib,
            findings,
        })
    }

    /// Samples memory, and notes nodes that have exited or exceed the bound.
    pub fn sample(&mut self, cluster: &mut Cluster) {
        for fallen in cluster.fallen() {
            self.findings
                .add(format!("node {} exited: {}", fallen.node + 1, fallen.status));
        }
        for (node, Watched { pid, memory, .. }) in self.nodes.iter_mut().enumerate() {
            if !cluster.runs(node) {
                continue;
            }
            // The kernel's high-water mark also covers the time between samples.
            memory.peak_mib = memory
                .peak_mib
                .max(status_mib(*pid, "VmHWM:").unwrap_or_default());
            if memory.peak_mib > memory.bound_mib {
                self.findings.add(format!(
                    "the memory of node {} grew by more than {} MiB",
                    memory.node, self.bound_mib
                ));
            }
        }
    }

    pub fn read_logs(&self, cluster: &Cluster) -> anyhow::Result<()> {
        for (node, watched) in self.nodes.iter().enumerate() {
            let log = std::fs::read(cluster.log(node))?;
            let log = String::from_utf8_lossy(&log[watched.logged..]);
            for (message, meaning) in ALARMS {
                if let Some(line) = log.lines().find(|line| says(line, message)) {
                    self.findings.add(format!("node {} {meaning}: {line}", node + 1));
                }
            }
        }
        Ok(())
    }

    /// The largest heap of any node now.
    pub fn heap_mib(&self) -> u64 {
        let heaps = self.nodes.iter().filter_map(|it| status_mib(it.pid, "RssAnon:"));
        heaps.max().unwrap_or_default()
    }

    pub fn memory(&self) -> Vec<Memory> {
        self.nodes.iter().map(|watched| watched.memory).collect()
    }
}

fn says(text: &str, message: Wordings) -> bool {
    message.iter().any(|wording| text.contains(*wording))
}

pub(crate) fn status_mib(pid: u32, field: &str) -> Option<u64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let value = status.lines().find_map(|line| line.strip_prefix(field))?;
    let kib: u64 = value.split_whitespace().next()?.parse().ok()?;
    Some(kib / 1024)
}

#[cfg(target_os = "linux")]
pub(crate) fn cap(pid: u32, bytes: u64) -> anyhow::Result<()> {
    use rustix::process::{Pid, Resource, Rlimit, prlimit};

    let pid = Pid::from_raw(i32::try_from(pid)?).context("the process ID is 0")?;
    let limit = Rlimit {
        current: Some(bytes),
        maximum: Some(bytes),
    };
    prlimit(Some(pid), Resource::Data, limit)?;
    Ok(())
}

#[cfg(not(target_os = "linux"))]
pub(crate) fn cap(_: u32, _: u64) -> anyhow::Result<()> {
    anyhow::bail!("this needs Linux")
}
