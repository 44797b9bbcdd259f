//! A command that tests alone have, to see what becomes of one that is newer than the cluster.

use crate::version::Version;

/// A command of version 2, with a field of version 3. Changes nothing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Probe {
    /// `false` before version 3.
    pub later: bool,
}

impl Probe {
    pub fn fields_need(&self) -> Version {
        Version(if self.later { 3 } else { 2 })
    }
}
