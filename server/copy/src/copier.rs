//! What all parts of one run share.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{bail, ensure};
use millrace_api::json::{ImportId, ImportSupport, StreamExport};
use millrace_api::name::{BasinName, FencingToken, StreamName};
use millrace_api::position::SeqNum;
use millrace_http_client::{Endpoint, Error, Resend, Result, Shared, Side};
use parking_lot::Mutex;
use reqwest::Method;
use tokio::time::Instant;

use crate::Console;
use crate::args::{CopyArgs, Mode};
use crate::decide::Origin;
use crate::keys::Keys;
use crate::progress::Progress;
use crate::select::Selection;
use crate::sweep::Tally;
use crate::{queues, watches};

const BACKOFF_MIN: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_secs(2);
/// How long a restore waits for its target to accept a connection, rather than discard the work that it has done.
const RESTART_TIME: Duration = Duration::from_secs(10);

pub struct Copier {
    pub args: CopyArgs,
    pub mode: Mode,
    pub source: Shared,
    pub target: Shared,
    /// Whether streams are imported. Otherwise they are created and appended to through S2's API.
    pub imports: bool,
    /// Whether each side has the Durable Streams protocol, and with it `close` and exports.
    pub source_has_durable: bool,
    pub target_has_durable: bool,
    pub target_has_watches: bool,
    pub watches: Mutex<Vec<watches::Pending>>,
    pub target_has_queues: bool,
    /// Whether the source's queues can have alarms and suffixes, and the target's cannot.
    pub only_source_has_alarms: bool,
    pub queues: Mutex<Vec<queues::Pending>>,
    /// The streams that this run opens. It is kept only if there are queues.
    pub opened: Mutex<Option<HashSet<(BasinName, StreamName)>>>,
    pub selection: Selection,
    pub keys: Keys,
    pub console: Console,
    pub progress: Progress,
    /// The result of the last complete pass over all streams.
    pub tally: Mutex<Tally>,
    pub known: Mutex<HashMap<(BasinName, StreamName), Known>>,
    /// Basins that only get streams back. Their clients are not kept out, and their configuration stays.
    pub in_use: Mutex<HashSet<BasinName>>,
}

/// What this run has established about the copy of one stream.
#[derive(Clone)]
pub struct Known {
    pub origin: Origin,
    pub import: Option<ImportId>,
    /// By how much the records are renumbered.
    pub offset: u64,
    /// Everything before it is copied and verified.
    pub verified: SeqNum,
    /// The source's fencing token at `verified`, once the cut-over has asked for it.
    pub token: Option<FencingToken>,
    /// Fetched with the token, if the source has exports.
    pub export: Option<Box<StreamExport>>,
}

impl Copier {
    /// Checks the arguments and that both endpoints answer. A mistake here is reported at once, without retries.
    pub async fn connect(args: CopyArgs, console: Console) -> anyhow::Result<Self> {
        let mode = args.mode();
        let source = Arc::new(Endpoint::new(&args.source(), args.jobs.into())?);
        let target = Arc::new(Endpoint::new(&args.target(), args.jobs.into())?);
        ensure!(
            source.url != target.url,
            "FROM and TO are the same endpoint ({})",
            source.url
        );
        let keys = args
            .keys
            .as_deref()
            .map(Keys::load)
            .transpose()?
            .unwrap_or_default();
        if mode != Mode::Abandon {
            greet(&source, Duration::ZERO).await?;
        }
        let patience = args.only_stream.as_ref().map_or(Duration::ZERO, |_| RESTART_TIME);
        greet(&target, patience).await?;
        let mut copier = Self {
            mode,
            source,
            target,
            imports: false,
            source_has_durable: false,
            target_has_durable: false,
            target_has_watches: false,
            watches: Mutex::default(),
            target_has_queues: false,
            only_source_has_alarms: false,
            queues: Mutex::default(),
            opened: Mutex::default(),
            selection: Selection {
                basins: args.basins.clone(),
                excluded: args.exclude.clone(),
                only_stream: args.only_stream.clone(),
            },
            keys,
            console,
            progress: Progress::new(console.note),
            tally: Mutex::default(),
            known: Mutex::default(),
            in_use: Mutex::default(),
            args,
        };
        let support = copier.support(&copier.target).await?;
        copier.imports = !copier.args.renumber && copier.target_imports(support)?;
        copier.target_has_watches = support.is_some_and(|it| it.watches_enabled);
        copier.target_has_queues = support.is_some_and(|it| it.queues_enabled);
        copier.target_has_durable = support.is_some_and(|it| it.durable_streams_enabled);
        let target_has_alarms = support.is_some_and(|it| it.alarms_enabled);
        if mode != Mode::Abandon {
            let support = copier.support(&copier.source).await?;
            copier.only_source_has_alarms = !target_has_alarms && support.is_some_and(|it| it.alarms_enabled);
            copier.source_has_durable = support.is_some_and(|it| it.durable_streams_enabled);
        }
        Ok(copier)
    }

