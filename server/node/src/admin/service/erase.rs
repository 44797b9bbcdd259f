//! Runs `millrace storage erase`, and lists the backups that still hold the erased records.

use futures::stream::BoxStream;
use millrace_server_backup::archive::Archive;
use millrace_server_base::env::Env;
use millrace_server_base::ttl::Ttls;
use millrace_server_maintenance::erasure::now::{EraseNow, Erased, Progress};
use millrace_server_maintenance::erasure::status::ErasureStatus;
use millrace_server_stores::redacted;
use tonic::Status;

use super::maintenance::Maintenance;
use crate::admin::pb::{self, erase_event::Event};

/// The last event has the result.
pub type EraseEvents = BoxStream<'static, Result<pb::EraseEvent, Status>>;

#[derive(Clone)]
pub struct Erasure {
    pub status: ErasureStatus,
    pub ttls: Ttls,
    /// The target of scheduled backups.
    pub backup_url: Option<String>,
    pub env: Env,
}

impl Erasure {
    pub(super) fn start(self, storage: &Maintenance) -> Result<EraseEvents, Status> {
        let sweep = storage.sweep_run(false);
        storage.told(|out| async move {
            let erase = EraseNow {
                cell: sweep.cell.clone(),
                status: self.status.clone(),
                ttls: self.ttls.clone(),
                out,
            };
            let erased = erase.run(sweep).await.map_err(|error| error.to_string())?;
            let event = Some(Event::Erased(self.with_backups(erased).await));
            Ok::<_, String>(pb::EraseEvent { event })
        })
    }

    async fn with_backups(&self, erased: Erased) -> pb::Erased {
        let mut result = pb::Erased {
            removed_before_ms: erased.removed_before_ms,
            backups_before_ms: erased.rewritten_at_ms,
            objects: erased.objects,
            backup_target: self.backup_url.as_deref().map(redacted),
            ..pb::Erased::default()
        };
        let Some(url) = self.backup_url.clone() else {
            return result;
        };
        match Archive::list_at(url, &self.env).await {
            Ok(listing) => {
                let finished = listing.backups.into_iter().map(|it| (it.id, it.began_ms));
                let unreadable = listing.unreadable.into_iter().map(|(id, _)| (id, 0));
                let all = finished.chain(listing.unfinished).chain(unreadable);
                let earlier = all.filter(|(_, began_ms)| *began_ms <= erased.rewritten_at_ms);
                result.backups = earlier.map(|(id, _)| id.to_string()).collect();
            }
            Err(error) => result.backup_error = Some(error.to_string()),
        }
        result
    }
}

impl From<Progress> for pb::EraseEvent {
    fn from(Progress { what, done, total }: Progress) -> Self {
        Self {
            event: Some(Event::Progress(pb::Progress { what, done, total })),
        }
    }
}
