//! Three Express zones in memory that outlive the node, each failing on demand.

use std::sync::Arc;

use millrace_server_base::env::{Env, Stores};
use millrace_server_node::config::Settings;
use millrace_wal::fault::{FaultStore, Faults};
use millrace_wal::{MemoryStore, StoreError, ZoneStore};
use tempfile::TempDir;

use crate::cell::{PATIENCE, Running, env, settings};

/// What `--express` says of them.
const ZONES: &str = "test://zone-1,test://zone-2,test://zone-3";

/// The zones, and the data directory of the node that uses them. Clones share both.
#[derive(Clone)]
pub struct Zones {
    zones: Arc<Vec<Zone>>,
    dir: Arc<TempDir>,
}

pub struct Zone {
    pub store: Arc<MemoryStore>,
    pub faults: Faults,
}

fn express(settings: &mut Settings) {
    settings.express = Some(ZONES.into());
    settings.append_timeout = Some(PATIENCE);
}

impl Zones {
    pub fn new() -> Self {
        let zone = |seed| Zone {
            store: Arc::new(MemoryStore::new()),
            faults: Faults::new(seed),
        };
        Self {
            zones: Arc::new((1..=3).map(zone).collect()),
            dir: Arc::new(tempfile::tempdir().unwrap()),
        }
    }

    /// By its number, from 1.
    pub fn zone(&self, number: usize) -> &Zone {
        &self.zones[number - 1]
    }

    pub async fn start(&self, change: impl FnOnce(&mut Settings)) -> Running {
        Running::start_in(self.dir.path(), self.env(), |settings| {
            express(settings);
            change(settings);
        })
        .await
    }

    /// The error of a start that must fail.
    pub async fn refusal(&self, change: impl FnOnce(&mut Settings)) -> String {
        let settings = settings(self.dir.path(), |settings| {
            settings.store = None;
            express(settings);
            change(settings);
        });
        Running::refusal(settings, self.env()).await
    }

    fn env(&self) -> Env {
        Env {
            stores: Arc::new(self.clone()),
            ..env()
        }
    }
}

impl Zone {
    /// Keys under `wal/`.
    pub async fn chunks(&self) -> Vec<String> {
        self.keys("wal/").await
    }

    pub async fn keys(&self, prefix: &str) -> Vec<String> {
        self.store
            .list(prefix, None, usize::MAX)
            .await
            .expect("memory answers")
    }
}

impl Stores for Zones {
    fn open(&self, url: &str) -> Result<Arc<dyn ZoneStore>, StoreError> {
        let number = url.strip_prefix("test://zone-").map(str::parse::<usize>);
        match number {
            Some(Ok(number)) => {
                let zone = self.zone(number);
                Ok(Arc::new(FaultStore::new(zone.store.clone(), zone.faults.clone())))
            }
            _ => env().stores.open(url),
        }
    }
}
