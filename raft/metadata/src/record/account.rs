//! The rows of an account that spans several clusters. A cluster that joins nothing has none.
//!
//! One cluster, the home, writes the tokens, the directory of basins and the [`Roster`]. The others mirror them.

use std::fmt;

use millrace_api::bug::{Bug, planted};
use millrace_api::name::{AccessTokenId, BasinName, LocationName};
use sha2::{Digest, Sha256};

use super::{BasinRecord, Issuer};
use crate::version::{Feature, Version};

/// A member that is further behind copies all rows again.
const CHANGES_KEPT: u64 = 100_000;
const RETIRED_SECRETS_KEPT: usize = 64;

/// Identifies one joining of one cluster.
pub type SecretHash = [u8; 16];

/// Authenticates a cluster to the others.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct ClusterSecret(pub u128);

impl ClusterSecret {
    pub fn hash(self) -> SecretHash {
        super::secret_key(&Sha256::digest(self.0.to_be_bytes()).into())
    }
}

impl fmt::Debug for ClusterSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ClusterSecret(…)")
    }
}

/// This cluster's place in its account.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Account {
    pub location: LocationName,
    pub secret: ClusterSecret,
    pub standing: Standing,
    pub roster: Roster,
    /// On the home, the end of its history.
    pub cursor: MirrorCursor,
    /// When a member last recorded that it was up to date.
    pub synced_at_ms: u64,
    /// Counts removals from the home's directory, so that a late report cannot bring a name back.
    pub names_freed: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Standing {
    Joined,
    /// The home has lost changes that this member has. It serves as if the home were down.
    Diverged,
    /// Restored or recovered. It has no secret, and serves its own basins as if it had joined nothing.
    Detached,
    /// An operator has declared it lost, so its names may be in use elsewhere. It serves nothing.
    Removed,
}

impl Account {
    /// Whether it talks to the other clusters.
    pub fn is_connected(&self) -> bool {
        matches!(self.standing, Standing::Joined | Standing::Diverged)
    }

    pub fn is_home(&self) -> bool {
        self.standing == Standing::Joined && self.roster.home == self.location
    }

    /// Why this cluster may not be finalized at `version` yet.
    pub fn obstacle_to(&self, version: Version) -> Option<String> {
        self.roster.obstacle_to(version).filter(|_| self.is_home())
    }

    /// Whether its tokens are another cluster's to write.
    pub fn is_member(&self) -> bool {
        self.standing != Standing::Detached && self.roster.home != self.location
    }
}

/// The clusters and settings of an account.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Roster {
    /// Grows by one with each change.
    pub serial: u64,
    pub home: LocationName,
    pub default_location: LocationName,
    pub requires_tokens: bool,
    /// Includes the home. Sorted by location.
    pub clusters: Vec<Cluster>,
    pub invitations: Vec<Invitation>,
    /// The latest secrets of clusters that were removed or replaced.
    pub retired: Vec<SecretHash>,
    /// Lets tests outrun a cursor. Constant within an epoch.
    pub changes_kept: Option<u64>,
}

impl Roster {
    pub fn cluster(&self, location: &LocationName) -> Option<&Cluster> {
        self.clusters.iter().find(|it| it.location == *location)
    }

    /// Why the home may not have this version. It is finalized last, so that it writes no row that a member cannot read.
    pub fn obstacle_to(&self, version: Version) -> Option<String> {
        let is_mirroring = |it: &&Cluster| {
            it.location != self.home && !it.must_rejoin && !self.retired.contains(&it.secret_hash)
        };
        let mut mirroring = self.clusters.iter().filter(is_mirroring);
        let old = mirroring.find(|it| it.version < version && !planted(Bug::OlderMemberJoins))?;
        Some(format!(
            "location {} has cluster version {}, but a home at {version} needs at least that; finalize its upgrade first",
            old.location, old.version
        ))
    }

    /// The cluster version that its fields need.
    pub fn fields_need(&self) -> Version {
        if self.invitations.iter().any(|it| it.issuer.is_some()) {
            Feature::AccountActors.since()
        } else {
            Version::FIRST
        }
    }

    pub fn changes_kept(&self) -> u64 {
        self.changes_kept.unwrap_or(CHANGES_KEPT).max(1)
    }

