//! Tells the owner of a channel which streams were opened there.
//!
//! No request may follow: the append that created a stream never arrives, the owner gave up on its own activation, or the
//! previous owner died after a move. A stream that the owner does not know would never become dormant.

use std::sync::{Arc, Weak};

use millrace_api::id::{ChannelId, StreamId};
use millrace_metadata::command::Command;
use millrace_metadata::error::StoreError;
use parking_lot::Mutex;

/// `None` if streams may be missing from the list.
type List = Mutex<Option<Vec<StreamId>>>;

/// The owners that listen.
#[derive(Default)]
pub(crate) struct Openings(Mutex<Vec<(ChannelId, Weak<List>)>>);

/// The streams that were opened on one channel. They accumulate until they are taken, or until this is dropped.
pub struct OpenedStreams(Arc<List>);

impl Openings {
    pub fn listen(&self, channel: ChannelId) -> OpenedStreams {
        let list = Arc::new(Mutex::new(None));
        let mut listeners = self.0.lock();
        listeners.retain(|(_, list)| list.strong_count() > 0);
        listeners.push((channel, Arc::downgrade(&list)));
        OpenedStreams(list)
    }

    /// To be called when the state shows the command's effect.
    pub fn applied(&self, command: &Command) {
        match command {
            Command::CreateActiveStream(c) => self.note(c.channel, c.create.id),
            Command::ActivateStream(c) => self.note(c.channel, c.stream),
            Command::MoveStream(c) => self.note(c.to, c.stream),
            _ => {}
        }
    }

    fn note(&self, channel: ChannelId, stream: StreamId) {
        let listeners = self.0.lock();
        let of_channel = listeners.iter().filter(|(of, _)| *of == channel);
        for list in of_channel.filter_map(|(_, list)| list.upgrade()) {
            if let Some(streams) = list.lock().as_mut() {
                streams.push(stream);
            }
        }
    }

    /// The state was replaced without applying entries.
    pub fn missed(&self) {
        for list in self.0.lock().iter().filter_map(|(_, list)| list.upgrade()) {
            *list.lock() = None;
        }
    }
}

impl OpenedStreams {
    /// The streams since the last call, some of which may not be open. The first time, and after a snapshot was installed,
    /// returns what `all_open` reads instead.
    pub fn take(
        &self,
        all_open: impl FnOnce() -> Result<Vec<StreamId>, StoreError>,
    ) -> Result<Vec<StreamId>, StoreError> {
        let noted = self.0.lock().replace(Vec::new());
        match noted {
            Some(streams) => Ok(streams),
            None => all_open().inspect_err(|_| *self.0.lock() = None),
        }
    }

    /// Has the next call of [`OpenedStreams::take`] return this stream again.
    pub fn put_back(&self, stream: StreamId) {
        if let Some(streams) = self.0.lock().as_mut() {
            streams.push(stream);
        }
    }
}

#[cfg(test)]
mod tests {
    use millrace_metadata::command::ActivateStream;

    use super::*;

    #[test]
    fn an_owner_gets_its_new_streams_or_all_if_some_were_missed() {
        let openings = Openings::default();
        let opened = openings.listen(ChannelId(1));
        let take = || opened.take(|| Ok(vec![StreamId(9)])).unwrap();
        assert!(opened.take(|| Err(StoreError::io("read", "failed"))).is_err());
        assert_eq!(take(), [StreamId(9)]);
        openings.note(ChannelId(1), StreamId(1));
        openings.note(ChannelId(2), StreamId(2));
        assert_eq!(take(), [StreamId(1)]);
        assert!(take().is_empty());
        let (stream, channel) = (StreamId(3), ChannelId(1));
        openings.applied(&ActivateStream { stream, channel }.into());
        opened.put_back(StreamId(1));
        assert_eq!(take(), [stream, StreamId(1)]);
        openings.missed();
        assert_eq!(take(), [StreamId(9)]);
    }
}
