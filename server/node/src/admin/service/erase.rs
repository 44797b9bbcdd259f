//! Runs `millrace storage erase`, and lists the backups that still hold the erased records.

use std::path::{Path, PathBuf};
use std::{fs, io};

use futures::stream::BoxStream;
use millrace_server_backup::archive::{Archive, Listing};
use millrace_server_base::env::Env;
use millrace_server_base::ttl::Ttls;
use millrace_server_maintenance::erasure::leftovers::Consent;
use millrace_server_maintenance::erasure::now::{EraseNow, Erased, Progress};
use millrace_server_maintenance::erasure::status::ErasureStatus;
use millrace_server_stores::redacted;
use tonic::Status;

use super::maintenance::Maintenance;
use crate::admin::pb::{self, erase_event::Event};

/// How the names begin of what `storage repair` and `recover` set aside in a data directory.
const SET_ASIDE: [&str; 3] = ["damaged-chunks-", "repair-pending", "meta-before-recovery-"];

/// The last event has the result.
pub type EraseEvents = BoxStream<'static, Result<pb::EraseEvent, Status>>;

#[derive(Clone)]
pub struct Erasure {
    pub status: ErasureStatus,
    pub ttls: Ttls,
    /// The target of scheduled backups.
    pub backup_url: Option<String>,
    pub data_dir: Option<PathBuf>,
    pub env: Env,
}

impl Erasure {
    pub(super) fn start(
        self,
        storage: &Maintenance,
        request: pb::EraseRequest,
    ) -> Result<EraseEvents, Status> {
        let consent = Consent {
            confirm_wiped: request.confirm_wiped,
            delete_unrecovered: request.delete_unrecovered,
        };
        let sweep = storage.sweep_run(false);
        storage.told(|out| async move {
            let erase = EraseNow {
                cell: sweep.cell.clone(),
                status: self.status.clone(),
                ttls: self.ttls.clone(),
                out,
            };
            let data_dir = self.data_dir.clone();
            let listed = self
                .env
                .blocking
                .run(move || Ok(data_dir.as_deref().map(set_aside).transpose()));
            let listed = listed.await.map_err(|error| error.to_string())?;
            let listed = listed.map_err(|error| format!("failed to list the data directory: {error}"))?;
            let erased = erase
                .run(sweep, consent, listed.unwrap_or_default())
                .await
                .map_err(|error| error.to_string())?;
            let event = Some(Event::Erased(self.with_backups(erased).await));
            Ok::<_, String>(pb::EraseEvent { event })
        })
    }

    async fn with_backups(&self, erased: Erased) -> pb::Erased {
        let mut result = pb::Erased {
            removed_before_ms: erased.removed_before_ms,
            backups_before_ms: erased.rewritten_at_ms,
            objects: erased.objects,
            unchecked: erased.unchecked.clone(),
            backup_target: self.backup_url.as_deref().map(redacted),
            ..pb::Erased::default()
        };
        let Some(url) = self.backup_url.clone() else {
            return result;
        };
        match Archive::list_at(url, &self.env).await {
            Ok(listing) => result.backups = backups_with_records(listing, &erased),
            Err(error) => result.backup_error = Some(error.to_string()),
        }
        result
    }
}

fn backups_with_records(listing: Listing, erased: &Erased) -> Vec<String> {
    let finished = listing.backups.into_iter().map(|it| (it.id, it.began_ms));
    let unreadable = listing.unreadable.into_iter().map(|(id, _)| (id, 0));
    let all = finished.chain(listing.unfinished).chain(unreadable);
    let earlier = all.filter(|(_, began_ms)| *began_ms <= erased.rewritten_at_ms);
    earlier.map(|(id, _)| id.to_string()).collect()
}

fn set_aside(data_dir: &Path) -> io::Result<Vec<String>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(data_dir)? {
        let entry = entry?;
        if SET_ASIDE
            .iter()
            .any(|name| entry.file_name().to_string_lossy().starts_with(name))
        {
            found.push(format!(
                "a repair or recovery set {} aside; delete it",
                entry.path().display()
            ));
        }
    }
    Ok(found)
}

impl From<Progress> for pb::EraseEvent {
    fn from(Progress { what, done, total }: Progress) -> Self {
        Self {
            event: Some(Event::Progress(pb::Progress { what, done, total })),
        }
    }
}

#[cfg(test)]
mod tests {
    use millrace_server_backup::format::BackupId;

    use super::*;

    #[test]
    fn a_backup_that_began_before_the_rewrites_ended_is_listed() {
        let id = |number| BackupId { number, nonce: 0 };
        let listing = Listing {
            backups: Vec::new(),
            unreadable: Vec::new(),
            unfinished: [5, 20, 21].map(|ms| (id(ms), ms)).into(),
        };
        let erased = Erased {
            removed_before_ms: 10,
            rewritten_at_ms: 20,
            objects: 1,
            unchecked: Vec::new(),
        };
        assert_eq!(
            backups_with_records(listing, &erased),
            [5, 20].map(|ms| id(ms).to_string())
        );
    }
}
