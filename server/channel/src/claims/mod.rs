//! Proves to the store that this data directory is the one in use, and not a copy that was left behind.
//!
//! What makes an old copy dangerous is what was deleted since. Its metadata begin with chunks that are gone, take that
//! for the end of what was written, and give out names again that others have used. The lock on the directory does not
//! reach a copy; the store does.
//!
//! - Each claim has a new incarnation, which the directory records before the store has it. A directory that does not
//!   know the incarnation of the newest claim is an old copy.
//! - A node claims the store before it takes a channel over. Nothing is deleted without a claim that is younger than
//!   the reason for the deletion. So a snapshot of a directory in use is found out as soon as anything is missing.
//! - Claims are numbered, and the highest number counts. Whoever made it deletes those below. The highest is deleted
//!   only to uncover the `spare` in a full store.
//! - Without a standard store, a claim counts when a quorum of the replica stores has it.
//! - Deletions wait for `reader-grace` anyway, so one claim in that time is enough. It costs about six small requests.
//! - One claim for each start would not do: a snapshot of a running node knows the start, but not what was flushed
//!   since.
//! - Keeping every claim chunk would not do: a process that is refused has drawn an epoch, and its next start draws a
//!   free one.
//!
//! A node that does not vote also waits for claims of the voters ([`VoterClaims`]). A worker makes none of its own.
//!
//! A forced recovery leaves a [fence](Claim::fence) for each lost node. One store that has it is enough.
//!
//! Left out: two processes of which neither has deleted anything. They meet in the WAL ([`recovery`](super::recovery)).

mod judge;
mod spare;
#[cfg(test)]
mod tests;
mod voters;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use millrace_api::config::StorageClass;
use millrace_api::id::{Incarnation, NodeId};
use millrace_metadata::error::StoreError as DirectoryError;
use millrace_raft::group::Meta;
use millrace_raft::identity::Fenced;
use millrace_raft::store::incarnations::Incarnations;
use millrace_wal::{Claim, Claimed, Payload, Proof, ReadRange, StoreError, Wal, ZoneStore, with_timeout};
use tokio::sync::{Mutex, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use self::judge::{Verdict, judge};
use self::spare::{COVER_NUMBER, SpareUse, cover};
pub use self::voters::VoterClaims;
use millrace_server_base::env::Env;

use crate::wals::Wals;

/// In the data directory: the incarnations with which it has claimed the store.
const FILE: &str = "claims";

/// After this long a store counts as silent.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the other replica stores are waited for once enough have answered.
const PATIENCE: Duration = Duration::from_millis(500);
/// How long a store is waited for when it is asked for a fence.
const FENCE_TIMEOUT: Duration = Duration::from_secs(1);
/// Before a store is asked again.
const PAUSE: Duration = Duration::from_millis(200);
/// The same after it was full.
const FULL_PAUSE: Duration = Duration::from_secs(1);

/// Why a claim was not made.
#[derive(Debug, Clone, thiserror::Error)]
pub enum ClaimError {
    #[error(
        "the data directory {0} is a stale copy: a process with a newer copy has since written to the \
         store, and this copy has no record of those writes and deletions. Start the node with the most \
         recently used data directory, and delete this one"
    )]
    OldCopy(String),
    #[error(transparent)]
    Fenced(#[from] Fenced),
    #[error("according to store {store}, if that is this cell's store: {fenced}")]
    FencedIn { store: String, fenced: Fenced },
    #[error("failed to write this node's claim to the store: {0}")]
    Store(StoreError),
    #[error("failed to read this node's claim from the store: {0}")]
    Unread(StoreError),
    #[error("failed to record the claim in the data directory: {0}")]
    Directory(String),
}

impl From<DirectoryError> for ClaimError {
    fn from(error: DirectoryError) -> Self {
        Self::Directory(error.to_string())
    }
}

/// The claims of this process. Clones share them.
#[derive(Clone)]
pub struct Claims {
    /// `None` if this node makes no claims.
    shared: Option<Arc<Shared>>,
    /// `None` on a standalone node.
    voters: Option<VoterClaims>,
    /// `None` if they are not known.
    writes: Arc<dyn Fn() -> Option<Writes> + Send + Sync>,
}

