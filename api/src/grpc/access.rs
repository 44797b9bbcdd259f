//! Access tokens in messages.

use super::{
    AccessTokenInfo, AccessTokenScope, InvalidMessage, PermittedOperationGroups, ReadWritePermissions,
    ResourceSet, resource_set::Matching,
};
use crate::access::{Expiry, Groups, Names, Operation, Rights, Scope};
use crate::json;
use crate::name::{AccessTokenId, InvalidName};

impl From<InvalidName> for InvalidMessage {
    fn from(error: InvalidName) -> Self {
        Self(error.to_string())
    }
}

impl From<json::AccessTokenInfo> for AccessTokenInfo {
    fn from(token: json::AccessTokenInfo) -> Self {
        Self {
            id: token.id.to_string(),
            expires_at: token.expires_at.map(|expiry| expiry.to_string()),
            auto_prefix_streams: token.auto_prefix_streams,
            scope: Some(token.scope.into()),
            issuers: token.issuers.iter().map(ToString::to_string).collect(),
        }
    }
}

impl TryFrom<AccessTokenInfo> for json::IssueAccessTokenRequest {
    type Error = InvalidMessage;

    fn try_from(message: AccessTokenInfo) -> Result<Self, InvalidMessage> {
        Ok(Self {
            id: AccessTokenId::new(message.id)?,
            scope: message.scope.unwrap_or_default().try_into()?,
            auto_prefix_streams: Some(message.auto_prefix_streams),
            expires_at: message.expires_at.map(Expiry::parse).transpose()?,
        })
    }
}

impl From<Scope> for AccessTokenScope {
    fn from(scope: Scope) -> Self {
        let names = |names: Names| ResourceSet {
            matching: Some(match names {
                Names::Exact(name) => Matching::Exact(name),
                Names::Prefix(prefix) => Matching::Prefix(prefix),
            }),
        };
        let rights = |rights: Rights| {
            Some(ReadWritePermissions {
                read: rights.read,
                write: rights.write,
            })
        };
        Self {
            basins: scope.basins.map(names),
            streams: scope.streams.map(names),
            access_tokens: scope.access_tokens.map(names),
            op_groups: Some(PermittedOperationGroups {
                account: rights(scope.op_groups.account),
                basin: rights(scope.op_groups.basin),
                stream: rights(scope.op_groups.stream),
            }),
            ops: scope.ops.iter().map(ToString::to_string).collect(),
        }
    }
}

impl TryFrom<AccessTokenScope> for Scope {
    type Error = InvalidMessage;

    fn try_from(message: AccessTokenScope) -> Result<Self, InvalidMessage> {
        let groups = message.op_groups.unwrap_or_default();
        let rights = |message: Option<ReadWritePermissions>| {
            message.map_or_else(Rights::default, |message| Rights {
                read: message.read,
                write: message.write,
            })
        };
        let mut ops = Vec::new();
        for text in &message.ops {
            let operation = Operation::parse(text)
                .ok_or_else(|| InvalidMessage(format!("unknown operation {text:?}")))?;
            if !ops.contains(&operation) {
                ops.push(operation);
            }
        }
        Ok(Self {
            basins: message.basins.and_then(names),
            streams: message.streams.and_then(names),
            access_tokens: message.access_tokens.and_then(names),
            op_groups: Groups {
                account: rights(groups.account),
                basin: rights(groups.basin),
                stream: rights(groups.stream),
            },
            ops,
        })
    }
}

fn names(message: ResourceSet) -> Option<Names> {
    Some(match message.matching? {
        Matching::Exact(name) => Names::Exact(name),
        Matching::Prefix(prefix) => Names::Prefix(prefix),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_in_a_message_is_the_one_in_json() {
        let info = json::AccessTokenInfo {
            id: AccessTokenId::new("ci").unwrap(),
            expires_at: Some(Expiry::parse("2030-01-01T00:00:00.000000001Z").unwrap()),
            auto_prefix_streams: true,
            issuers: Vec::new(),
            scope: Scope {
                basins: Some(Names::Exact(String::new())),
                streams: Some(Names::Prefix("ci/".into())),
                ops: vec![Operation::Trim, Operation::Append],
                ..Scope::default()
            },
        };
        let asked = json::IssueAccessTokenRequest::try_from(AccessTokenInfo::from(info.clone())).unwrap();
        assert_eq!(
            (asked.id, asked.scope, asked.expires_at),
            (info.id, info.scope, info.expires_at)
        );
        assert_eq!(asked.auto_prefix_streams, Some(true));
    }

    #[test]
    fn nonsense_is_refused() {
        let with = |scope| AccessTokenInfo {
            id: "ci".into(),
            scope: Some(scope),
            ..Default::default()
        };
        let ops = vec!["fly".to_owned()];
        let unknown = with(AccessTokenScope {
            ops,
            ..Default::default()
        });
        let nameless = AccessTokenInfo::default();
        for wrong in [unknown, nameless] {
            assert!(json::IssueAccessTokenRequest::try_from(wrong).is_err());
        }
    }
}
