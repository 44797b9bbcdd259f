//! A radix tree of name prefixes, with one row for each node.
//!
//! Every operation reads only the nodes on one path, by their keys. So its cost depends neither on the prefixes of other
//! names, nor on the deleted rows that a scan would have to skip.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use millrace_api::id::StreamId;

use crate::error::StoreError;
use crate::record::prefix_tree::{Edge, PrefixNode, Tree};
use crate::state::kv::Read;
use crate::state::table::{PrefixNodes, ReadTable};
use crate::state::txn::Txn;

/// Decodes each node only once, however many names pass it.
pub struct Reader<'a> {
    state: &'a dyn Read,
    nodes: BTreeMap<(Tree, Vec<u8>), PrefixNode>,
}

impl<'a> Reader<'a> {
    pub fn new(state: &'a dyn Read) -> Self {
        let nodes = BTreeMap::new();
        Self { state, nodes }
    }

    /// The members whose prefixes this name starts with.
    pub fn covering(&mut self, tree: Tree, name: &[u8]) -> Result<Vec<StreamId>, StoreError> {
        Ok(self.walk(tree, name)?.0)
    }

    /// The most members that cover any one name with this prefix.
    pub fn overlap(&mut self, tree: Tree, prefix: &[u8]) -> Result<u32, StoreError> {
        let (outer, inner) = self.walk(tree, prefix)?;
        Ok(outer.len() as u32 + inner)
    }

    /// Returns the members on the path, and the height of those that extend it.
    fn walk(&mut self, tree: Tree, path: &[u8]) -> Result<(Vec<StreamId>, u32), StoreError> {
        let (mut members, mut at) = (Vec::new(), 0);
        loop {
            let node = match self.nodes.entry((tree, path[..at].to_vec())) {
                Entry::Occupied(known) => known.into_mut(),
                Entry::Vacant(unknown) => {
                    let node = self.state.row::<PrefixNodes>(unknown.key())?;
                    unknown.insert(node.unwrap_or_default())
                }
            };
            members.extend(&node.members);
            let rest = &path[at..];
            let Some(byte) = rest.first() else {
                return Ok((members, node.height() - node.members.len() as u32));
            };
            match node.find(*byte).map(|index| &node.edges[index]) {
                Ok(edge) if rest.starts_with(&edge.label) => at += edge.label.len(),
                Ok(edge) if edge.label.starts_with(rest) => return Ok((members, edge.height)),
                _ => return Ok((members, 0)),
            }
        }
    }
}

/// Adds or removes a member. Returns whether that changed the tree.
pub fn set(
    txn: &mut Txn<'_>,
    tree: Tree,
    prefix: &[u8],
    member: StreamId,
    is_present: bool,
) -> Result<bool, StoreError> {
    let node = txn.row::<PrefixNodes>(&(tree, prefix.to_vec()))?;
    let mut members = node.unwrap_or_default().members;
    if members.contains(&member) == is_present {
        return Ok(false);
    }
    members.retain(|id| *id != member);
    members.extend(is_present.then_some(member));
    replace(txn, tree, prefix, 0, members)?;
    Ok(true)
}

/// Replaces the members of `prefix`, starting at the node of its first `at` bytes. Returns the edge from that place to
/// the first node that remains.
fn replace(
    txn: &mut Txn<'_>,
    tree: Tree,
    prefix: &[u8],
    at: usize,
    members: Vec<StreamId>,
) -> Result<Option<Edge>, StoreError> {
    let (key, rest) = ((tree, prefix[..at].to_vec()), &prefix[at..]);
    let before = txn.row::<PrefixNodes>(&key)?.unwrap_or_default();
    let mut node = before.clone();
    if let Some(byte) = rest.first() {
        let (index, shared) = match node.find(*byte) {
            Ok(index) => (index, split(txn, &key, node.edges.remove(index), rest)),
            Err(index) => (index, rest.len()),
        };
        if let Some(mut edge) = replace(txn, tree, prefix, at + shared, members)? {
            edge.label = [&rest[..shared], &edge.label].concat();
            node.edges.insert(index, edge);
        }
    } else {
        node.members = members;
    }
    if node.members.is_empty() && node.edges.len() <= usize::from(at > 0) {
        txn.remove::<PrefixNodes>(&key);
        return Ok(node.edges.pop());
    }
    if node != before {
        txn.write::<PrefixNodes>(&key, &node);
    }
    Ok(Some(Edge {
        label: Vec::new(),
        height: node.height(),
    }))
}

/// Makes sure that there is a node where `rest` leaves this edge of `parent`, and returns its distance.
fn split(txn: &mut Txn<'_>, (tree, parent): &(Tree, Vec<u8>), mut edge: Edge, rest: &[u8]) -> usize {
    let shared = edge.label.iter().zip(rest).take_while(|(a, b)| a == b).count();
    if shared < edge.label.len() {
        edge.label.drain(..shared);
        let node = PrefixNode {
            members: Vec::new(),
            edges: vec![edge],
        };
        txn.write::<PrefixNodes>(&(*tree, [parent, &rest[..shared]].concat()), &node);
    }
    shared
}

#[cfg(test)]
mod tests {
    use millrace_api::id::BasinId;
    use proptest::prelude::*;

    use super::*;
    use crate::state::memory::MemoryState;

    const TREE: Tree = Tree {
        number: 0,
        basin: BasinId(1),
    };

    proptest! {
        #[test]
        fn a_tree_answers_like_a_list_and_ends_without_rows(
            prefixes in proptest::collection::vec("[ab]{0,5}", 12),
            steps in proptest::collection::vec((0usize..12, any::<bool>(), "[ab]{0,6}"), 0..60),
        ) {
            let (state, mut present) = (MemoryState::default(), [false; 12]);
            let mut txn = Txn::new(&state);
            let removals = (0..12).map(|member| (member, false, String::new()));
            for (member, is_present, name) in steps.into_iter().chain(removals) {
                let changed = set(&mut txn, TREE, prefixes[member].as_bytes(), StreamId(member as u128), is_present);
                prop_assert_eq!(changed.unwrap(), present[member] != is_present);
                present[member] = is_present;

                let covering = |name: &str| {
                    let found = (0..12).filter(|it| present[*it] && name.starts_with(&prefixes[*it]));
                    Vec::from_iter(found.map(|it| StreamId(it as u128)))
                };
                let mut reader = Reader::new(&txn);
                let mut found = reader.covering(TREE, name.as_bytes()).unwrap();
                found.sort();
                prop_assert_eq!(found, covering(&name));
                let inner = prefixes.iter().filter(|it| it.starts_with(&name));
                let overlap = inner.chain([&name]).map(|it| covering(it).len() as u32).max();
                prop_assert_eq!(reader.overlap(TREE, name.as_bytes()).ok(), overlap);
                for ((_, prefix), node) in txn.rows::<PrefixNodes>(&[], None, usize::MAX).unwrap() {
                    prop_assert!(!node.members.is_empty() || node.edges.len() > usize::from(!prefix.is_empty()));
                }
            }
        }
    }
}