    /// `None` if the endpoint has only S2's API.
    async fn support(&self, endpoint: &Endpoint) -> Result<Option<ImportSupport>> {
        let ask = || endpoint.account(Method::GET, "import").call::<ImportSupport>();
        match self.retry(ask).await {
            Err(error) if matches!(error.status(), Some(404 | 405 | 501)) => Ok(None),
            // Millrace allows this route for every token, but a gateway may refuse every path that it does not know.
            Err(error) if endpoint.side == Side::Source && matches!(error.status(), Some(400 | 403)) => {
                Ok(None)
            }
            support => support.map(Some),
        }
    }

    fn target_imports(&self, support: Option<ImportSupport>) -> anyhow::Result<bool> {
        match support {
            Some(support) if support.imports_enabled => Ok(true),
            Some(_) => bail!(
                "the target cannot import streams until its upgrade is finalized; on one of its nodes, run \
                 `millrace cluster upgrade` with that node's --config or --data-dir"
            ),
            None => {
                self.progress.note(
                    "the target cannot import streams, so ordinary appends are used; keep clients away from it \
                     until --finish has succeeded",
                );
                Ok(false)
            }
        }
    }

    /// Whether imports keep the state of the Durable Streams protocol.
    pub fn keeps_durable(&self) -> bool {
        self.imports && self.source_has_durable && self.target_has_durable
    }

    /// Repeats `attempt` after temporary errors, until the run has made no progress for `--retry-for`.
    pub async fn retry<T, F>(&self, attempt: impl Fn() -> F) -> Result<T>
    where
        F: Future<Output = Result<T>>,
    {
        let mut stalled: Option<(Instant, u64)> = None;
        let mut backoff = BACKOFF_MIN;
        loop {
            let error = match attempt().await {
                Err(error) if Resend::Idempotent.allows(&error) => error,
                done => return done,
            };
            let work = self.progress.work();
            let (since, _) = match stalled {
                Some((since, seen)) if seen == work => (since, seen),
                _ => *stalled.insert((Instant::now(), work)),
            };
            if since.elapsed() >= self.args.retry_for {
                let waited = humantime::format_duration(self.args.retry_for);
                return Err(Error::Temporary(format!("{error} (retried for {waited})")));
            }
            self.progress.retrying(&error);
            tokio::time::sleep(backoff).await;
            backoff = (backoff * 2).min(BACKOFF_MAX);
        }
    }
}

/// Fails if the endpoint stays unreachable for `patience`, or rejects the request. One that is busy or still starting passes.
async fn greet(endpoint: &Endpoint, patience: Duration) -> anyhow::Result<()> {
    let deadline = Instant::now() + patience;
    let answer = loop {
        match endpoint.account(Method::GET, "basins?limit=1").fetch().await {
            Err(Error::Temporary(_)) if Instant::now() < deadline => tokio::time::sleep(BACKOFF_MIN).await,
            answer => break answer,
        }
    };
    match answer {
        Err(Error::Certificate(why)) => {
            let flag = endpoint.side.flag();
            bail!("{why}; to trust a private CA, pass {flag}-ca")
        }
        Err(Error::Temporary(why)) => bail!(
            "{why}; check the URL, and that the server is running and speaks HTTP/2 (a copy cannot go through an \
             HTTP/1 proxy)"
        ),
        Err(error) if error.status() == Some(404) => bail!("{error}; {} is not an S2 endpoint", endpoint.url),
        Err(error) if !error.is_temporary() => Err(error.into()),
        _ => Ok(()),
    }
}
