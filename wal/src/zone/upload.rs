//! Uploads to an object store: with one request, or in parts that are sent at the same time.
//!
//! On a slow line the parts of a flush may take minutes, since they share it. So each request has a limit that doubles
//! whenever it was too short, and only what failed is sent again.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::{StreamExt, TryStreamExt, stream};
use object_store::multipart::{MultipartStore, PartId};
use object_store::path::Path;
use object_store::{Error, MultipartId, ObjectStore, ObjectStoreExt, PutMode, PutPayload, Result};
use tokio::time::{Instant, sleep, timeout};

use super::failure::{explain, is_absent, is_conflict, is_rejected, is_upload_gone, no_bucket};
use super::{Payload, StoreError};

/// Bytes of the longest object that is sent with one request.
const WHOLE_LEN_MAX: u64 = 16 << 20;
/// Bytes of every part except the last. S3 takes at least 5 MiB, and at most 10,000 parts.
const PART_LEN: u64 = 8 << 20;
/// Parts of one object that are sent at a time. This also bounds what is copied for them.
const PARTS_PARALLEL: usize = 4;
/// Smaller pieces of memory are copied together, because each piece of a body costs the client as much as copying this
/// many bytes.
const SMALL_LEN: usize = 8 << 10;

/// The first limit for one request. A connection that has died without a word costs as much.
const LIMIT_MIN: Duration = Duration::from_secs(60);
/// A request that fails after this long in all is not made again. Its last limit is 16 minutes: enough for the parts of
/// four objects at 1 Mbit/s.
const PATIENCE: Duration = Duration::from_secs(20 * 60);
/// The first pause before a request is made again. Each following one is twice as long.
const PAUSE_MIN: Duration = Duration::from_millis(500);
/// The longest pause.
const PAUSE_MAX: Duration = Duration::from_secs(10);

/// A client that sends objects whole and in parts. It has no limits of its own for the time of a request.
pub trait Uploads: ObjectStore + MultipartStore {}

impl<S: ObjectStore + MultipartStore> Uploads for S {}

/// The uploads to one store.
pub(super) struct Uploader {
    store: Arc<dyn Uploads>,
    has_conditions: bool,
    rejects_parts: AtomicBool,
}

impl Uploader {
    pub fn new(store: Arc<dyn Uploads>, has_conditions: bool) -> Self {
        let rejects_parts = AtomicBool::new(false);
        Self {
            store,
            has_conditions,
            rejects_parts,
        }
    }

    /// Puts an object, whatever is under its key. `Ok` means that it is there whole.
    pub async fn upload(&self, path: &Path, payload: &Payload) -> Result<(), StoreError> {
        let store = &self.store;
        if payload.len() <= WHOLE_LEN_MAX || self.rejects_parts.load(Ordering::Relaxed) {
            return self.whole(path, payload).await;
        }
        let sent = async {
            let id = retry(|| store.create_multipart(path)).await?;
            in_parts(store.clone(), path, id, payload).await
        };
        match sent.await {
            Err(error) if is_upload_gone(&error) && is_there(store, path, payload.len()).await => Ok(()),
            Err(error) if !is_upload_gone(&error) && is_rejected(&error) => {
                self.whole(path, payload).await?;
                if !self.rejects_parts.swap(true, Ordering::Relaxed) {
                    tracing::warn!(error = %explain(&error), "the store rejects multipart uploads; sending each object in one request");
                }
                Ok(())
            }
            sent => sent.map_err(|error| explain(&error)),
        }
    }

    async fn whole(&self, path: &Path, payload: &Payload) -> Result<(), StoreError> {
        let body = body(payload);
        retry(|| self.put(path, &body))
            .await
            .map_err(|error| match error {
                Error::NotFound { .. } => no_bucket(&error),
                error => explain(&error),
            })
    }

