//! What the program that runs a node shares with it.

use tokio::sync::watch;

use crate::memory::Buffers;
use crate::metrics::{Counter, Registry};

/// Clones share the state.
#[derive(Clone)]
pub struct Process {
    reloads: watch::Sender<()>,
    /// Counted by whatever writes the log.
    pub log_lines_dropped: Counter,
    /// A node sets them from its settings when it starts.
    pub buffers: Buffers,
}

impl Default for Process {
    fn default() -> Self {
        Self {
            reloads: watch::Sender::new(()),
            log_lines_dropped: Counter::default(),
            buffers: Buffers::default(),
        }
    }
}

impl Process {
    /// Asks the node to read its certificates and limits again, as SIGHUP does.
    pub fn reload(&self) {
        self.reloads.send_replace(());
    }

    /// The reloads that are asked for from now on.
    pub fn reloads(&self) -> Reloads {
        Reloads(self.reloads.subscribe())
    }

    pub fn register(&self, registry: &mut Registry) {
        let help = "Log lines dropped because standard error was blocked, full or closed";
        registry.counter("log_lines_dropped", help, &self.log_lines_dropped);
    }
}

pub struct Reloads(watch::Receiver<()>);

impl Reloads {
    /// Waits for a request. Several since the last call count as one. Cancel safe.
    pub async fn next(&mut self) {
        if self.0.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    }

    /// Calls `reload` after each request. Never ends.
    pub async fn for_each(mut self, reload: impl Fn()) {
        loop {
            self.next().await;
            reload();
        }
    }
}
