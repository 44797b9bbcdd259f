//! Applies the entries of the init file. None can keep the node from starting, because what is in an entry's way often
//! passes only while the node runs: a deletion finishes, or a client frees a name or a quota.
//!
//! An entry that fails is retried in the background until it succeeds. One that has succeeded is never applied again.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use millrace_api::config::{BasinConfig, Named, StreamConfig};
use millrace_api::error::ErrorCode;
use millrace_api::name::{BasinName, StreamName};
use millrace_metadata::record::watch::Watch;
use millrace_raft::error::MetaError;
use millrace_raft::group::Meta;
use millrace_server_base::error::ServiceError;
use millrace_server_base::patience::MayPass;
use millrace_server_base::prefixes;
use millrace_server_base::shared_settings::SharedSettings;
use millrace_server_maintenance::runner::{BackgroundTask, Round, RoundResult};
use millrace_server_service::context::RequestContext;
use millrace_server_service::operations::Frontend;
use millrace_server_service::operations::types::{CreateBasin, ProvisionOutcome};
use millrace_server_service::watches::Watches;
use tokio::time::{Instant, sleep, timeout};

use super::{Basin, Declaration};

/// How long a start repeats an entry that fails with temporary errors, as during an election.
const START_RETRY_FOR: Duration = Duration::from_secs(20);
/// The pause between rounds doubles, because each refused entry is a command in the metadata log.
const PAUSE_MIN: Duration = Duration::from_millis(200);
const PAUSE_MAX: Duration = Duration::from_secs(10);

struct Entry {
    basin: BasinName,
    kind: Kind,
    /// The code of the last error that was logged.
    logged: Option<&'static str>,
}

enum Kind {
    /// The declared configuration, and the one for creating the basin.
    Basin(Option<Named<BasinConfig>>, Named<BasinConfig>),
    Stream(StreamName, Named<StreamConfig>, Option<Watch>),
}

/// How many entries had each outcome.
#[derive(Debug, Default)]
pub struct Applied {
    pub created: usize,
    pub updated: usize,
    pub unchanged: usize,
}

/// The entries that are still to be applied, in the order of the file.
pub struct Pending {
    frontend: Arc<Frontend>,
    settings: SharedSettings,
    meta: Meta,
    entries: Vec<Entry>,
    pause: Duration,
}

impl Pending {
    pub fn new(
        declaration: Declaration,
        frontend: Arc<Frontend>,
        settings: SharedSettings,
        meta: Meta,
    ) -> Self {
        let mut entries = Vec::new();
        for basin in declaration.basins {
            let streams = basin.streams.into_iter();
            let streams = streams.map(|(name, config, watch)| Kind::Stream(name, config, watch));
            let mut initial = basin.config.clone().unwrap_or_default();
            if declaration.keeps_records {
                initial.config = initial.config.keeping_records();
            }
            let kinds = std::iter::once(Kind::Basin(basin.config, initial)).chain(streams);
            entries.extend(kinds.map(|kind| Entry {
                basin: basin.name.clone(),
                kind,
                logged: None,
            }));
        }
        Self {
            frontend,
            settings,
            meta,
            entries,
            pause: PAUSE_MIN,
        }
    }

    pub fn count(&self) -> usize {
        self.entries.len()
    }

    /// The first round, before the node serves.
    pub async fn apply_at_start(&mut self) -> Applied {
        self.apply(Some(START_RETRY_FOR), &Round::default()).await
    }

    /// Since the start, a voter with another file may have created what an entry names.
    fn drop_contested(&mut self) -> Result<(), MetaError> {
        for at in (0..self.entries.len()).rev() {
            let name = self.entries[at].basin.clone();
            let (config, streams) = match &self.entries[at].kind {
                Kind::Basin(config, _) => (config.clone(), Vec::new()),
                Kind::Stream(name, config, watch) => {
                    (None, vec![(name.clone(), config.clone(), watch.clone())])
                }
            };
            let mut alone = Declaration {
                basins: vec![Basin {
                    name,
                    config,
                    streams,
                }],
                keeps_records: false,
            };
            alone.drop_contested(&self.settings, &self.meta)?;
            let left = alone.basins.remove(0);
            if let Kind::Basin(config, _) = &mut self.entries[at].kind {
                *config = left.config;
            } else if left.streams.is_empty() {
                self.entries.remove(at);
            }
        }
        Ok(())
    }

