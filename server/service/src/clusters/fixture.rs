//! An account for unit tests.

use millrace_metadata::record::account::{Account, Cluster, ClusterSecret, MirrorCursor, Roster, Standing};
use millrace_metadata::version::VERSION_MAX;

/// The row of one of the locations `ap`, `eu` and `us`. The last is the home, and tokens are required.
pub(crate) fn account(location: &str) -> Account {
    let secret = |location: &str| ClusterSecret(location.as_bytes()[0].into());
    let cluster = |location: &str| Cluster {
        location: location.parse().unwrap(),
        url: format!("https://{location}.example"),
        secret_hash: secret(location).hash(),
        version: VERSION_MAX,
        audit: None,
        must_rejoin: false,
    };
    Account {
        location: location.parse().unwrap(),
        secret: secret(location),
        standing: Standing::Joined,
        roster: Roster {
            serial: 1,
            home: "us".parse().unwrap(),
            default_location: "us".parse().unwrap(),
            requires_tokens: true,
            clusters: ["ap", "eu", "us"].map(cluster).into(),
            invitations: Vec::new(),
            retired: Vec::new(),
            changes_kept: None,
        },
        cursor: MirrorCursor {
            epoch: 1,
            revision: 10,
            ..MirrorCursor::default()
        },
        synced_at_ms: 0,
        names_freed: 0,
    }
}
