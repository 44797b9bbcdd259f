//! Where a node's settings put its data.

use std::path::PathBuf;

use millrace_api::id::NodeId;
use url::Url;

use crate::config::ExpressZone;

/// The index of the directory with the metadata in [`Layout::directories`]: the data directory, or without one, the
/// store if that is a directory.
pub(super) const DATA: usize = 0;

/// The settings that decide which disks a node watches.
#[derive(Debug, Clone, Default)]
pub struct SpaceOptions {
    pub data_dir: Option<PathBuf>,
    /// The URL of the standard store.
    pub store: Option<String>,
    pub zones: Vec<ExpressZone>,
    /// `None` on a standalone node.
    pub node: Option<NodeId>,
    /// `None`: it depends on the size of each volume.
    pub reserve: Option<u64>,
}

/// Where a store keeps its objects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Place {
    /// In one of [`Layout::directories`].
    Local(usize),
    /// On the disk of another node.
    Node(NodeId),
    /// In a bucket or in memory, which have no size.
    Unbounded,
}

#[derive(Debug, Clone)]
pub struct Directory {
    /// For the labels of metrics: `data`, `store`, or `zone-1` to `zone-3`.
    pub name: String,
    pub path: PathBuf,
}

#[derive(Debug, Default)]
pub(super) struct Layout {
    pub directories: Vec<Directory>,
    /// `None`: the segments are in the replica stores.
    pub store: Option<Place>,
    /// The replica stores; empty without Express.
    pub zones: Vec<Place>,
}

impl Layout {
    pub fn of(config: &SpaceOptions) -> Self {
        let mut layout = Self::default();
        if let Some(data_dir) = &config.data_dir {
            layout.add("data".into(), data_dir.clone());
        }
        layout.store = config.store.as_ref().map(|url| layout.place("store".into(), url));
        for (number, zone) in (1..).zip(&config.zones) {
            let place = match zone {
                ExpressZone::Url(url) => layout.place(format!("zone-{number}"), url),
                ExpressZone::Disk(node) if Some(*node) == config.node => Place::Local(DATA),
                ExpressZone::Disk(node) => Place::Node(*node),
            };
            layout.zones.push(place);
        }
        layout
    }

    /// Whether this node's disk is a replica store.
    pub fn has_own_zone(&self) -> bool {
        self.zones.contains(&Place::Local(DATA))
    }

    fn place(&mut self, name: String, url: &str) -> Place {
        let url = Url::parse(url).ok().filter(|url| url.scheme() == "file");
        match url.and_then(|url| url.to_file_path().ok()) {
            Some(path) => self.add(name, path),
            None => Place::Unbounded,
        }
    }

    fn add(&mut self, name: String, path: PathBuf) -> Place {
        self.directories.push(Directory { name, path });
        Place::Local(self.directories.len() - 1)
    }
}
