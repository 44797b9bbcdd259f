//! Deletes objects together, for stores that bill a group of deletes by itself, also one of a single object.

use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt, stream};
use object_store::ObjectStore;
use object_store::path::Path;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use super::failure::{explain, is_absent};
use super::{StoreError, Uploads};

/// Deletes that begin within this time of the first one go with it.
const GATHER: Duration = Duration::from_millis(20);
/// Azure takes so many with one request.
const GROUP_MAX: usize = 256;
/// A group has as many times the work of one delete, and no byte comes before all is done.
const LIMIT: Duration = Duration::from_secs(60);

type ReplySender = oneshot::Sender<Result<(), StoreError>>;

/// Deletes that wait for others.
#[derive(Debug, Default)]
pub(super) struct Grouped(Arc<Mutex<Vec<(Path, ReplySender)>>>);

impl Grouped {
    /// Deletes an object; `Ok` also if there was none. The client has no limit of its own for the time of a request.
    pub async fn delete(&self, store: &Arc<dyn Uploads>, path: Path) -> Result<(), StoreError> {
        let (answer, answered) = oneshot::channel();
        let is_first = {
            let mut waiting = self.0.lock();
            waiting.push((path, answer));
            waiting.len() == 1
        };
        if is_first {
            // A task of its own: the others wait for it, too, when this caller goes away.
            let (waiting, store) = (self.0.clone(), store.clone());
            tokio::spawn(async move {
                sleep(GATHER).await;
                let mut group = std::mem::take(&mut *waiting.lock());
                while !group.is_empty() {
                    let rest = group.split_off(group.len().min(GROUP_MAX));
                    delete_all(&*store, group).await;
                    group = rest;
                }
            });
        }
        let gone = |_| Err(StoreError::Retry("the node is stopping".into()));
        answered.await.unwrap_or_else(gone)
    }
}

async fn delete_all(store: &dyn ObjectStore, group: Vec<(Path, ReplySender)>) {
    let paths: Vec<_> = group.iter().map(|(path, _)| Ok(path.clone())).collect();
    let deleted = store.delete_stream(stream::iter(paths).boxed()).collect();
    // Without an answer each of them is told so.
    let deleted: Vec<_> = timeout(LIMIT, deleted).await.unwrap_or_default();
    let said = |deleted: &object_store::Result<Path>| match deleted {
        Ok(_) => Ok(()),
        Err(error) if is_absent(error) => Ok(()),
        Err(error) => Err(explain(error)),
    };
    // If the request failed as a whole, there is one answer for all.
    let of_all = deleted.last().map(said);
    let is_whole = deleted.len() != group.len();
    for (at, (_, answer)) in group.into_iter().enumerate() {
        let own = if is_whole {
            of_all.clone()
        } else {
            deleted.get(at).map(said)
        };
        let unanswered = || {
            Err(StoreError::Retry(
                "the store returned no result for a delete".into(),
            ))
        };
        // An error: the caller went away.
        let _ = answer.send(own.unwrap_or_else(unanswered));
    }
}
