//! Forced recovery: makes one stopped node a cluster of one after the majority is lost for good.
//!
//! ```text
//!  look:       metadata ─► ask the members ─► read the stores ─► plan ─► report
//!  carry out:  fence ─► wait ─► seal ─► read the stores ─► plan ─► write segments ─► replace the metadata
//! ```
//!
//! The survivor may lack any number of log entries, so its metadata cannot say where the records are. An ordinary
//! takeover would skip the frames of streamlets and epochs that it does not know, and reuse their numbers. A recovery
//! therefore reads what the stores hold (`survey`), continues each known stream with it (`tiling`, `plan`), and moves
//! every record into segments (`rewrite`). Afterwards no stream is open, no chunk is needed, and each channel continues
//! far beyond every epoch that was used.
//!
//! Until the last step nothing is deleted and the survivor's metadata is unchanged, so a recovery can be interrupted and
//! repeated.

mod error;
pub mod fence;
mod first_start;
mod members;
mod plan;
mod report;
mod rewrite;
mod stores;
mod survey;
#[cfg(test)]
mod tests;
mod tiling;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use millrace_api::bug::{Bug, planted};
use millrace_api::id::NodeId;
use millrace_metadata::id::{ClusterId, DirectoryId};
use millrace_metadata::query::is_transient;
use millrace_raft::offline::{Founder, Survivor};
use millrace_wal::Claim;
use millrace_wal::claim::CLAIMS_PREFIX;
use tokio::time::sleep;

pub use self::error::RecoverError;
pub use self::first_start::FirstStart;
use self::plan::Plan;
pub use self::report::{Loss, Report, ZoneReport};
pub use crate::label::StreamLabel;
use millrace_server_base::config::{ClusterConfig, ExpressConfig};
use millrace_server_base::env::Env;
use millrace_server_channel::claims::check_stopped;

use self::stores::Reachable;
use self::survey::{ObjectCache, Survey};
use crate::restore::{Tokens, tokens};

/// How long the stores are watched for new chunks before the report.
const WATCH_FOR: Duration = Duration::from_secs(2);

/// Is told what the recovery is doing.
pub type Progress = Arc<dyn Fn(&str) + Send + Sync>;

/// The survivor's settings. The caller has locked its data directory.
pub struct Setup {
    pub data_dir: PathBuf,
    pub metadata_dir: PathBuf,
    pub zone_dir: PathBuf,
    pub cluster: ClusterConfig,
    pub store: Option<String>,
    pub express: Option<ExpressConfig>,
    /// The operator's word that this replica store is the only one left.
    pub zones_from: Option<u32>,
    /// A writer is never so many slots ahead of the first one that is not durable.
    pub window: u64,
    pub env: Env,
    pub progress: Progress,
}

/// The findings that the operator accepts.
#[derive(Debug, Clone, Copy)]
pub struct Accepted {
    pub loss: bool,
    pub live_majority: bool,
    /// Required if the survivor has access tokens, since it may have missed revocations.
    pub tokens: Option<Tokens>,
}

impl Accepted {
    pub const ALL: Self = Self {
        loss: true,
        live_majority: true,
        tokens: Some(Tokens::Keep),
    };
}

/// A recovery that has looked and has changed nothing yet.
pub struct Recovery {
    setup: Setup,
    survivor: Survivor,
    stores: Reachable,
    objects: ObjectCache,
    report: Report,
}

impl Recovery {
    /// `None` if this node is the only voter already. Blocks while it reads the metadata.
    pub async fn look(setup: Setup) -> Result<Option<Self>, RecoverError> {
        let node = setup.cluster.node;
        (setup.progress)("reading the metadata");
        let survivor = Survivor::open(&setup.metadata_dir, node)?;
        if survivor.identity.cluster != Some(ClusterId::of_name(&setup.cluster.name)) {
            return Err(RecoverError::OtherCluster(setup.cluster.name.clone()));
        }
        if survivor.members.configs == [BTreeSet::from([node.0])] {
            return Ok(None);
        }
        (setup.progress)("asking the other nodes");
        let others = members::without_majority(&setup, &survivor).await?;
        (setup.progress)("opening the stores");
        let stores = Reachable::open(&setup, &survivor).await?;
        check_stopped(node, &setup.data_dir, &stores.segments().stores).await?;
        let report = Report {
            cluster: setup.cluster.name.clone(),
            node,
            last_term: survivor.last.term,
            last_index: survivor.last.index,
            last_change_ms: survivor.last_change_ms()?,
            unconfirmed_entries: survivor.last.index - survivor.committed,
            lost_nodes: lost_nodes(&survivor, &stores).await?,
            running: others.running,
            silent: others.silent,
            zones: stores.zones.clone(),
            has_shared_store: stores.has_shared_fence,
            has_tokens: tokens::exist(&survivor.draft)?,
            ..Report::default()
        };
        let before = stores.chunk_ids().await?;
        let mut recovery = Self {
            setup,
            survivor,
            stores,
            objects: ObjectCache::default(),
            report,
        };
        recovery.plan().await?;
        sleep(WATCH_FOR).await;
        let mut losses = others.doubts;
        if !recovery.stores.chunk_ids().await?.is_subset(&before) {
            losses.insert(0, Loss::StillWriting);
        }
        let Self { survivor, report, .. } = &mut recovery;
        for node in report.lost_nodes.iter().copied() {
            if !survivor.members.nodes.contains_key(&node.0) && survivor.draft.reader().node(node)?.is_none()
            {
                losses.push(Loss::Unasked { node });
            }
        }
        losses.append(&mut report.losses);
        report.losses = losses;
        Ok(Some(recovery))
    }