/// Counts the writes that were ever committed.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
struct Writes {
    flushes: u64,
    /// Compactions and manifests.
    rewrites: u64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    Any,
    /// See [`Claims::before_deleting_dead_objects`].
    DeadObjects,
    /// Only a written claim counts, because the other node may delete anything.
    OtherNodes,
}

#[derive(Default)]
struct Latest {
    /// Set from a use of the spare until the next ordinary claim.
    spare: Option<SpareUse>,
    /// Before the latest claim of either kind.
    rewrites: Option<u64>,
}

struct Shared {
    node: NodeId,
    directory: PathBuf,
    env: Env,
    wals: Wals,
    /// When the last claim that counts was begun.
    begun: watch::Sender<Option<Instant>>,
    /// Held while a claim is made.
    making: Mutex<Latest>,
    /// The store had no room for the latest claim, or for its spare.
    is_full: watch::Sender<bool>,
    /// Set once the directory has turned out to be an old copy.
    lost: watch::Sender<Option<ClaimError>>,
}

/// What one store has of this node's claims.
struct Seen {
    newest: Option<Claim>,
    /// The keys of all claims below the newest.
    older: Vec<String>,
}

impl Claims {
    /// For the node whose data directory this is, which this process has locked. Claims nothing yet.
    pub fn new(node: NodeId, directory: PathBuf, env: Env, wals: Wals) -> Self {
        Self {
            shared: Some(Arc::new(Shared {
                node,
                directory,
                env,
                wals,
                begun: watch::Sender::default(),
                making: Mutex::default(),
                is_full: watch::Sender::default(),
                lost: watch::Sender::default(),
            })),
            voters: None,
            writes: Arc::new(|| None),
        }
    }

    /// For a node whose metadata is in the store, so that no copy of it can be old. A superseded process deletes only
    /// what a stored entry has released, and its successor has that entry too.
    ///
    /// Also for a worker, whose metadata is new at each start.
    pub fn not_needed() -> Self {
        Self {
            shared: None,
            voters: None,
            writes: Arc::new(|| None),
        }
    }

    /// The same claims on a member of a cluster.
    pub fn with_voters(self, voters: VoterClaims) -> Self {
        Self {
            voters: Some(voters),
            ..self
        }
    }

    /// The same claims, for which one use of the spare lasts until this metadata names a new object.
    pub fn with_metadata(self, meta: Meta) -> Self {
        let writes = move || {
            let channels = meta.state().channels().ok()?;
            Some(Writes {
                flushes: channels.iter().map(|it| it.flush_seq.0).sum(),
                rewrites: channels.iter().map(|it| it.merge_seq.0 + it.pack_seq.0).sum(),
            })
        };
        Self {
            writes: Arc::new(writes),
            ..self
        }
    }

    /// `None` on a standalone node.
    pub fn voters(&self) -> Option<&VoterClaims> {
        self.voters.as_ref()
    }

    /// `Ok` if a claim counts that was begun less than `age` ago: copies that were made before it are refused from now
    /// on. Waits for a store that does not answer. Cancel safe.
    ///
    /// # Errors
    ///
    /// [`ClaimError::OldCopy`] and [`ClaimError::Fenced`] are for good: this process must write and delete nothing more.
    pub async fn renew(&self, age: Duration) -> Result<(), ClaimError> {
        self.renew_for(Purpose::Any, age).await
    }

    async fn renew_for(&self, purpose: Purpose, age: Duration) -> Result<(), ClaimError> {
        self.renew_own(purpose, age).await?;
        if let Some(voters) = &self.voters {
            voters.wait(age).await;
        }
        Ok(())
    }

    /// Like [`renew`](Self::renew), and returns the proof that deleting chunks and segment objects needs.
    pub async fn before_deleting(&self, age: Duration) -> Result<Claimed, ClaimError> {
        self.renew(age).await?;
        Ok(Claimed::after_renewal())
    }

    /// The same for segment objects that the metadata lists as dead. In a full store the latest claim is enough for them,
    /// until something is rewritten: a copy can then miss only records that were deleted, trimmed or expired.
    ///
    /// A dead manifest may list live segments. Keep it if the store [is full](Self::is_store_full) after this call.
    pub async fn before_deleting_dead_objects(&self, age: Duration) -> Result<Claimed, ClaimError> {
        self.renew_for(Purpose::DeadObjects, age).await?;
        Ok(Claimed::after_renewal())
    }

