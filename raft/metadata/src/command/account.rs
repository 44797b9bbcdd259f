//! Commands of an account that spans several clusters. One that is based on an outdated read is refused with
//! [`IdTaken`](crate::refused::Refused::IdTaken).

use std::fmt;

use millrace_api::name::BasinName;

use super::Quota;
use crate::record::account::{Account, DirectoryEntry, LocalRevocation, MirrorCursor, Roster, SecretHash};

/// Most changed rows, and most rows of the page, in one [`MirrorAccount`].
pub const MIRRORED_ROWS_MAX: usize = 256;

/// Founds or joins an account, promotes this cluster, or changes its standing. Founding fills the directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SetAccount {
    pub expected: Option<Box<Account>>,
    pub account: Box<Account>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DirectoryChange {
    pub name: BasinName,
    pub before: Option<DirectoryEntry>,
    pub after: Option<DirectoryEntry>,
}

/// On the home, installs the roster with the next serial, and frees the names of the locations that it lacks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChangeRoster {
    pub roster: Box<Roster>,
    /// The basins of a joining cluster. Refused if another location has one of the names.
    pub claims: Vec<DirectoryChange>,
}

/// A token or a directory entry, as it is stored.
#[derive(Clone, PartialEq, Eq)]
pub struct MirroredRow {
    pub key: Vec<u8>,
    /// `None` if it was removed.
    pub value: Option<Vec<u8>>,
}

/// Without its content, which includes token hashes.
impl fmt::Debug for MirroredRow {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MirroredRow").finish_non_exhaustive()
    }
}

/// All rows after a key, up to and including the cursor's `copy_after`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MirroredPage {
    pub after: Vec<u8>,
    pub rows: Vec<MirroredRow>,
}

/// On a member, applies the home's reply to the cursor `expected`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MirrorAccount {
    pub expected: MirrorCursor,
    pub cursor: MirrorCursor,
    pub roster: Box<Roster>,
    pub changed: Vec<MirroredRow>,
    pub page: Option<MirroredPage>,
    /// The member's time.
    pub now_ms: u64,
}

/// On the home, adds a directory entry unless the name has one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReserveBasin {
    pub name: BasinName,
    pub entry: DirectoryEntry,
    pub quotas: Vec<Quota>,
}

/// On the home, records what a cluster has said of its basins. Skips entries that have changed since it was asked.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UpdateDirectory {
    pub reporter: SecretHash,
    /// [`Account::names_freed`] before it was asked.
    pub names_freed: u64,
    pub changes: Vec<DirectoryChange>,
}

/// Promises that this cluster will create no basin under an unused reservation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CloseReservation {
    pub name: BasinName,
    pub id: u128,
}

/// Drops a local revocation, because the mirror includes it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ForgetRevocation {
    pub revocation: LocalRevocation,
}

/// One bounded step of dropping the account's rows, and a member's tokens. To be proposed until there is no account.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeaveAccount {
    pub secret_hash: SecretHash,
}
