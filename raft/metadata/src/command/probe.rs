//! A command that tests alone have, to see what becomes of one that is newer than the cluster.

use crate::version::{VERSION_MAX, VERSION_PREVIOUS, Version};

/// A command of the previous release, with a field of this one. Changes nothing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Probe {
    pub later: bool,
}

impl Probe {
    pub fn fields_need(&self) -> Version {
        if self.later { VERSION_MAX } else { VERSION_PREVIOUS }
    }
}