    /// Whether the latest claim, or its spare, found no room.
    pub fn is_store_full(&self) -> bool {
        self.shared
            .as_ref()
            .is_some_and(|shared| *shared.is_full.borrow())
    }

    /// Resolves while the store is too full for a claim. A rewrite that won the next free room would stop all deletions.
    pub async fn store_is_full(&self) {
        let Some(shared) = &self.shared else {
            return std::future::pending().await;
        };
        // The sender is in `self`.
        let _ = shared.is_full.subscribe().wait_for(|is_full| *is_full).await;
    }

    /// After the store was full, makes an ordinary claim and a new spare as soon as it has room. Runs until it is dropped.
    pub async fn replace_used_spare(self) {
        let Some(shared) = &self.shared else { return };
        loop {
            self.store_is_full().await;
            sleep(FULL_PAUSE).await;
            let mut latest = shared.making.lock().await;
            if self.is_store_full() {
                // The next renewal reports an error.
                let _ = shared.renew_by_writing(&mut latest, (self.writes)()).await;
            }
        }
    }

    async fn renew_own(&self, purpose: Purpose, age: Duration) -> Result<(), ClaimError> {
        let Some(shared) = &self.shared else { return Ok(()) };
        if let Some(error @ ClaimError::Fenced(_)) = shared.lost.borrow().clone() {
            return Err(error);
        }
        let asked = Instant::now();
        let is_enough = || {
            let begun = *shared.begun.borrow();
            begun.is_some_and(|begun| begun > asked || asked - begun < age)
                && !(purpose == Purpose::OtherNodes && self.is_store_full())
        };
        // An earlier claim may be enough. Then there is no wait for a store that takes no new one.
        if is_enough() {
            return Ok(());
        }
        loop {
            let mut making = shared.making.lock().await;
            if is_enough() {
                return Ok(());
            }
            match shared.try_renew(&mut making, purpose, &*self.writes).await {
                Ok(true) => return Ok(()),
                Ok(false) => {
                    tracing::info!("failed to write this node's claim because the store is full; will retry");
                }
                Err(error) => {
                    if let ClaimError::OldCopy(_) | ClaimError::Fenced(_) = error {
                        shared.lost.send_replace(Some(error.clone()));
                    }
                    return Err(error);
                }
            }
            drop(making);
            sleep(FULL_PAUSE).await;
        }
    }

    /// Whether a store that answers at once has a fence for this node. Writes nothing.
    pub async fn finds_fence(&self) -> bool {
        let Some(shared) = &self.shared else { return false };
        let Some(wal) = shared.wals.of_class(shared.class()) else {
            return false;
        };
        has_fence(&wal.stores(), shared.node).await
    }

    /// This node is fenced: no claim counts any more, and [`Claims::lost`] resolves.
    pub fn give_up(&self) {
        if let Some(shared) = &self.shared {
            shared.lost.send_replace(Some(Fenced(shared.node).into()));
        }
    }

    /// Resolves when the directory has turned out to be an old copy, or the node to be fenced.
    pub async fn lost(&self) -> ClaimError {
        let Some(shared) = &self.shared else {
            return std::future::pending().await;
        };
        let mut lost = shared.lost.subscribe();
        loop {
            if let Some(error) = lost.borrow_and_update().clone() {
                return error;
            }
            lost.changed().await.expect("the sender is in `self`");
        }
    }
}

impl Shared {
    /// `false` if the store is full, and neither the spare nor the latest claim helps.
    async fn try_renew(
        &self,
        latest: &mut Latest,
        purpose: Purpose,
        writes: &(dyn Fn() -> Option<Writes> + Send + Sync),
    ) -> Result<bool, ClaimError> {
        let (now, has_claimed) = (Instant::now(), self.begun.borrow().is_some());
        match self.renew_by_writing(latest, writes()).await {
            Err(ClaimError::Store(error)) if error.is_full() => self.is_full.send_replace(true),
            other => return other.map(|()| true),
        };
        let writes = writes();
        let rewrites = writes.map(|it| it.rewrites);
        if has_claimed && purpose != Purpose::OtherNodes && self.use_spare(&mut latest.spare, writes).await? {
            latest.rewrites = rewrites;
            self.begun.send_replace(Some(now));
            return Ok(true);
        }
        Ok(purpose == Purpose::DeadObjects && rewrites.is_some() && rewrites == latest.rewrites)
    }

