//! Access tokens.

use millrace_api::access::{Expiry, Groups, Names, Operation, Rights, Scope};

use super::{DecodeError, Proto, from_proto};
use crate::pb;
use crate::record::{AccessTokenRecord, Issuer};

messages! {
    AccessTokenRecord = pb::AccessToken { id, secret_hash, auto_prefix, stream_prefix, expires_at, issuers }
        flatten scope: Scope { basins, streams, access_tokens, op_groups as groups, ops as operations };
    Issuer = pb::Issuer { id, key };
}

tuples! {
    Names = pb::Names { kind };
}

oneof! {
    Names = pb::names::Kind {
        Exact(name) = Exact,
        Prefix(prefix) = Prefix,
    }
}

required! {
    AccessTokenRecord = pb::AccessToken, "token";
    Groups = pb::OperationGroups, "operation groups";
    Issuer = pb::Issuer, "token";
    Names = pb::names::Kind, "names";
}

impl Proto<String> for Operation {
    fn to_proto(&self) -> String {
        self.to_string()
    }

    fn from_proto(text: String) -> Result<Self, DecodeError> {
        Self::parse(&text).ok_or_else(|| DecodeError::unknown("operation", text))
    }
}

impl Proto<String> for Expiry {
    fn to_proto(&self) -> String {
        self.to_string()
    }

    fn from_proto(text: String) -> Result<Self, DecodeError> {
        Self::parse(text).map_err(|error| DecodeError::unknown("expiry", error))
    }
}

impl Proto<pb::OperationGroups> for Groups {
    fn to_proto(&self) -> pb::OperationGroups {
        pb::OperationGroups {
            account_read: self.account.read,
            account_write: self.account.write,
            basin_read: self.basin.read,
            basin_write: self.basin.write,
            stream_read: self.stream.read,
            stream_write: self.stream.write,
        }
    }

    fn from_proto(m: pb::OperationGroups) -> Result<Self, DecodeError> {
        let rights = |read, write| Rights { read, write };
        Ok(Self {
            account: rights(m.account_read, m.account_write),
            basin: rights(m.basin_read, m.basin_write),
            stream: rights(m.stream_read, m.stream_write),
        })
    }
}
