//! The places of events that wait to be written.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout_at};

/// If no place became free for so long, the audit cannot be written. Changes go on without it then: the remedy for a full
/// disk is to delete and to trim.
pub(super) const PATIENCE: Duration = Duration::from_secs(10);

/// Free again when it is dropped.
pub(super) type Place = OwnedSemaphorePermit;

pub(super) struct Room {
    places: Arc<Semaphore>,
    /// When somebody last got a place.
    moved_at: Mutex<Instant>,
}

impl Room {
    pub fn new(places: usize) -> Self {
        Self {
            places: Arc::new(Semaphore::new(places)),
            moved_at: Mutex::new(Instant::now()),
        }
    }

    /// A place, if one is free now.
    pub fn free_place(&self) -> Option<Place> {
        let place = self.places.clone().try_acquire_owned().ok()?;
        *self.moved_at.lock() = Instant::now();
        Some(place)
    }

    /// Waits for a place, in order of arrival, as long as the line moves. Cancel safe.
    pub async fn place(&self) -> Option<Place> {
        if let Some(place) = self.free_place() {
            return Some(place);
        }
        let mut place = pin!(self.places.clone().acquire_owned());
        loop {
            let moved_at = *self.moved_at.lock();
            if let Ok(place) = timeout_at(moved_at + PATIENCE, place.as_mut()).await {
                *self.moved_at.lock() = Instant::now();
                return place.ok();
            }
            if *self.moved_at.lock() == moved_at {
                return None;
            }
        }
    }
}
