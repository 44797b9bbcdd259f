//! Access tokens.

use millrace_api::access::{Expiry, Groups, Names, Operation, Rights, Scope};
use millrace_api::name::AccessTokenId;

use super::common::access_token_id;
use super::{DecodeError, required};
use crate::command::Quota;
use crate::pb;
use crate::record::{AccessTokenRecord, Issuer};

pub fn token_message(token: &AccessTokenRecord) -> pb::AccessToken {
    let names = |names: &Option<Names>| names.as_ref().map(names_message);
    pb::AccessToken {
        id: token.id.to_string(),
        secret_hash: token.secret_hash.to_vec(),
        basins: names(&token.scope.basins),
        streams: names(&token.scope.streams),
        access_tokens: names(&token.scope.access_tokens),
        groups: Some(groups_message(token.scope.op_groups)),
        operations: token.scope.ops.iter().map(ToString::to_string).collect(),
        auto_prefix: token.auto_prefix,
        stream_prefix: token.stream_prefix.clone(),
        expires_at: token.expires_at.as_ref().map(ToString::to_string),
        issuers: token.issuers.iter().map(issuer_message).collect(),
    }
}

pub fn token(message: pb::AccessToken) -> Result<AccessTokenRecord, DecodeError> {
    let operation =
        |text: &String| Operation::parse(text).ok_or_else(|| DecodeError::unknown("operation", text));
    let expiry = |text: String| Expiry::parse(text).map_err(|error| DecodeError::unknown("expiry", error));
    Ok(AccessTokenRecord {
        id: access_token_id(&message.id)?,
        secret_hash: secret_hash(&message.secret_hash)?,
        scope: Scope {
            basins: message.basins.map(names).transpose()?,
            streams: message.streams.map(names).transpose()?,
            access_tokens: message.access_tokens.map(names).transpose()?,
            op_groups: groups(required(message.groups, "operation groups")?),
            ops: message
                .operations
                .iter()
                .map(operation)
                .collect::<Result<_, _>>()?,
        },
        auto_prefix: message.auto_prefix,
        stream_prefix: message.stream_prefix,
        expires_at: message.expires_at.map(expiry).transpose()?,
        issuers: message.issuers.iter().map(issuer).collect::<Result<_, _>>()?,
    })
}

pub fn issuer_message(issuer: &Issuer) -> pb::Issuer {
    pb::Issuer {
        id: issuer.id.to_string(),
        key: issuer.key.to_vec(),
    }
}

pub fn issuer(message: &pb::Issuer) -> Result<Issuer, DecodeError> {
    let wrong = |_| DecodeError::unknown("issuer key", format_args!("{} bytes", message.key.len()));
    Ok(Issuer {
        id: access_token_id(&message.id)?,
        key: message.key.as_slice().try_into().map_err(wrong)?,
    })
}

pub fn quota_messages(quotas: &[Quota]) -> Vec<pb::Quota> {
    let message = |quota: &Quota| pb::Quota {
        token: quota.token.to_string(),
        most: quota.most,
    };
    quotas.iter().map(message).collect()
}

pub fn quotas(messages: &[pb::Quota]) -> Result<Vec<Quota>, DecodeError> {
    let quota = |message: &pb::Quota| {
        let most = message.most;
        access_token_id(&message.token).map(|token| Quota { token, most })
    };
    messages.iter().map(quota).collect()
}

pub fn id_texts(ids: &[AccessTokenId]) -> Vec<String> {
    ids.iter().map(ToString::to_string).collect()
}

pub fn ids(texts: &[String]) -> Result<Vec<AccessTokenId>, DecodeError> {
    texts.iter().map(|text| access_token_id(text)).collect()
}

pub fn secret_hash(bytes: &[u8]) -> Result<[u8; 32], DecodeError> {
    let wrong = |_| DecodeError::unknown("secret hash", format_args!("{} bytes", bytes.len()));
    bytes.try_into().map_err(wrong)
}

fn names_message(names: &Names) -> pb::Names {
    use pb::names::Kind;
    let kind = match names {
        Names::Exact(name) => Kind::Exact(name.clone()),
        Names::Prefix(prefix) => Kind::Prefix(prefix.clone()),
    };
    pb::Names { kind: Some(kind) }
}

fn names(message: pb::Names) -> Result<Names, DecodeError> {
    use pb::names::Kind;
    Ok(match required(message.kind, "names")? {
        Kind::Exact(name) => Names::Exact(name),
        Kind::Prefix(prefix) => Names::Prefix(prefix),
    })
}

fn groups_message(groups: Groups) -> pb::OperationGroups {
    pb::OperationGroups {
        account_read: groups.account.read,
        account_write: groups.account.write,
        basin_read: groups.basin.read,
        basin_write: groups.basin.write,
        stream_read: groups.stream.read,
        stream_write: groups.stream.write,
    }
}

fn groups(message: pb::OperationGroups) -> Groups {
    let rights = |read, write| Rights { read, write };
    Groups {
        account: rights(message.account_read, message.account_write),
        basin: rights(message.basin_read, message.basin_write),
        stream: rights(message.stream_read, message.stream_write),
    }
}