    pub fn report(&self) -> &Report {
        &self.report
    }

    /// Fails if the report has a finding that is not accepted.
    pub fn check(&self, accepted: Accepted) -> Result<(), RecoverError> {
        for finding in &self.report.losses {
            match finding.is_sign_of_life() {
                true if !accepted.live_majority => return Err(RecoverError::MayBeAlive(finding.to_string())),
                false if !accepted.loss => return Err(RecoverError::Loss(finding.to_string())),
                _ => {}
            }
        }
        if self.report.has_tokens && accepted.tokens.is_none() {
            return Err(RecoverError::TokensUndecided);
        }
        Ok(())
    }

    /// Returns the report of what was done, which includes what other nodes wrote until they were fenced.
    pub async fn carry_out(mut self, accepted: Accepted) -> Result<Report, RecoverError> {
        self.check(accepted)?;
        let node = self.setup.cluster.node;
        if planted(Bug::RecoveryUnfenced) {
            self.report.lost_nodes.clear();
        }
        (self.setup.progress)("fencing the lost nodes");
        let segments = self.stores.segments();
        fence::claim(segments, &self.report.lost_nodes).await?;
        if self.stores.has_shared_fence {
            (self.setup.progress)("waiting for any fenced node that still runs to stop");
            sleep(fence::noticed_within(&self.setup.cluster.lease)).await;
        }
        // Of two survivors that recover at the same time, at least one finds the other's fence here.
        check_stopped(node, &self.setup.data_dir, &segments.stores).await?;
        fence::seal(&self.stores, &self.survivor, self.setup.window).await?;
        let plan = self.plan().await?;
        if let Some(first) = self.report.losses.first().filter(|_| !accepted.loss) {
            return Err(RecoverError::LossAfterFence(first.to_string()));
        }

        let Self {
            setup,
            survivor,
            stores,
            mut report,
            ..
        } = self;
        let index = plan.last_streamlet.0;
        report.kept_objects = plan.unrecovered.len() as u64;
        rewrite::apply(&setup, &stores, &survivor.draft, plan, &report.lost_nodes).await?;
        let applied = tokens::apply(&survivor.draft, accepted.tokens).await;
        applied.map_err(|error| RecoverError::Unusable(error.to_string()))?;
        (setup.progress)("writing the metadata");
        let founder = Founder {
            node,
            cluster: survivor.identity.cluster,
            // The lost nodes name the old directory in their calls, so these are turned away.
            directory: Some(DirectoryId(setup.env.random_u128())),
            address: setup.cluster.cluster_advertise.clone(),
        };
        let suffix = format!("-before-recovery-{}", setup.env.now_ms());
        let note = first_start::note(&setup, &survivor, &report)?;
        report.original = Some(survivor.replace(&founder, index, &suffix, &note)?);
        Ok(report)
    }

    /// Reads the stores, and brings the report up to date.
    async fn plan(&mut self) -> Result<Plan, RecoverError> {
        let survey = Survey::read(&self.setup, &self.survivor, &self.stores, &mut self.objects).await?;
        (self.setup.progress)("comparing the metadata with the stores");
        let mut plan = Plan::make(&self.survivor, &self.stores, survey).await?;
        self.report.is_behind = plan.is_behind;
        self.report.records = plan.records;
        self.report.losses = std::mem::take(&mut plan.losses);
        Ok(plan)
    }
}

/// Every other node that the metadata or the stores know of. Frontends and workers never return under the same ID.
async fn lost_nodes(survivor: &Survivor, stores: &Reachable) -> Result<BTreeSet<NodeId>, RecoverError> {
    let records = survivor.draft.reader().nodes()?;
    let mut nodes = stores.segments().list(CLAIMS_PREFIX, Claim::node_of).await?;
    nodes.extend(survivor.members.nodes.keys().copied().map(NodeId));
    nodes.extend(records.iter().map(|record| record.node));
    nodes.retain(|node| {
        let record = records.iter().find(|record| record.node == *node);
        *node != survivor.identity.node && !is_transient(*node, record)
    });
    Ok(nodes)
}
