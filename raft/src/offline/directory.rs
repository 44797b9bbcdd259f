//! Writes a metadata directory whose group has one member.
//!
//! The directory looks like that of a member that has just installed a snapshot: the log is empty, and begins after an
//! entry that made this node the only voter. Members that join later receive the snapshot.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use millrace_api::id::NodeId;
use millrace_metadata::apply::advance;
use millrace_metadata::error::StoreError;
use millrace_metadata::id::{ClusterId, DirectoryId};
use millrace_metadata::record::{LogPosition, MemberNode, Members};
use millrace_metadata::state::table::ReadTable;
use millrace_metadata::state::txn::Txn;
use millrace_metadata::version::VERSION_MAX;

use super::draft::{Draft, copy_rows};
use crate::codec::log::log_id_at;
use crate::error::MetaError;
use crate::store::blocking::Blocking;
use crate::store::dir::{FINDER_FILE, MetaDir, Owner, beside, names_in, remove_if_there, sync_parent};
use crate::store::log::LogStore;
use crate::store::machine::Machine;

/// The only member of a new group. The fields are those of [`crate::group::MetaOptions`].
#[derive(Debug, Clone)]
pub struct Founder {
    pub node: NodeId,
    pub cluster: Option<ClusterId>,
    pub directory: Option<DirectoryId>,
    pub address: String,
}

impl Draft {
    /// Writes the metadata directory `dir`, which must be missing or empty. After a crash it is complete or unchanged.
    /// The log continues after the applied index of the rows.
    pub fn write_directory(&self, dir: &Path, founder: &Founder) -> Result<(), MetaError> {
        if dir.exists() && !names_in(dir)?.is_empty() {
            let why = format!("cannot write metadata to {}: it is not empty", dir.display());
            return Err(MetaError::Unusable(why.into()));
        }
        let part = beside(dir, ".part");
        remove_if_there(&part)?;
        self.fill(&part, founder)?;
        // If it stays, the rename fails.
        let _ = std::fs::remove_file(dir.join(FINDER_FILE));
        std::fs::rename(&part, dir).map_err(|error| StoreError::io("move the metadata into place", error))?;
        Ok(sync_parent(dir)?)
    }

    fn fill(&self, path: &Path, founder: &Founder) -> Result<(), MetaError> {
        let owner = Owner {
            node: founder.node,
            cluster: founder.cluster,
            directory: founder.directory,
            knows: VERSION_MAX,
        };
        let dir = MetaDir::open(path, owner)?;
        dir.raise(self.version()?)?;
        let before = self.state.applied()?.last.unwrap_or_default();
        let last = LogPosition {
            term: before.term + 1,
            node: founder.node.0,
            index: before.index + 1,
        };
        LogStore::open(&dir.log(), Blocking::Inline)?.begin_after(log_id_at(last))?;
        let machine = Machine::open(dir, Blocking::Inline, None)?;
        let state = machine.state();
        copy_rows(self, &state)?;
        let member = MemberNode {
            address: founder.address.clone(),
            directory: founder.directory,
        };
        let members = Members {
            configs: vec![BTreeSet::from([last.node])],
            nodes: BTreeMap::from([(last.node, member)]),
        };
        let mut txn = Txn::new(&*state);
        advance(&mut txn, last, Some(members))?;
        state.commit(txn.into_changes())?;
        // This also syncs the state.
        machine.build()?;
        Ok(())
    }
}