    async fn renew_by_writing(&self, latest: &mut Latest, before: Option<Writes>) -> Result<(), ClaimError> {
        let now = Instant::now();
        self.claim().await?;
        *latest = Latest {
            spare: None,
            rewrites: before.map(|it| it.rewrites),
        };
        self.begun.send_replace(Some(now));
        Ok(())
    }

    /// Makes one claim, with an incarnation of its own.
    async fn claim(&self) -> Result<(), ClaimError> {
        let incarnation = Incarnation(self.env.random_u128());
        loop {
            let wal = self.wal().await;
            let (stores, quorum) = (wal.stores(), wal.quorum());
            let looks = stores.iter().map(|store| look(&**store, self.node));
            let (seen, error) = gather(looks, quorum).await;
            let newest: Vec<_> = seen.iter().map(|seen| seen.newest).collect();
            refuse_fenced(self.node, &newest)?;
            let known = self.incarnations(|_| Ok(())).await?;
            let number = match judge(&newest, stores.len(), quorum, |incarnation| {
                known.knows(incarnation)
            }) {
                Verdict::OldCopy => return Err(ClaimError::OldCopy(self.directory.display().to_string())),
                Verdict::Unclear => {
                    pause(error, stores.len()).await?;
                    continue;
                }
                Verdict::Newest { incarnations, .. }
                    if incarnations.iter().filter(|it| **it == incarnation).count() >= quorum =>
                {
                    if let ([store], [seen]) = (&stores[..], &seen[..]) {
                        // After a failure, the next claim tries again.
                        let kept = timeout(ANSWER_TIMEOUT, self.keep_only_spare(&**store, &seen.older)).await;
                        self.is_full
                            .send_replace(matches!(kept, Ok(Err(error)) if error.is_full()));
                    } else {
                        delete(&stores, seen).await;
                    }
                    return Ok(());
                }
                Verdict::Newest { number, incarnations } => {
                    // The directory records again what counts, so that it cannot forget it over any number of failed
                    // starts.
                    let incarnations = incarnations.into_iter().chain([incarnation]);
                    self.incarnations(move |known| {
                        incarnations
                            .into_iter()
                            .try_for_each(|incarnation| known.remember(incarnation))
                    })
                    .await?;
                    number.max(COVER_NUMBER) + 1
                }
            };
            let claim = Claim {
                node: self.node,
                number,
                incarnation,
            };
            let (key, payload) = (claim.key(), Payload::from(claim.encode()));
            let creates = stores
                .iter()
                .map(|store| with_timeout(ANSWER_TIMEOUT, store.create(&key, &payload)));
            // The next look decides, not these answers: the store may have taken a claim and lost its answer.
            let (answered, error) = gather(creates, quorum).await;
            if answered.len() < quorum {
                pause(error, stores.len()).await?;
            }
        }
    }

    /// The class of the stores that decide: those that have the segments.
    fn class(&self) -> StorageClass {
        if self.wals.has_standard() {
            StorageClass::Standard
        } else {
            StorageClass::Express
        }
    }

    async fn wal(&self) -> Wal {
        let class = self.class();
        let mut changed = self.wals.changed();
        loop {
            if let Some(wal) = self.wals.of_class(class) {
                return wal;
            }
            changed.changed().await.expect("the sender is in `self`");
        }
    }

    /// Applies `change` to the incarnations in the directory, durably, and returns them.
    async fn incarnations(
        &self,
        change: impl FnOnce(&Incarnations) -> Result<(), DirectoryError> + Send + 'static,
    ) -> Result<Incarnations, DirectoryError> {
        let file = self.directory.join(FILE);
        let changed = self.env.blocking.run(move || {
            let incarnations = Incarnations::open(file)?;
            change(&incarnations)?;
            Ok(incarnations)
        });
        changed.await
    }
}

/// Whether one of these stores answers at once that it has a fence for the node.
pub async fn has_fence(stores: &[Arc<dyn ZoneStore>], node: NodeId) -> bool {
    let key = Claim::fence(node).key();
    let reads = stores
        .iter()
        .map(|store| timeout(FENCE_TIMEOUT, store.get(&key, ReadRange::Full)));
    let answers = join_all(reads).await;
    answers.iter().any(|answer| matches!(answer, Ok(Ok(Some(_)))))
}