    /// Tries each entry. With `retry_for`, the round gives up at the first one whose temporary errors last that long,
    /// since all others may take as long to fail.
    async fn apply(&mut self, retry_for: Option<Duration>, round: &Round) -> Applied {
        let frontend = &*self.frontend;
        let (mut applied, mut is_home_down) = (Applied::default(), false);
        // A stream shares the fate of its basin's entry, whose defaults it needs.
        let (mut waiting, mut skipped) = (BTreeSet::new(), BTreeSet::new());
        let mut entries = std::mem::take(&mut self.entries).into_iter();
        for mut entry in entries.by_ref() {
            let is_basin = matches!(entry.kind, Kind::Basin(..));
            let needs_home = is_basin && is_missing_from_account(frontend, &entry.basin);
            if skipped.contains(&entry.basin) {
                continue;
            }
            if waiting.contains(&entry.basin) || (needs_home && is_home_down) {
                round.postpone(1);
                waiting.insert(entry.basin.clone());
                self.entries.push(entry);
                continue;
            }
            if entry.awaits_upgrade(frontend).await {
                round.postpone(1);
                self.entries.push(entry);
                continue;
            }
            // The home may be down, or need this node to serve.
            let retry_for = retry_for.filter(|_| !needs_home);
            match entry.retry(frontend, retry_for.unwrap_or_default()).await {
                Ok(Some(ProvisionOutcome::Created)) => applied.created += 1,
                Ok(Some(ProvisionOutcome::Updated)) => applied.updated += 1,
                Ok(Some(ProvisionOutcome::Noop)) => applied.unchanged += 1,
                Ok(None) => skipped.extend(is_basin.then_some(entry.basin)),
                Err(error) => {
                    entry.report(&error, round);
                    waiting.extend(is_basin.then(|| entry.basin.clone()));
                    self.entries.push(entry);
                    is_home_down |= needs_home && error.may_pass();
                    if retry_for.is_some() && error.may_pass() {
                        break;
                    }
                }
            }
        }
        self.entries.extend(entries);
        applied
    }
}

#[async_trait]
impl BackgroundTask for Pending {
    const NAME: &'static str = "init-file";

    async fn wait(&mut self) {
        if self.entries.is_empty() {
            std::future::pending::<()>().await;
        }
        // A queue that waits for an upgrade misses the records before its creation.
        let version = self.meta.version().ok();
        let finalized = async {
            while self.meta.version().ok() == version {
                sleep(PAUSE_MIN).await;
            }
        };
        let _ = timeout(self.pause, finalized).await;
        self.pause = (self.pause * 2).min(PAUSE_MAX);
    }

    async fn run(&mut self, round: &Round) -> RoundResult {
        self.drop_contested()?;
        self.apply(None, round).await;
        if self.entries.is_empty() {
            tracing::info!("applied the rest of the init file");
        }
        Ok(())
    }
}

impl Entry {
    /// Whether it is a watch or queue that the cluster's version lacks. That is no failure, since finalizing takes days.
    async fn awaits_upgrade(&mut self, frontend: &Frontend) -> bool {
        const WHY: &str = "upgrade";
        let Kind::Stream(stream, _, Some(watch)) = &self.kind else {
            return false;
        };
        let awaits = Watches::of(frontend).supports(watch).await == Ok(false);
        if awaits && self.logged.replace(WHY) != Some(WHY) {
            let (basin, kind) = (&self.basin, watch.kind());
            let advice = if watch.is_queue() {
                "; to handle earlier records, then run `millrace seek BASIN/QUEUE --from-start`"
            } else {
                ""
            };
            tracing::warn!(%basin, %stream, "this {kind} of the init file will be created when the upgrade is finalized{advice}");
        }
        awaits
    }

