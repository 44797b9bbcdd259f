//! The file `identity` of a data directory: whose it is, and which releases can use it.
//!
//! ```text
//! format 2          the version of the cluster: releases that do not know it leave the directory alone
//! node 1
//! cluster …         absent in a group of one that was never given a cluster
//! directory …
//! ```
//!
//! The format only grows. Of the others, a value that is there never changes.

use std::path::{Path, PathBuf};

use millrace_api::id::NodeId;
use millrace_metadata::error::StoreError;
use millrace_metadata::id::{ClusterId, DirectoryId};
use millrace_metadata::version::{VERSION_MAX, Version};
use parking_lot::Mutex;

use super::dir::write_durably;
use crate::error::MetaError;
use crate::identity::Identity;

const NAME: &str = "identity";

/// The node that opens a directory.
#[derive(Debug, Clone, Copy)]
pub struct Owner {
    pub node: NodeId,
    /// `None` accepts any cluster.
    pub cluster: Option<ClusterId>,
    /// New and random. A directory without an id takes it.
    pub directory: Option<DirectoryId>,
    /// The newest version of a cluster that the program knows.
    pub knows: Version,
}

impl From<NodeId> for Owner {
    /// A node that accepts any cluster.
    fn from(node: NodeId) -> Self {
        Self {
            node,
            cluster: None,
            directory: None,
            knows: VERSION_MAX,
        }
    }
}

#[derive(Debug)]
pub struct IdentityFile {
    path: PathBuf,
    identity: Identity,
    format: Mutex<Version>,
    knows: Version,
}

impl IdentityFile {
    /// Checks that the directory belongs to this node and that the program can use it, or marks a fresh one. Adds a
    /// cluster id and a directory id if missing.
    pub fn open(dir: &Path, owner: Owner) -> Result<Self, MetaError> {
        let path = dir.join(NAME);
        let own = Identity {
            cluster: owner.cluster,
            node: owner.node,
            directory: owner.directory,
        };
        let (identity, format) = match std::fs::read_to_string(&path) {
            Ok(text) => {
                let (found, format) = parse(dir, &text, owner.knows)?;
                must_belong(dir, &found, &own)?;
                let identity = Identity {
                    cluster: found.cluster.or(own.cluster),
                    directory: found.directory.or(own.directory),
                    ..found
                };
                if identity != found {
                    write(&path, &identity, format)?;
                }
                (identity, format)
            }
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                if dir.join("log").exists() {
                    let dir = dir.display();
                    return Err(unusable(format!(
                        "the identity file is missing from the data directory {dir}"
                    )));
                }
                write(&path, &own, Version::FIRST)?;
                (own, Version::FIRST)
            }
            Err(error) => return Err(StoreError::io("read identity", error).into()),
        };
        Ok(Self {
            path,
            identity,
            format: Mutex::new(format),
            knows: owner.knows,
        })
    }

    pub fn identity(&self) -> Identity {
        self.identity
    }

    pub fn knows(&self) -> Version {
        self.knows
    }

    /// See [`super::dir::MetaDir::raise`].
    pub fn raise(&self, version: Version) -> Result<(), StoreError> {
        let mut format = self.format.lock();
        if version > *format {
            let too_new = |why| StoreError::TooNew { what: "the log", why };
            version.known_up_to(self.knows).map_err(too_new)?;
            write(&self.path, &self.identity, version)?;
            *format = version;
        }
        Ok(())
    }
}

fn unusable(why: String) -> MetaError {
    MetaError::Unusable(why.into())
}

fn must_belong(dir: &Path, found: &Identity, own: &Identity) -> Result<(), MetaError> {
    let dir = dir.display();
    if found.node != own.node {
        return Err(unusable(format!(
            "the data directory {dir} belongs to node {}, but this is node {}",
            found.node, own.node
        )));
    }
    match (found.cluster, own.cluster) {
        (Some(found), Some(own)) if found != own => Err(unusable(format!(
            "cluster name mismatch: the data directory {dir} belongs to a different cluster; start the \
             node with that cluster's name, or with an empty directory"
        ))),
        _ => Ok(()),
    }
}

fn write(file: &Path, identity: &Identity, format: Version) -> Result<(), StoreError> {
    let mut text = format!("format {format}\nnode {}\n", identity.node);
    if let Some(cluster) = identity.cluster {
        text += &format!("cluster {cluster}\n");
    }
    if let Some(directory) = identity.directory {
        text += &format!("directory {directory}\n");
    }
    write_durably(file, text.as_bytes()).map_err(|error| StoreError::io("write identity", error))
}

/// The format is looked at first: a later release may say the rest in another way.
fn parse(dir: &Path, text: &str, knows: Version) -> Result<(Identity, Version), MetaError> {
    let field = |name: &str| {
        text.lines()
            .find_map(|line| line.strip_prefix(name)?.strip_prefix(' '))
            .map(str::trim)
    };
    let bad = |name: &str| StoreError::corrupt("identity", format_args!("no valid {name} in {text:?}"));
    let format = field("format").and_then(|value| value.parse().ok()).map(Version);
    let format = format.filter(|format| *format >= Version::FIRST);
    let format = format.ok_or_else(|| bad("format"))?;
    if let Err(why) = format.known_up_to(knows) {
        let dir = dir.display();
        return Err(unusable(format!(
            "the data directory {dir} has format {format} and was not modified: {why}"
        )));
    }
    let node = field("node").and_then(|value| value.parse().ok());
    let cluster = field("cluster").map(|value| ClusterId::parse(value).ok_or_else(|| bad("cluster")));
    let directory = field("directory").map(|value| DirectoryId::parse(value).ok_or_else(|| bad("directory")));
    let identity = Identity {
        cluster: cluster.transpose()?,
        node: NodeId(node.ok_or_else(|| bad("node"))?),
        directory: directory.transpose()?,
    };
    Ok((identity, format))
}
