//! What clients ask of a node and how it ends: request metrics, the counters of `millrace top`, and the access log.
//!
//! ```text
//!  listener ─► Exchange ◄─ access and sessions: who, which stream, how many bytes
//!                 │ when it is dropped
//!                 └─► metrics, top, access log
//! ```
//!
//! The listener begins an [`Exchange`] before any routing and reports the response, so no path through the protocols can
//! leave a request out, and one that is cancelled counts too.

pub mod access_log;
mod counts;
mod exchange;
mod export;
mod labels;
mod session;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use tokio::time::Instant;

use self::access_log::AccessLog;
use self::counts::Counts;
pub use self::exchange::Exchange;
pub use self::labels::{Action, Code, Protocol};
pub(crate) use self::session::{Appends, Submitted, Tally};
use millrace_server_base::striped::Striped;
use millrace_server_base::top::{Kind, Report, Top};

/// The traffic of one node. Clones share it.
#[derive(Clone)]
pub struct Traffic(Arc<Shared>);

struct Shared {
    counts: Striped<Counts>,
    top: Top,
    log: Option<AccessLog>,
}

impl Traffic {
    pub fn new(log: Option<AccessLog>) -> Self {
        Self(Arc::new(Shared {
            counts: Striped::default(),
            top: Top::new(Instant::now()),
            log,
        }))
    }

    /// Who has caused the most load recently.
    pub fn top(&self, kind: Kind) -> Report {
        self.0.top.report(Instant::now(), kind)
    }

    /// Waits briefly until the access log is written. Later requests are not logged.
    pub async fn finish(&self) {
        if let Some(log) = &self.0.log {
            log.finish().await;
        }
    }
}