    async fn retry(
        &self,
        frontend: &Frontend,
        limit: Duration,
    ) -> Result<Option<ProvisionOutcome>, ServiceError> {
        let deadline = Instant::now() + limit;
        loop {
            let done = match &self.kind {
                Kind::Basin(config, initial) => {
                    ensure_basin(frontend, &self.basin, config.clone(), initial.clone()).await
                }
                Kind::Stream(name, config, watch) => {
                    ensure_stream(frontend, &self.basin, name, config.clone(), watch.clone()).await
                }
            };
            match done {
                Err(error) if error.may_pass() && Instant::now() < deadline => sleep(PAUSE_MIN).await,
                done => return done,
            }
        }
    }

    fn report(&mut self, error: &ServiceError, round: &Round) {
        let entry = match &self.kind {
            Kind::Basin(..) => self.basin.to_string(),
            Kind::Stream(name, ..) => format!("{}/{name}", self.basin),
        };
        round.fail(1, format_args!("{entry}: {error}"));
        if self.logged.replace(error.kind()) == Some(error.kind()) {
            return;
        }
        let is_deleting = matches!(
            error.code(),
            Some(ErrorCode::BasinDeletionPending | ErrorCode::StreamDeletionPending)
        );
        if is_deleting || error.may_pass() {
            tracing::warn!(entry, %error, "cannot apply this entry of the init file yet; will retry");
        } else {
            tracing::error!(entry, %error, "failed to apply this entry of the init file; serving without it, and retrying");
        }
    }
}

/// Whether this cluster belongs to an account and lacks the basin, which then only the home can grant.
fn is_missing_from_account(frontend: &Frontend, basin: &BasinName) -> bool {
    matches!(frontend.clusters.account(), Ok(Some(_))) && frontend.clusters.owns(basin) != Ok(true)
}

/// `None` if the basin is skipped, with its streams.
async fn ensure_basin(
    frontend: &Frontend,
    basin: &BasinName,
    config: Option<Named<BasinConfig>>,
    initial: Named<BasinConfig>,
) -> Result<Option<ProvisionOutcome>, ServiceError> {
    if frontend.audit().is_in(basin) {
        tracing::warn!(
            %basin,
            "ignoring the init file's entry for the audit basin; to change its retention, set audit-retention"
        );
        return Ok(None);
    }
    let ctx = RequestContext::internal();
    let request = |config| CreateBasin {
        config,
        in_this_cluster: true,
        ..CreateBasin::default()
    };
    match frontend.create_basin(ctx, basin.clone(), request(initial)).await {
        Err(error) if error.code() == Some(ErrorCode::ResourceAlreadyExists) => {}
        created => return created.map(|it| Some(it.outcome)),
    }
    if is_missing_from_account(frontend, basin) {
        tracing::warn!(%basin, "skipping this basin of the init file, because another location has it");
        return Ok(None);
    }
    match config {
        Some(config) => Ok(Some(
            frontend
                .ensure_basin(ctx, basin.clone(), request(config))
                .await?
                .outcome,
        )),
        None => Ok(Some(ProvisionOutcome::Noop)),
    }
}

/// `None` if the stream is skipped.
async fn ensure_stream(
    frontend: &Frontend,
    basin: &BasinName,
    stream: &StreamName,
    config: Named<StreamConfig>,
    watch: Option<Watch>,
) -> Result<Option<ProvisionOutcome>, ServiceError> {
    let (ctx, name) = (RequestContext::internal(), stream.clone());
    let done = match watch {
        Some(watch) => {
            let mistake = prefixes::mistake(&watch.spec.prefix, Some(basin.as_str()));
            if let Some(why) = mistake.or_else(|| prefixes::mistake_in_suffix(&watch.suffix)) {
                tracing::warn!(%basin, %stream, why, "this {} of the init file may match no stream", watch.kind());
            }
            Watches::of(frontend)
                .ensure(ctx, basin, name, config, watch)
                .await
        }
        None => frontend.ensure_stream(ctx, basin, name, config).await,
    };
    // A retry could take the name between two attempts of the import.
    if done.as_ref().is_err_and(ServiceError::is_importing) {
        tracing::warn!(
            %basin,
            %stream,
            "skipping this stream of the init file because of an import; restart after the import to apply it"
        );
        return Ok(None);
    }
    done.map(|it| Some(it.outcome))
}
