//! The arguments of `millrace backup`.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context;
use clap::{Args, Subcommand};
use millrace_server_backup::format::BackupId;
use millrace_server_base::env::Env;

use crate::admin::reach::ReachArgs;
use crate::times;

/// Take, list, verify and prune backups
///
/// A backup target is a directory or a bucket prefix with the backups of one cluster: file:///DIR,
/// s3://BUCKET/PREFIX, gs://… or az://…. If any MILLRACE_BACKUP_AWS_* variable is set, these replace the AWS_*
/// variables for the target; the same holds for GOOGLE_* and AZURE_*. Only `create` needs a running node.
#[derive(Debug, Args)]
pub struct BackupArgs {
    #[command(subcommand)]
    pub command: BackupCommand,
}

#[derive(Debug, Subcommand)]
pub enum BackupCommand {
    /// Take a backup of a running cluster
    ///
    /// The backup holds everything that was acknowledged before the command began. A node does the work, with
    /// its own credentials and file system, and copies only what the target lacks. Ctrl-C cancels the backup; the
    /// next one reuses what was copied. In a cluster, a directory is on the node that --node names, or else on the
    /// node whose settings the command has.
    Create {
        /// Backup target; empty, or with backups of the same cluster
        #[arg(long, value_name = "URL")]
        to: String,
        #[command(flatten)]
        reach: Box<ReachArgs>,
    },
    /// List the backups in a target, oldest first
    ///
    /// Exits with status 1 if a manifest cannot be read.
    List {
        #[command(flatten)]
        target: Target,
    },
    /// Read every byte of a backup and check it against its metadata
    ///
    /// Runs the checks of `millrace storage verify`, and prints one line for each problem. With --json, each line is
    /// an object and the last is a summary. Exits with status 1 if the backup cannot be restored as a whole. Keeps a
    /// temporary copy of the metadata under TMPDIR.
    Verify {
        #[command(flatten)]
        target: Target,
        /// Verify the backup with this ID, or the newest that began at or before this time, such as
        /// 1h (ago) or '2026-01-31 12:00Z' [default: the newest]
        #[arg(long, value_name = "TIME|ID", value_parser = At::parse)]
        at: Option<At>,
        /// Directory for the temporary copy if TMPDIR is not writable
        #[arg(long, value_name = "DIR", env = "MILLRACE_DATA_DIR")]
        data_dir: Option<PathBuf>,
    },
    /// Delete old backups, and the files that no remaining backup needs
    ///
    /// Never deletes the newest backup. Safe to interrupt, and to run beside a backup or another prune. While a
    /// backup is running, files are left for the next prune.
    Prune {
        #[command(flatten)]
        target: Target,
        /// Keep the backups that began at most this long before the newest one, such as 30d
        #[arg(long, value_name = "DURATION", value_parser = humantime::parse_duration)]
        keep: Duration,
        /// Print what would be deleted, without deleting anything
        #[arg(long)]
        dry_run: bool,
        /// Make room in a full target: count --keep from now, and give up backups that are running or were interrupted
        #[arg(long)]
        target_full: bool,
    },
}

#[derive(Debug, Args)]
pub struct Target {
    /// Backup target, such as file:///DIR or s3://BUCKET/PREFIX
    #[arg(long, value_name = "URL")]
    pub from: String,
    /// Print JSON output
    #[arg(long)]
    pub json: bool,
}

/// Selects a backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum At {
    /// Milliseconds since the Unix epoch.
    Time(u64),
    Id(BackupId),
}

impl At {
    pub fn parse(text: &str) -> anyhow::Result<Self> {
        if let Some(id) = BackupId::parse(text).filter(|id| id.to_string() == text) {
            return Ok(Self::Id(id));
        }
        times::require_offset(text)?;
        times::past(text, Env::system().now_ms())?.map(Self::Time).context(
            "expected a backup ID, or a time such as 1h (ago), '2026-01-31 12:00Z' or @1769860800000 (Unix milliseconds)",
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_listed_time_or_id_selects_its_backup_and_a_time_without_offset_is_refused() {
        let ms = 1_769_860_800_123;
        assert_eq!(
            At::parse(&millrace_api::json::Rfc3339(ms).to_string()).unwrap(),
            At::Time(ms)
        );
        assert_eq!(At::parse("2026-01-31T13:00:00.123+01:00").unwrap(), At::Time(ms));
        let id = BackupId {
            number: 7,
            nonce: 0xabc,
        };
        assert_eq!(At::parse(&id.to_string()).unwrap(), At::Id(id));
        for bad in [
            "2026-01-31",
            "2026-01-31T12:00:00",
            "1969-01-01T00:00:00Z",
            "yesterday",
            "2026-01",
        ] {
            assert!(At::parse(bad).is_err(), "{bad}");
        }
    }
}
