//! Accounts of several clusters.

use super::{DecodeError, Proto, from_proto};
use crate::command::{DirectoryChange, MirroredPage, MirroredRow};
use crate::pb;
use crate::record::account::*;

messages! {
    Account = pb::Account { location, secret, standing, roster, cursor, synced_at_ms, names_freed };
    AccountChange = pb::AccountChange { key, hash };
    Cluster = pb::roster::Cluster { location, url, secret_hash, version, audit, must_rejoin };
    DirectoryChange = pb::DirectoryChange { name, before, after };
    DirectoryEntry = pb::DirectoryEntry { location, id, holders, created_at_ms, deleted_at_ms };
    Invitation = pb::roster::Invitation { location, url, secret_hash, expires_at_ms, issuer };
    LocalRevocation = pb::LocalRevocation { token, cascade, by };
    MirrorCursor = pb::MirrorCursor { epoch, revision, head, head_hash, copy_after };
    MirroredPage = pb::mirror_account::Page { after, rows };
    MirroredRow = pb::mirror_account::Row { key, value };
    Revoker = pb::Revoker { token, address, certificate };
    Roster = pb::Roster {
        serial, home, default_location, requires_tokens, clusters, invitations, retired, changes_kept,
    };
    Unreported = pb::Unreported { closed };
}

newtypes! {
    ClusterSecret.0 = Vec<u8>;
}

enums! {
    Standing = pb::Standing { Joined, Diverged, Detached, Removed }, "standing";
}

required! {
    Account = pb::Account, "account";
    DirectoryEntry = pb::DirectoryEntry, "directory entry";
    LocalRevocation = pb::LocalRevocation, "revocation";
    MirrorCursor = pb::MirrorCursor, "cursor";
    Roster = pb::Roster, "roster";
}
