//! Reports the audit events that a crash may have lost.
//!
//! A process opens a run in the metadata before its first change, and closes it when it has written its last event. A run
//! that outlives its process is reported as an `audit-gap`: by the node's next process, or by the leader once the node has
//! left the cluster. The run is removed only after that event is durable, so a further crash repeats the report.

use millrace_api::id::{Incarnation, NodeId};
use millrace_api::json::Rfc3339;
use millrace_metadata::command::SetAuditRun;
use millrace_metadata::record::AuditRun;
use millrace_metadata::version::Feature;
use millrace_raft::error::MetaError;
use millrace_raft::group::{Meta, Role};
use millrace_server_base::env::Env;

use super::{Actor, Audit, Detail, gap, other};

/// The run of this process. Does nothing until the cluster version has audit runs.
#[derive(Clone)]
pub struct Run {
    meta: Meta,
    own: AuditRun,
}

impl Run {
    pub fn new(meta: Meta, env: &Env) -> Self {
        let own = AuditRun {
            run: Incarnation(env.random_u128()),
            since_ms: env.now_ms(),
        };
        Self { meta, own }
    }

    /// On `Ok`, a crash will be reported. An unreported earlier run of this node stays, and covers this process too.
    pub async fn open(&self) -> Result<(), MetaError> {
        if self.meta.version()?.has(Feature::AuditRuns) && self.recorded()?.is_none() {
            self.set(self.meta.node(), self.own, true).await?;
        }
        Ok(())
    }

    /// Reports the runs whose processes have ended. Waits as long as the audit log cannot be written.
    pub async fn report_ended(&self, audit: &Audit) -> Result<(), MetaError> {
        if audit.is_on() {
            self.open().await?;
            if let Some(earlier) = self.recorded()?.filter(|run| *run != self.own)
                && report(audit, self.meta.node(), earlier).await
            {
                self.set(self.meta.node(), self.own, true).await?;
            }
        }
        if self.meta.metrics().role != Role::Leader {
            return Ok(());
        }
        // In this order, because a node joins before it opens its run.
        let (runs, members) = (self.runs()?, self.meta.members());
        for (node, run) in runs {
            if members.iter().all(|member| member.node != node) && report(audit, node, run).await {
                self.set(node, run, false).await?;
            }
        }
        Ok(())
    }

    /// Call it only after [`Audit::finish`] has succeeded.
    pub async fn close(&self) -> Result<(), MetaError> {
        if self.recorded()? == Some(self.own) {
            self.set(self.meta.node(), self.own, false).await?;
        }
        Ok(())
    }

    fn runs(&self) -> Result<Vec<(NodeId, AuditRun)>, MetaError> {
        Ok(self.meta.state().at_once(|view| view.audit_runs())?)
    }

    fn recorded(&self) -> Result<Option<AuditRun>, MetaError> {
        let own = self
            .runs()?
            .into_iter()
            .find(|(node, _)| *node == self.meta.node());
        Ok(own.map(|(_, run)| run))
    }

    async fn set(&self, node: NodeId, run: AuditRun, is_open: bool) -> Result<(), MetaError> {
        let AuditRun { run, since_ms } = run;
        let command = SetAuditRun {
            node,
            run,
            since_ms,
            is_open,
        };
        self.meta.propose(command).await
    }
}

/// Returns whether the run may be removed.
async fn report(audit: &Audit, node: NodeId, run: AuditRun) -> bool {
    let Some(shared) = audit.0.load_full() else {
        return true;
    };
    let detail = Detail::UncleanStop {
        of_node: node.0,
        since: Rfc3339(run.since_ms),
    };
    let event = shared.event(gap(Actor::default(), Some(detail)), other(), 1);
    shared.write(Some(event)).await
}
