//! The reads of every request, served from memory where possible. Results are as new as the applied index.

use std::sync::Arc;

use millrace_api::name::{BasinName, StreamName};

use super::{StateReader, View};
use crate::error::StoreError;
use crate::record::{BasinRecord, ChannelRecord, StreamRecord};

impl StateReader {
    /// The stream with this name, if [`StateReader::find_stream`] has found it and it has not changed since.
    pub fn cached_stream(&self, basin: &BasinName, name: &StreamName) -> Option<Arc<StreamRecord>> {
        self.db.lookups().stream(basin, name)
    }

    /// [`View::stream`], kept for [`StateReader::cached_stream`].
    pub fn find_stream(
        &self,
        basin: &BasinRecord,
        name: &StreamName,
    ) -> Result<Option<Arc<StreamRecord>>, StoreError> {
        // Needs no snapshot: if the stream is purged between the two reads, its name was free at that moment.
        let read = || View::new(&*self.db).stream(basin.id, name);
        self.db.lookups().read_stream(&basin.name, read)
    }

    /// [`View::channels`], read again only after a change.
    pub fn cached_channels(&self) -> Result<Arc<[ChannelRecord]>, StoreError> {
        self.db.lookups().channels(|| self.channels())
    }
}
