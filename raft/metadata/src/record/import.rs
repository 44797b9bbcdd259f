//! What the metadata keep of imports, and whom that shuts out.

use millrace_api::bug::{Bug, planted};
use millrace_api::id::StreamId;
use millrace_api::position::SeqNum;

use super::{BasinRecord, StreamRecord};

/// The import that created a stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Import {
    /// The importer's name for the source stream.
    pub origin: String,
    /// The importer's note that it has compared all earlier records with the source.
    pub verified: SeqNum,
    /// The tail at which the import ended; `None` while it is under way.
    pub ended_at: Option<SeqNum>,
    /// Every record that the importer appends must be one JSON value.
    pub json: bool,
}

impl StreamRecord {
    /// Whether its import is under way. Once this is false, it stays false.
    pub fn is_importing(&self) -> bool {
        self.import.as_ref().is_some_and(|it| it.ended_at.is_none())
    }

    /// Whether the import with this ID created it.
    pub fn is_import(&self, id: StreamId) -> bool {
        self.id == id && self.import.is_some()
    }
}

impl BasinRecord {
    pub fn is_importing(&self) -> bool {
        self.import_revision % 2 == 1
    }

    /// Whether only an importer may use a name in this basin. `found` is the stream that has the name.
    pub fn reserves_for_import(&self, found: Option<&StreamRecord>) -> bool {
        match found {
            Some(stream) if stream.deletion.is_none() => stream.is_importing() && !planted(Bug::ImportOpen),
            _ => self.is_importing() && self.deleted_at_ms.is_none() && !planted(Bug::ImportBasinOpen),
        }
    }
}
