//! The rows of a [prefix tree](crate::state::prefix_tree).

use millrace_api::id::{BasinId, StreamId};

/// Identifies a tree. A basin can have many, which its users number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Tree {
    pub number: u64,
    pub basin: BasinId,
}

/// Stored under its prefix. Except for the root, a node has a member or at least two edges.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct PrefixNode {
    /// Those with exactly this prefix.
    pub members: Vec<StreamId>,
    /// In order of their first bytes, which all differ.
    pub edges: Vec<Edge>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Edge {
    /// The bytes that the child adds to the prefix.
    pub label: Vec<u8>,
    /// The child's [`PrefixNode::height`].
    pub height: u32,
}

impl PrefixNode {
    /// The most members of this node and those below it that cover any one name.
    pub fn height(&self) -> u32 {
        self.members.len() as u32 + self.edges.iter().map(|it| it.height).max().unwrap_or(0)
    }

    /// The index of the edge that starts with this byte, or else where it belongs.
    pub fn find(&self, byte: u8) -> Result<usize, usize> {
        self.edges
            .binary_search_by_key(&Some(&byte), |it| it.label.first())
    }
}