    /// Conditional unless other bytes have to be replaced, because a bucket policy may require the condition.
    async fn put(&self, path: &Path, body: &PutPayload) -> Result<()> {
        if self.has_conditions {
            let conflict = match self
                .store
                .put_opts(path, body.clone(), PutMode::Create.into())
                .await
            {
                Err(error) if is_conflict(&error) => error,
                done => return done.map(drop),
            };
            let found = match self.store.get(path).await {
                Err(error) if is_absent(&error) => return Err(conflict),
                found => found?.bytes().await?,
            };
            let rest = body
                .iter()
                .try_fold(&found[..], |rest, part| rest.strip_prefix(&part[..]));
            if rest.is_some_and(<[u8]>::is_empty) {
                return Ok(());
            }
        }
        self.store.put(path, body.clone()).await.map(drop)
    }
}

/// Whether there is an object of this length. Under this key it has the right bytes.
async fn is_there(store: &Arc<dyn Uploads>, path: &Path, len: u64) -> bool {
    let found = retry(|| store.head(path)).await;
    found.is_ok_and(|found| found.size == len)
}

/// Sends all parts and completes the upload. A failure, or dropping the future, aborts it as far as possible. If the
/// process dies before, the store's own rules for unfinished uploads have to clean up.
async fn in_parts(
    store: Arc<dyn MultipartStore>,
    path: &Path,
    id: MultipartId,
    payload: &Payload,
) -> Result<()> {
    let mut unfinished = Unfinished(Some((store.clone(), path.clone(), id.clone())));
    let sent = send_parts(&*store, path, &id, payload).await;
    if let Some((store, path, id)) = unfinished.0.take()
        && sent.is_err()
    {
        abort(store, path, id).await;
    }
    sent
}

async fn send_parts(
    store: &dyn MultipartStore,
    path: &Path,
    id: &MultipartId,
    payload: &Payload,
) -> Result<()> {
    // The body of a part is made when its turn comes.
    let parts = stream::iter(payload.pieces(PART_LEN).enumerate()).map(|(at, piece)| async move {
        let body = body(&piece);
        let part = retry(|| store.put_part(path, id, at, body.clone())).await;
        part.map(|part| (at, part))
    });
    let parts: BTreeMap<usize, PartId> = parts.buffer_unordered(PARTS_PARALLEL).try_collect().await?;
    let parts: Vec<PartId> = parts.into_values().collect();
    retry(|| store.complete_multipart(path, id, parts.clone()))
        .await
        .map(drop)
}

/// Repeats a request for as long as that may help, up to [`PATIENCE`]. It has to be one that may be repeated.
async fn retry<T, F>(ask: impl Fn() -> F) -> Result<T>
where
    F: Future<Output = Result<T>>,
{
    let (began, mut limit, mut pause) = (Instant::now(), LIMIT_MIN, PAUSE_MIN);
    loop {
        let error = match timeout(limit, ask()).await {
            Ok(Ok(done)) => return Ok(done),
            Ok(Err(error)) if is_final(&error) => return Err(error),
            Ok(Err(error)) => error,
            Err(_) => {
                let source = format!("upload of a part timed out after {limit:?}").into();
                limit *= 2;
                Error::Generic {
                    store: "upload",
                    source,
                }
            }
        };
        if began.elapsed() >= PATIENCE {
            return Err(error);
        }
        tracing::info!(error = %explain(&error), next_limit = ?limit, "retrying an upload");
        sleep(pause).await;
        pause = (2 * pause).min(PAUSE_MAX);
    }
}

fn is_final(error: &Error) -> bool {
    is_rejected(error) || is_upload_gone(error) || explain(error).is_full()
}

async fn abort(store: Arc<dyn MultipartStore>, path: Path, id: MultipartId) {
    let error = match timeout(LIMIT_MIN, store.abort_multipart(&path, &id)).await {
        Ok(Ok(())) => return,
        Ok(Err(error)) if is_upload_gone(&error) => return,
        Ok(Err(error)) => error.to_string(),
        Err(_) => format!("timed out after {LIMIT_MIN:?}"),
    };
    tracing::warn!(error, "parts of an unfinished upload may remain in the store");
}

