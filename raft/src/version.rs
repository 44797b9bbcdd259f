//! The version of a cluster: a number that says what its members tell each other and store.
//!
//! While a cluster is upgraded, programs of two releases run side by side. All of them keep to the version that the
//! state names, whatever more they can. It is raised when every member can do more, and never lowered
//! ([`crate::command::SetVersion`]).

use std::fmt;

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

impl Default for Release {
    /// This program, built by somebody who gave it no name.
    fn default() -> Self {
        Self {
            name: String::new(),
            version_max: VERSION_MAX,
        }
    }
}
