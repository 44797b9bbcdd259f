//! Streams that requests looked up lately. Most requests are for a few streams, and a look-up reads three rows of the
//! metadata.

use std::collections::HashMap;
use std::sync::Arc;

use millrace_api::name::{BasinName, StreamName};
use parking_lot::Mutex;

/// Streams that are kept. Any further one is looked up each time.
const STREAMS_MAX: usize = 1024;

/// The streams by name, as of one applied index of the metadata. All are forgotten at the next index.
pub struct Recent<T>(Mutex<Found<T>>);

struct Found<T> {
    applied: u64,
    count: usize,
    streams: HashMap<BasinName, HashMap<StreamName, Arc<T>>>,
}

impl<T> Found<T> {
    fn at(applied: u64) -> Self {
        Self {
            applied,
            count: 0,
            streams: HashMap::new(),
        }
    }
}

impl<T> Default for Recent<T> {
    fn default() -> Self {
        Self(Mutex::new(Found::at(0)))
    }
}

impl<T> Recent<T> {
    /// The stream, if it was found at this applied index.
    pub fn get(&self, applied: u64, basin: &BasinName, name: &StreamName) -> Option<Arc<T>> {
        let found = self.0.lock();
        let streams = found.streams.get(basin).filter(|_| found.applied == applied)?;
        streams.get(name).cloned()
    }

    /// Remembers a stream that was found in metadata at this applied index or a later one.
    pub fn add(&self, applied: u64, basin: &BasinName, name: &StreamName, to: Arc<T>) {
        let mut found = self.0.lock();
        if found.applied < applied {
            *found = Found::at(applied);
        }
        if found.applied == applied && found.count < STREAMS_MAX {
            let streams = found.streams.entry(basin.clone()).or_default();
            let before = streams.insert(name.clone(), to);
            found.count += usize::from(before.is_none());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_found_is_forgotten_when_the_state_goes_on() {
        let (basin, name) = (BasinName::new("basin-one"), StreamName::new("stream"));
        let (basin, name) = (basin.unwrap(), name.unwrap());
        let recent = Recent::default();
        recent.add(7, &basin, &name, Arc::new("first"));
        assert_eq!(recent.get(7, &basin, &name).as_deref(), Some(&"first"));
        assert_eq!(recent.get(8, &basin, &name), None);
        recent.add(8, &basin, &name, Arc::new("second"));
        // Whoever began before the state went on is late.
        recent.add(7, &basin, &name, Arc::new("first"));
        assert_eq!(recent.get(8, &basin, &name).as_deref(), Some(&"second"));
        assert_eq!(recent.get(7, &basin, &name), None);
    }
}