    /// The cluster that holds this secret, unless it is retired.
    pub fn holder(&self, secret: &SecretHash) -> Option<&Cluster> {
        self.clusters
            .iter()
            .find(|it| it.secret_hash == *secret && !self.retired.contains(secret))
    }

    /// Invalidates the secret of a location's cluster.
    pub fn retire(&mut self, location: &LocationName) {
        self.retired
            .extend(self.cluster(location).map(|it| it.secret_hash));
        let excess = self.retired.len().saturating_sub(RETIRED_SECRETS_KEPT);
        self.retired.drain(..excess);
    }

    /// Adds a cluster, in place of any other at its location.
    pub fn insert(&mut self, cluster: Cluster) {
        self.retire(&cluster.location);
        self.invitations.retain(|it| it.location != cluster.location);
        self.clusters.retain(|it| it.location != cluster.location);
        self.clusters.push(cluster);
        self.clusters.sort_by(|a, b| a.location.cmp(&b.location));
    }

    pub fn remove(&mut self, location: &LocationName) {
        self.retire(location);
        self.invitations.retain(|it| it.location != *location);
        self.clusters.retain(|it| it.location != *location);
        if self.default_location == *location {
            self.default_location = self.home.clone();
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cluster {
    pub location: LocationName,
    pub url: String,
    pub secret_hash: SecretHash,
    pub version: Version,
    pub audit: Option<BasinName>,
    /// It may hold basins that the directory lacks, so no name is reserved meanwhile.
    pub must_rejoin: bool,
}

/// Lets one cluster join as a location.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Invitation {
    pub location: LocationName,
    pub url: String,
    pub secret_hash: SecretHash,
    pub expires_at_ms: u64,
    /// The token that asked for it. The invitation ends with that token.
    pub issuer: Option<Issuer>,
}

/// A position in the home's history.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MirrorCursor {
    /// Random, and new with each home. Its revisions count from 0.
    pub epoch: u128,
    /// Every change up to this one is applied.
    pub revision: u64,
    /// The home's revision at its last reply. Single rows may be this new.
    pub head: u64,
    pub head_hash: u64,
    /// During a full copy, the last key that was copied. Empty at its start.
    pub copy_after: Option<Vec<u8>>,
}

impl MirrorCursor {
    pub fn has_reached(&self, revision: u64) -> bool {
        self.copy_after.is_none() && self.revision >= revision
    }
}

/// One revision of the home's history.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AccountChange {
    /// Of a token or a directory entry. Empty for the roster.
    pub key: Vec<u8>,
    /// Covers the history up to and including this change.
    pub hash: u64,
}

/// Assigns a basin name to a cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DirectoryEntry {
    pub location: LocationName,
    /// Random. Distinguishes this use of the name from earlier and later ones.
    pub id: u128,
    /// The tokens whose limits it counts against.
    pub holders: Vec<AccessTokenId>,
    /// `None` while the name is only reserved.
    pub created_at_ms: Option<u64>,
    pub deleted_at_ms: Option<u64>,
}

impl DirectoryEntry {
    pub fn of(basin: &BasinRecord, location: &LocationName) -> Self {
        Self {
            location: location.clone(),
            id: basin.id.0,
            holders: Vec::new(),
            created_at_ms: Some(basin.created_at_ms),
            deleted_at_ms: basin.deleted_at_ms,
        }
    }

    pub fn with_dates_of(&self, basin: &BasinRecord) -> Self {
        Self {
            created_at_ms: Some(basin.created_at_ms),
            deleted_at_ms: basin.deleted_at_ms,
            ..self.clone()
        }
    }

    pub fn is_reserved(&self) -> bool {
        self.created_at_ms.is_none()
    }

    pub fn is_active(&self) -> bool {
        !self.is_reserved() && self.deleted_at_ms.is_none()
    }
}

/// Marks a name on which this cluster's basins and its directory disagree.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Unreported {
    /// No basin will be created under the directory entry with this ID.
    pub closed: Option<u128>,
}

/// A revocation on a member that the home has not confirmed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LocalRevocation {
    pub token: Issuer,
    pub cascade: bool,
    pub by: Option<Revoker>,
}

/// Who made a [`LocalRevocation`], for the home's audit log.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Revoker {
    pub token: Option<AccessTokenId>,
    pub address: Option<String>,
    pub certificate: Option<String>,
}
