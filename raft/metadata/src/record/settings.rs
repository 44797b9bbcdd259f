//! The settings that the voters compare.

/// The value of one setting on one node. Only the nodes can interpret it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeclaredSetting {
    pub name: String,
    pub value: u64,
}
