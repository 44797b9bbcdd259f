//! Finds the channels whose stores take no writes from this node, so that the leader prefers other nodes for them.

use std::collections::{BTreeSet, HashMap};
use std::convert::Infallible;
use std::time::Duration;

use millrace_api::config::StorageClass;
use millrace_api::id::ChannelId;
use tokio::time::{Instant, sleep};

use super::{Parts, STUCK_AFTER};
use crate::ownership::Registration;

const INTERVAL: Duration = Duration::from_secs(2);

/// Keeps the registration up to date. Stores that refuse are asked again by the node's conditions.
pub(super) async fn watch(parts: Parts, registration: Registration) -> Infallible {
    let mut since: HashMap<StorageClass, Instant> = HashMap::new();
    let (assigned, mut unserved_before) = (registration.assigned(), BTreeSet::new());
    let nonce = parts.env.random_u128();
    loop {
        sleep(INTERVAL).await;
        let (owned, mut unserved) = (parts.channels.owned(), assigned.borrow().clone());
        unserved.retain(|channel| !owned.contains_key(channel));
        let mut unwritable = BTreeSet::new();
        for (class, wal) in parts.wals.all() {
            let is_of_class = |channel: &ChannelId| parts.wals.class(*channel) == Ok(class);
            // A takeover that fails writes no chunk, which would show the store's refusal.
            if unserved.intersection(&unserved_before).any(is_of_class) {
                wal.probe(nonce).await;
            }
            if !wal.is_down() {
                since.remove(&class);
            } else if since.entry(class).or_insert_with(Instant::now).elapsed() >= STUCK_AFTER {
                // An error: the metadata cannot be read, which ends the node.
                let channels = parts.meta.state().channels().unwrap_or_default();
                unwritable.extend(channels.iter().map(|it| it.channel).filter(is_of_class));
            }
        }
        registration.set_unwritable(unwritable);
        unserved_before = unserved;
    }
}
