//! The arguments of `millrace storage`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use crate::admin::reach::ReachArgs;

/// Check a store; inspect, verify, clean up, erase and repair stored data
///
/// `verify` and `sweep` scan everything that a cluster or a standalone node has stored. A running node does
/// the work and reports progress; select it and connect to it with the same options as for
/// `millrace cluster`. For a stopped standalone node, pass its --data-dir, --store and --express.
/// For a node with --metadata store, --store alone works too; this does not take the store over from a running node.
///
/// Exits with status 0 if no problems were found, and 1 otherwise.
#[derive(Debug, Args)]
pub struct StorageArgs {
    #[command(subcommand)]
    pub command: StorageCommand,
}

#[derive(Debug, Subcommand)]
pub enum StorageCommand {
    /// Test whether a store is fit for Millrace, and measure its latency
    ///
    /// Runs the check of a node's startup, races creates of the same key, and uploads a large object. Makes about
    /// 300 requests, writes only under `probe/`, and deletes what it wrote. Needs no node, and is safe on a store
    /// that is in use. It cannot show that the store keeps data through a power failure.
    Check {
        /// Store or backup target, as for `millrace server`: file:///DIR, s3://BUCKET/PREFIX?…
        url: String,
        /// Print JSON output
        #[arg(long)]
        json: bool,
    },

    /// Print an object's header and its runs or frames, and validate its checksums
    ///
    /// Supports chunks and seals (`wal/…`), segment objects (`segments/…`), store markers (`zone`), claims
    /// (`claims/…`) and metadata (`meta/…`). A damaged object is printed as far as it is readable, and the
    /// command exits with status 1.
    Inspect {
        /// Path of a file, or an object key if --store is given
        object: String,
        /// Store that holds the object, as for `millrace server`: file:///DIR, s3://BUCKET/PREFIX?…
        #[arg(long, value_name = "URL")]
        store: Option<String>,
        /// Also print the frames of each run
        #[arg(long)]
        frames: bool,
        /// Print JSON output
        #[arg(long)]
        json: bool,
    },
    /// Read all stored data and verify it against the metadata
    ///
    /// Checks that every live segment object exists, has valid checksums, contains the runs that the metadata
    /// describes, and has correct live-data counts; that each stream's segments have no gaps or overlaps from
    /// its first retained record to its last flushed one; and that the chunks needed for recovery, the seals
    /// of their epochs, each store's marker and each node's newest claim are present and intact. Can run
    /// while the cluster is in use. Reads every byte once, and changes nothing without --repair.
    ///
    /// Prints one line per problem as it is found: the failed check (present, whole, agreed, counted, tiled
    /// or copied), the object or stream, and the reason. With --json, each line is an object and the last
    /// line summarizes what was checked. Exits with status 1 if there were problems or the scan was
    /// incomplete.
    ///
    /// With --repair and multiple replica stores, a corrupt or missing copy is restored from another replica
    /// store and reported as repaired. Objects without any good copy, and objects in the single store of
    /// Standard streams, cannot be repaired. Exits with status 0 if all problems were repaired.
    Verify {
        /// Restore corrupt and missing copies from another replica store
        #[arg(long)]
        repair: bool,
        #[command(flatten)]
        source: Source,
    },
    /// Find and delete orphaned objects
    ///
    /// Orphans are objects left by a crash that the metadata does not reference and never will. Nodes sweep
    /// for them periodically (--sweep-interval); this command does so immediately. Age is not a criterion: an
    /// object is deleted only if metadata read after it was listed shows that its epoch has ended, that its
    /// number was committed without it, or, for a chunk, that its records are in segments. Seals are never
    /// deleted. Objects that cannot be classified (an unrecognized key, or a channel or epoch missing from
    /// the metadata) are reported as `unknown` and kept; inspect them before deleting them manually.
    ///
    /// In a cluster, deletion starts after readers have had time to finish (the node's --reader-grace). With the
    /// metadata in the store, it starts after 60 seconds.
    Sweep {
        /// Print what would be deleted and why, without deleting anything
        #[arg(long)]
        dry_run: bool,
        #[command(flatten)]
        source: Source,
    },
    /// Erase deleted, trimmed and expired records now
    ///
    /// Does at once what nodes do within --erase-within: rewrites the objects that hold such records, deletes them,
    /// and sweeps every store. Needs a running node. Takes a few minutes with the default settings, because reads in
    /// progress get time to finish.
    ///
    /// Exits with status 0 only if no record that was removed before the command is left in any store. Otherwise
    /// prints the obstacles, and can be repeated. Old versions, soft-deleted objects and abandoned uploads in a bucket
    /// are obstacles, and so are replaced replica stores and what a repair or recovery set aside.
    ///
    /// Prints what it does not cover. Lists all earlier backups in the node's --backup target, which may hold such
    /// records, and does not change them. Exits with status 1 if it cannot list them.
    Erase(EraseArgs),
    /// Repair a standalone node that cannot start because its log or unflushed chunks are damaged or missing
    ///
    /// Without --accept-data-loss, only prints the damage and what a repair would lose, and exits with status
    /// 1 if there is damage. If possible, restore the files instead.
    ///
    /// A repair keeps every readable record that is not preceded by a lost record in its stream. New appends
    /// reuse the sequence numbers of lost records. The damaged files are set aside, not deleted.
    Repair(RepairArgs),
}

#[derive(Debug, Args)]
pub struct RepairArgs {
    /// Data directory of the stopped node
    ///
    /// For a node with --metadata store, any directory in which the damaged objects can be set aside. The repair
    /// then takes the store over, which ends a running node.
    #[arg(long, value_name = "DIR")]
    pub data_dir: PathBuf,
    /// Store URL of the node [default: file://DATA_DIR/store]
    #[arg(long, value_name = "URL")]
    pub store: Option<String>,
    /// Perform the repair, discarding the records that cannot be recovered
    #[arg(long)]
    pub accept_data_loss: bool,
    /// Print JSON output
    #[arg(long)]
    pub json: bool,
}

/// Whose storage it is.
#[derive(Debug, Args)]
pub struct Source {
    /// Store URL of a stopped standalone node [default: file://DATA_DIR/store]
    ///
    /// Without --data-dir, the metadata is read from the store.
    #[arg(long, value_name = "URL", conflicts_with = "nodes")]
    pub store: Option<String>,

    /// Replica stores of a stopped standalone node, if it has any
    #[arg(long, value_name = "URLS", requires = "data_dir")]
    pub express: Option<String>,

    #[command(flatten)]
    pub reach: ReachArgs,
}

#[derive(Debug, Args)]
pub struct EraseArgs {
    /// Confirm that you have wiped the copies that cannot be checked: replaced replica stores, and old versions in a
    /// bucket that does not list them
    #[arg(long)]
    pub confirm_wiped: bool,
    /// Delete the objects that `millrace recover` copied to unrecovered/, which may be the only copy of their records
    #[arg(long)]
    pub delete_unrecovered: bool,
    #[command(flatten)]
    pub reach: ReachArgs,
}
