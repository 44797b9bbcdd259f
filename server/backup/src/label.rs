//! The names by which the reports of a restore and of a recovery refer to a stream.

use millrace_metadata::error::StoreError;
use millrace_metadata::query::StreamRecord;
use millrace_raft::reader::StateReader;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct StreamLabel {
    pub basin: String,
    pub stream: String,
}

pub fn label(state: &StateReader, record: &StreamRecord) -> Result<StreamLabel, StoreError> {
    let basin = state.basin_by_id(record.basin)?;
    Ok(StreamLabel {
        basin: basin.map_or_else(|| record.basin.to_string(), |basin| basin.name.to_string()),
        stream: record.name.to_string(),
    })
}