/// Checks the data directory of a stopped node against these stores, as its start would. Writes nothing. Blocks briefly.
pub async fn check_stopped(
    node: NodeId,
    directory: &Path,
    stores: &[Arc<dyn ZoneStore>],
) -> Result<(), ClaimError> {
    let mut newest = Vec::new();
    for store in stores {
        newest.push(look(&**store, node).await.map_err(ClaimError::Unread)?.newest);
    }
    refuse_fenced(node, &newest)?;
    let known = Incarnations::open(directory.join(FILE))?;
    let quorum = stores.len() / 2 + 1;
    match judge(&newest, stores.len(), quorum, |incarnation| {
        known.knows(incarnation)
    }) {
        Verdict::OldCopy => Err(ClaimError::OldCopy(directory.display().to_string())),
        Verdict::Newest { .. } | Verdict::Unclear => Ok(()),
    }
}

fn refuse_fenced(node: NodeId, newest: &[Option<Claim>]) -> Result<(), Fenced> {
    if newest.contains(&Some(Claim::fence(node))) {
        Err(Fenced(node))
    } else {
        Ok(())
    }
}

/// Lists a store's claims of the node and reads the newest.
async fn look(store: &dyn ZoneStore, node: NodeId) -> Result<Seen, StoreError> {
    let prefix = Claim::prefix(node);
    let mut older = store.once().list_all(&prefix, None).await?;
    let Some(key) = older.pop() else {
        return Ok(Seen { newest: None, older });
    };
    // If it is gone, there is a newer one.
    let bytes = with_timeout(ANSWER_TIMEOUT, store.get(&key, ReadRange::Full)).await?;
    let bytes = bytes.ok_or_else(|| StoreError::Retry("the newest claim was replaced".into()))?;
    let newest = Claim::decode(&bytes)?;
    if newest.key() == key {
        Ok(Seen {
            newest: Some(newest).filter(|it| *it != cover(node)),
            older,
        })
    } else {
        Err(StoreError::Corrupt(format!(
            "{key} contains a different claim, {}",
            newest.key()
        )))
    }
}

/// Asks all stores at once. Returns their answers, and why one of the others did not answer. When `enough` have
/// answered, the others are not waited for long.
async fn gather<T, F>(asked: impl Iterator<Item = F>, enough: usize) -> (Vec<T>, Option<StoreError>)
where
    F: Future<Output = Result<T, StoreError>>,
{
    let mut running: FuturesUnordered<_> = asked.collect();
    let (mut answers, mut failed) = (Vec::new(), None);
    let mut patience_ends = Instant::now() + ANSWER_TIMEOUT;
    loop {
        tokio::select! {
            biased;
            answer = running.next() => match answer {
                Some(Ok(answer)) => {
                    answers.push(answer);
                    if answers.len() == enough {
                        patience_ends = Instant::now() + PATIENCE;
                    }
                }
                Some(Err(error)) => failed = Some(error),
                None => return (answers, failed),
            },
            () = sleep_until(patience_ends), if answers.len() >= enough => return (answers, failed),
        }
    }
}

/// Waits before the stores are asked again. Fails if that cannot help.
async fn pause(why: Option<StoreError>, stores: usize) -> Result<(), ClaimError> {
    match why {
        Some(error) if stores == 1 && (!error.retryable() || error.is_full()) => {
            return Err(ClaimError::Store(error));
        }
        Some(error) => tracing::info!(%error, "failed to write this node's claim to the store; will retry"),
        None => {}
    }
    sleep(PAUSE).await;
    Ok(())
}

/// Deletes older claims. What remains is deleted with the next claim.
async fn delete(stores: &[Arc<dyn ZoneStore>], seen: Vec<Seen>) {
    let older: Vec<String> = seen.into_iter().flat_map(|seen| seen.older).collect();
    let deletes = stores.iter().flat_map(|store| {
        older
            .iter()
            .map(move |key| store.once().delete(key, Proof::Superseded))
    });
    let _ = timeout(ANSWER_TIMEOUT, join_all(deletes)).await;
}
