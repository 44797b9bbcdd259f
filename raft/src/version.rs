//! The version of a cluster: a number that says what its members tell each other and store.
//!
//! While a cluster is upgraded, programs of two releases run side by side. All of them keep to the version that the
//! state names, whatever more they can. It is raised when every member can do more, and never lowered
//! ([`crate::command::SetVersion`]).

use std::fmt;

use crate::command::{Command, Response};
use crate::refused::Refused;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Version(pub u32);

/// The newest version that this program knows.
pub const VERSION_MAX: Version = Version(3);

impl Version {
    /// Of a state that names none.
    pub const FIRST: Self = Self(1);

    /// This version, for a program that knows versions up to `knows`.
    pub fn known_up_to(self, knows: Self) -> Result<Self, TooNew> {
        if self <= knows {
            Ok(self)
        } else {
            Err(TooNew { needs: self, knows })
        }
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A program does not know a version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "cluster version {needs} is required, but this release supports versions up to {knows}: run a newer release"
)]
pub struct TooNew {
    pub needs: Version,
    pub knows: Version,
}

/// What a member runs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Release {
    /// For people; empty if it is not known.
    pub name: String,
    /// The newest version of a cluster that it knows.
    pub version_max: Version,
}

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

impl Default for Release {
    /// This program, built by somebody who gave it no name.
    fn default() -> Self {
        Self {
            name: String::new(),
            version_max: VERSION_MAX,
        }
    }
}