/// An upload that is aborted when its caller goes away.
struct Unfinished(Option<(Arc<dyn MultipartStore>, Path, MultipartId)>);

impl Drop for Unfinished {
    fn drop(&mut self) {
        if let (Some((store, path, id)), Ok(runtime)) = (self.0.take(), tokio::runtime::Handle::try_current())
        {
            runtime.spawn(abort(store, path, id));
        }
    }
}

/// The payload as the body of a request. Large parts are shared, and adjacent small ones are copied together.
fn body(payload: &Payload) -> PutPayload {
    let (mut parts, mut small) = (Vec::<Bytes>::new(), BytesMut::new());
    for part in payload.parts() {
        if part.len() < SMALL_LEN {
            small.extend_from_slice(part);
        } else {
            parts.extend((!small.is_empty()).then(|| small.split().freeze()));
            parts.push(part.clone());
        }
    }
    parts.extend((!small.is_empty()).then(|| small.freeze()));
    PutPayload::from_iter(parts)
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use async_trait::async_trait;
    use object_store::PutResult;
    use parking_lot::Mutex;

    use super::*;

    /// Counts what is asked of it. Each part takes as long as `takes` says for its place and the number of the try.
    struct Counted {
        takes: fn(usize, usize) -> Result<Duration>,
        lens: Mutex<BTreeMap<usize, Vec<usize>>>,
        running: AtomicUsize,
        most: AtomicUsize,
        completed: AtomicUsize,
        aborted: AtomicUsize,
    }

    impl Counted {
        fn new(takes: fn(usize, usize) -> Result<Duration>) -> Arc<Self> {
            Arc::new(Self {
                takes,
                lens: Mutex::default(),
                running: AtomicUsize::default(),
                most: AtomicUsize::default(),
                completed: AtomicUsize::default(),
                aborted: AtomicUsize::default(),
            })
        }

        async fn sent(self: &Arc<Self>, payload: &Payload) -> Result<()> {
            in_parts(self.clone(), &Path::from("key"), "id".into(), payload).await
        }

        fn ended(&self) -> (usize, usize) {
            let count = |count: &AtomicUsize| count.load(Ordering::Relaxed);
            (count(&self.completed), count(&self.aborted))
        }
    }

    /// Takes one away when it goes, also with a request that is given up.
    struct Running<'a>(&'a AtomicUsize);

    impl Drop for Running<'_> {
        fn drop(&mut self) {
            self.0.fetch_sub(1, Ordering::Relaxed);
        }
    }

    #[async_trait]
    impl MultipartStore for Counted {
        async fn create_multipart(&self, _: &Path) -> Result<MultipartId> {
            Ok("id".into())
        }

        async fn put_part(&self, _: &Path, _: &MultipartId, at: usize, data: PutPayload) -> Result<PartId> {
            let running = self.running.fetch_add(1, Ordering::Relaxed) + 1;
            let _running = Running(&self.running);
            self.most.fetch_max(running, Ordering::Relaxed);
            let tries = {
                let mut lens = self.lens.lock();
                let lens = lens.entry(at).or_default();
                lens.push(data.content_length());
                lens.len()
            };
            sleep((self.takes)(at, tries)?).await;
            let content_id = at.to_string();
            Ok(PartId { content_id })
        }

        async fn complete_multipart(
            &self,
            _: &Path,
            _: &MultipartId,
            parts: Vec<PartId>,
        ) -> Result<PutResult> {
            let order: Vec<String> = parts.into_iter().map(|part| part.content_id).collect();
            let sent: Vec<String> = self.lens.lock().keys().map(usize::to_string).collect();
            assert_eq!(order, sent);
            self.completed.fetch_add(1, Ordering::Relaxed);
            Ok(PutResult {
                e_tag: None,
                version: None,
                extensions: Default::default(),
            })
        }

        async fn abort_multipart(&self, _: &Path, _: &MultipartId) -> Result<()> {
            self.aborted.fetch_add(1, Ordering::Relaxed);
            Ok(())
        }
    }

    /// Ten parts and a bit.
    fn payload() -> Payload {
        Payload::from(vec![Bytes::from(vec![7; 1 << 20]); 81])
    }

    const QUICK: Duration = Duration::from_millis(10);

    fn unavailable() -> Error {
        Error::Generic {
            store: "test",
            source: "503 SlowDown".into(),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn parts_are_of_one_size_and_a_bounded_number_is_under_way() {
        let store = Counted::new(|_, _| Ok(QUICK));
        store.sent(&payload()).await.unwrap();
        let lens: Vec<usize> = store.lens.lock().values().flatten().copied().collect();
        assert_eq!(lens[..10], [PART_LEN as usize; 10]);
        assert_eq!(lens[10..], [1 << 20]);
        assert_eq!(store.most.load(Ordering::Relaxed), PARTS_PARALLEL);
        assert_eq!(store.ended(), (1, 0));
    }

    #[tokio::test(start_paused = true)]
    async fn on_a_slow_line_a_part_gets_the_time_that_it_needs_and_nothing_else_is_sent_again() {
        const SLOW: Duration = Duration::from_secs(5 * 60);
        let store = Counted::new(|at, _| Ok(if at == 2 { SLOW } else { QUICK }));
        let began = Instant::now();
        store.sent(&payload()).await.unwrap();
        assert!(began.elapsed() > SLOW);
        let lens = store.lens.lock();
        // Limits of 1, 2, 4 and 8 minutes.
        assert_eq!(lens[&2].len(), 4);
        assert!(lens.iter().all(|(at, lens)| *at == 2 || lens.len() == 1));
        assert_eq!(store.ended(), (1, 0));
    }

    #[tokio::test(start_paused = true)]
    async fn a_part_is_sent_again_for_minutes() {
        let store = Counted::new(|at, tries| match (at, tries) {
            (1, 1..30) => Err(unavailable()),
            _ => Ok(QUICK),
        });
        let began = Instant::now();
        store.sent(&payload()).await.unwrap();
        assert!(began.elapsed() > Duration::from_secs(4 * 60));
        assert_eq!(store.ended(), (1, 0));
    }

    #[tokio::test(start_paused = true)]
    async fn a_part_that_fails_for_good_aborts_the_upload() {
        let for_good = Counted::new(|at, _| match at {
            2 => Err(Error::NotImplemented {
                operation: "part".into(),
                implementer: "test".into(),
            }),
            _ => Ok(QUICK),
        });
        let too_long = Counted::new(|_, _| Err(unavailable()));
        for (store, least) in [(for_good, Duration::ZERO), (too_long, PATIENCE)] {
            let began = Instant::now();
            assert!(store.sent(&payload()).await.is_err());
            assert!(began.elapsed() >= least && began.elapsed() < least + LIMIT_MIN);
            assert_eq!(store.ended(), (0, 1));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_upload_whose_caller_goes_away_is_aborted() {
        let store = Counted::new(|_, _| Ok(QUICK));
        let limit = Duration::from_millis(15);
        assert!(timeout(limit, store.sent(&payload())).await.is_err());
        sleep(limit).await;
        assert_eq!(store.ended(), (0, 1));
    }

    #[test]
    fn a_body_is_its_payload_with_small_parts_together() {
        let large = Bytes::from(vec![2; SMALL_LEN]);
        let small = |text: &'static str| Bytes::from_static(text.as_bytes());
        let parts = vec![
            small("a"),
            small(""),
            small("bc"),
            large.clone(),
            small("d"),
            large.clone(),
            large,
        ];
        let payload = Payload::from(parts);
        let body = body(&payload);
        assert_eq!(body.as_ref().len(), 5);
        assert_eq!(Bytes::from(body), payload.to_bytes());
    }
}
