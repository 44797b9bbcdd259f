//! The result of a run, as a table or as JSON.

use std::fmt;

use serde::Serialize;

use super::offender::Tally;

/// The result of a run.
#[derive(Debug, Default, Serialize)]
pub struct Report {
    /// Repeats the choices of the run.
    pub seed: u64,
    /// One for each kind and token.
    pub clients: Vec<Achieved>,
    /// The phases that ran. A run ends after the first with a finding.
    pub phases: Vec<Phase>,
    /// One for each node.
    pub memory: Vec<Memory>,
    /// What is wrong; empty if nothing is.
    pub findings: Vec<String>,
}

/// What one misbehaving client did in all phases.
#[derive(Debug, Serialize)]
pub struct Achieved {
    /// The kind of misbehavior.
    pub kind: String,
    /// `none`, `reader`, `writer` or `many`.
    pub token: &'static str,
    /// Its counts.
    #[serde(flatten)]
    pub tally: Tally,
}

/// A period in which one group of kinds ran, or all of them.
#[derive(Debug, Serialize)]
pub struct Phase {
    /// The group, `all`, or the script.
    pub name: &'static str,
    /// How long it took.
    pub seconds: u64,
    /// Successful appends, reads and probes of the tenant.
    pub tenant_steps: u64,
    /// The highest resident size of any node so far. For a script, the largest heap.
    pub peak_mib: u64,
}

/// The memory of one node.
#[derive(Debug, Clone, Copy, Serialize)]
pub struct Memory {
    /// Its ID.
    pub node: usize,
    /// Resident size before any client misbehaved.
    pub idle_mib: u64,
    /// Highest resident size.
    pub peak_mib: u64,
    /// Highest resident size that passes.
    pub bound_mib: u64,
    /// Its `RLIMIT_DATA`.
    pub cap_mib: u64,
}

impl fmt::Display for Phase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{:<9} {:>4} s, {} steps of the tenant, peak {} MiB",
            self.name, self.seconds, self.tenant_steps, self.peak_mib
        )
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "{:<30} {:<6} {:>11} {:>8} {:>9} {:>6}  responses",
            "kind", "token", "connections", "requests", "KiB sent", "cut"
        )?;
        for Achieved { kind, token, tally } in &self.clients {
            write!(
                f,
                "{kind:<30} {token:<6} {:>11} {:>8} {:>9} {:>6}",
                tally.connections,
                tally.requests,
                tally.bytes.div_ceil(1024),
                tally.cut
            )?;
            for (status, count) in &tally.responses {
                write!(f, "  {status}: {count}")?;
            }
            writeln!(f)?;
        }
        writeln!(f)?;
        for phase in &self.phases {
            writeln!(f, "{phase}")?;
        }
        for memory in &self.memory {
            writeln!(
                f,
                "node {}: idle {} MiB, peak {} MiB, bound {} MiB, RLIMIT_DATA {} MiB",
                memory.node, memory.idle_mib, memory.peak_mib, memory.bound_mib, memory.cap_mib
            )?;
        }
        for finding in &self.findings {
            writeln!(f, "WRONG: {finding}")?;
        }
        write!(f, "{} findings, seed {}", self.findings.len(), self.seed)
    }
}
