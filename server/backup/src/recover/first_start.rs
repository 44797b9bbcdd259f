//! Keeps a recovered node from starting if the operator has turned back to the majority.
//!
//! Its metadata fences every lost node that reaches it, and its sweeps would delete their objects. So a recovery leaves a
//! note in the new metadata directory, and the first start checks it before it opens the cluster port: the fences must
//! still be in the shared store. Without such a store, no lost voter may be running.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use futures::FutureExt;
use futures::future::{join_all, select_ok};
use millrace_api::id::NodeId;
use millrace_metadata::id::{ClusterId, DirectoryId};
use millrace_raft::identity::Identity;
use millrace_raft::offline::{Survivor, ask_one, recovery_note, write_durably};
use millrace_server_base::config::{ClusterConfig, ExpressConfig, ExpressZone, STANDARD_ZONE};
use millrace_server_base::env::Env;
use millrace_server_stores::location::in_effect;
use millrace_server_stores::redacted;
use millrace_wal::{Claim, LogSettings, ReadRange, StoreError, Use, read_marker};
use serde::{Deserialize, Serialize};

use super::{RecoverError, Report, Setup, members};

#[derive(Serialize, Deserialize)]
struct Note {
    fenced: Vec<u64>,
    /// The zones that have the fences, with the location that the metadata records.
    zones: Vec<(u32, Option<String>)>,
    /// ID and address of the voters that were down. Any majority without this node has one of them.
    voters: Vec<(u64, String)>,
    /// A voter that an earlier start found running. It may be down by chance at the next one.
    running: Option<u64>,
}

/// The settings of a starting node.
pub struct FirstStart<'a> {
    pub metadata_dir: PathBuf,
    pub cluster: &'a ClusterConfig,
    pub store: Option<&'a String>,
    pub express: Option<&'a ExpressConfig>,
    pub env: &'a Env,
}

pub(super) fn note(setup: &Setup, survivor: &Survivor, report: &Report) -> Result<Vec<u8>, RecoverError> {
    let mut zones = Vec::from_iter(setup.store.as_ref().map(|_| (STANDARD_ZONE, None)));
    for zone in report
        .zones
        .iter()
        .filter(|zone| setup.store.is_none() && zone.unreadable.is_none())
    {
        let row = survivor.draft.reader().zone_row(zone.zone)?;
        zones.push((zone.zone, row.and_then(|row| row.location)));
    }
    let members = &survivor.members;
    let is_other_voter = |node: &u64| {
        *node != report.node.0
            && !report.running.contains(&NodeId(*node))
            && members.configs.iter().any(|voters| voters.contains(node))
    };
    let voters = members.nodes.iter().filter(|(node, _)| is_other_voter(node));
    let note = Note {
        fenced: report.lost_nodes.iter().map(|node| node.0).collect(),
        zones,
        voters: voters
            .map(|(node, member)| (*node, member.address.clone()))
            .collect(),
        running: None,
    };
    Ok(note.encode())
}

impl Note {
    fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("numbers and strings")
    }
}

impl FirstStart<'_> {
    /// Does nothing unless this is the first start after a recovery. Waits for a store that does not answer.
    pub async fn check(&self) -> Result<(), RecoverError> {
        let path = recovery_note(&self.metadata_dir)?;
        let unusable = |error: io::Error| RecoverError::Unusable(format!("{}: {error}", path.display()));
        let Some(mut note) = read(&path).map_err(unusable)? else {
            return Ok(());
        };
        let urls: Vec<String> = note
            .zones
            .iter()
            .filter_map(|(zone, location)| self.url(*zone, location.as_deref()))
            .collect();
        if !urls.is_empty() {
            // Turning back takes the fences out of every store, so the first answer decides.
            let looks = urls.iter().map(|url| self.unfenced(url, &note.fenced).boxed());
            if let (Some(node), _) = select_ok(looks).await? {
                return Err(RecoverError::Abandoned(node));
            }
        } else if note.running.is_none() {
            note.running = self.running(&note.voters).await?;
        }
        if let Some(node) = note.running {
            write_durably(&path, &note.encode()).map_err(unusable)?;
            return Err(RecoverError::LostNodeRuns {
                node: NodeId(node),
                note: path,
            });
        }
        fs::remove_file(&path)
            .and_then(|()| File::open(&self.metadata_dir)?.sync_all())
            .map_err(unusable)
    }

    /// `None` for the disk of a node.
    fn url(&self, zone: u32, location: Option<&str>) -> Option<String> {
        if zone == STANDARD_ZONE {
            return self.store.cloned();
        }
        match in_effect(self.express?.zones.get(zone as usize - 1)?, location) {
            ExpressZone::Url(url) => Some(url),
            ExpressZone::Disk(_) => None,
        }
    }

    /// A node whose fence was deleted from this store.
    async fn unfenced(&self, url: &str, nodes: &[u64]) -> Result<Option<NodeId>, RecoverError> {
        let name = redacted(url);
        let look = async {
            let store = self
                .env
                .stores
                .open_for(url, Use::ReadOnly, &LogSettings::default())?;
            let store = store.at_startup(&name);
            if store.run(read_marker).await?.is_none() {
                return Err(StoreError::Invalid("it has no marker".into()));
            }
            for node in nodes.iter().copied().map(NodeId) {
                if store
                    .get(&Claim::fence(node).key(), ReadRange::Full)
                    .await?
                    .is_none()
                {
                    return Ok(Some(node));
                }
            }
            Ok(None)
        };
        look.await.map_err(|error| RecoverError::NoStore {
            url: name,
            why: error.to_string(),
        })
    }

    /// A lost voter that answers as a member of the cluster.
    async fn running(&self, voters: &[(u64, String)]) -> Result<Option<u64>, RecoverError> {
        let identity = Identity {
            cluster: Some(ClusterId::of_name(&self.cluster.name)),
            node: self.cluster.node,
            directory: Some(DirectoryId(self.env.random_u128())),
        };
        let transport = members::transport(self.cluster, identity, self.env)?;
        let asked: Vec<_> = voters
            .iter()
            .map(|(node, address)| ask_one(NodeId(*node), address.clone(), &transport))
            .collect();
        let mut answers = join_all(asked).await.into_iter().flatten();
        Ok(answers
            .find(|answer| answer.initialized)
            .map(|answer| answer.identity.node.0))
    }
}

fn read(path: &Path) -> io::Result<Option<Note>> {
    match fs::read(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        bytes => Ok(Some(serde_json::from_slice(&bytes?)?)),
    }
}
