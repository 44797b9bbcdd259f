//! A hook for tests and the simulator into what a member receives, applies and stores.

use std::fmt;

use millrace_metadata::command::{Command, Response};
use millrace_metadata::refused::Refused;

/// What a member's program makes of messages and rows, where it is not this one. Tests have members of an earlier release
/// by it, which loses in silence what it does not know.
pub trait Knowledge: fmt::Debug + Send + Sync {
    /// What it finds in a request of another member. `message` is its name in the package of the metadata group.
    fn request(&self, message: &str, bytes: &[u8]) -> Vec<u8>;

    /// What it writes of a row; `None` if it knows no such row.
    fn row(&self, family: &str, key: &[u8], row: Vec<u8>) -> Option<Vec<u8>>;

    /// Called for each command that the member applies, before the result is visible. The simulator times faults by it.
    fn applied(&self, _index: u64, _command: &Command, _outcome: &Result<Response, Refused>) {}
}
