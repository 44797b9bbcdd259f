//! Makes this process the owner of the log.
//!
//! Everything is read and checked before the takeover, so a process that cannot use the log leaves its owner running.

use std::time::Duration;

use bytes::Bytes;
use millrace_api::bug::{Bug, planted};
use millrace_wal::{Payload, Proof};
use tokio::time::{Instant, sleep_until, timeout};

use super::load::{Local, Replica, unless_outdated};
use super::objects::{Holder, Objects};
use super::owner::Owner;
use super::{LEASE, StoreLog, format};
use crate::error::MetaError;

/// Added to the wait for the predecessor's lease, for clocks that run at different rates.
const MARGIN: Duration = Duration::from_millis(150);

/// Returns when no earlier owner can commit or answer any more. The new owner has no lease yet.
pub async fn take_over(log: &StoreLog, local: &Local) -> Result<Owner, MetaError> {
    let objects = Objects::starting(log.store.clone());
    let mut writer = log.process;
    let mut has_asked = false;
    loop {
        let state = objects.newest_state().await?;
        match attempt(&objects, local, state, writer, &mut has_asked).await {
            Ok(Some(replica)) => {
                let slot = replica.history.slot;
                tracing::info!(slot, state, "took over the metadata log in the store");
                return Ok(Owner::new(log, objects.running(), writer, replica));
            }
            Ok(None) => {}
            Err(error) => {
                unless_outdated(&objects, state, error).await?;
                has_asked = true;
                ask_for_pause(&objects).await;
            }
        }
        tracing::info!("the metadata in the store changed while loading; loading again");
        // The next attempt must not take an object of this one for its own.
        writer = writer.wrapping_add(1);
    }
}

/// `None` if the store has another state than `state` by now. `has_asked` is set once the owner was asked for a pause.
async fn attempt(
    objects: &Objects,
    local: &Local,
    state: u64,
    writer: u128,
    has_asked: &mut bool,
) -> Result<Option<Replica>, MetaError> {
    let mut replica = Replica::load(objects, local, state).await?;
    let takeover = loop {
        let slot = replica.history.slot + 1;
        let takeover = format::encode_takeover(slot, writer);
        if objects.create(slot, &takeover).await? == Holder::ThisProcess {
            break takeover;
        }
        *has_asked = true;
        ask_for_pause(objects).await;
        replica.read_log(objects).await?;
    };
    let lease_ends = Instant::now() + LEASE + MARGIN;
    let must_wait = replica.owner.is_some() && !planted(Bug::BucketLeaseNotAwaited);
    replica.push(&takeover)?;
    // Even a state before the takeover's slot counts: a slot that it replaced may have been deleted, and then filled by
    // the takeover of another process that was as far behind as this one.
    if !planted(Bug::BucketStatesNotListed) && objects.newest_state().await? != state {
        return Ok(None);
    }
    if must_wait && planted(Bug::BucketStoppedEarly) {
        let slot = replica.history.slot + 1;
        objects
            .create(slot, &format::encode_stopped(slot, writer))
            .await?;
        return Ok(None);
    }
    if *has_asked {
        // If the request stays, it costs this process one pause.
        let _ = timeout(
            LEASE,
            objects.store().once().delete(format::WAITING, Proof::Temporary),
        )
        .await;
    }
    if must_wait {
        tracing::info!(lease = ?LEASE, "the previous process did not stop cleanly; waiting for its lease to expire");
    }
    replica.apply().await?;
    if must_wait {
        sleep_until(lease_ends).await;
    }
    Ok(Some(replica))
}

/// An owner that writes without a break would win every slot. If this request fails, the next lost slot repeats it.
async fn ask_for_pause(objects: &Objects) {
    let payload = Payload::from(Bytes::from_static(b"waiting\n"));
    let _ = timeout(LEASE, objects.store().create(format::WAITING, &payload)).await;
}
