//! The arguments of `millrace token`.

use std::time::Duration;

use clap::{Args, Subcommand};
use millrace_api::access::{Groups, Names, Operation, Rights, Scope};
use millrace_api::name::{AccessTokenId, BasinName};
use millrace_server_base::prefixes;

use crate::admin::endpoint::EndpointArgs;

/// Issue, list and revoke access tokens, even if all tokens are lost
///
/// On a node's machine, connects through the socket in its data directory (--config or --data-dir). From
/// elsewhere, connects to a cluster address (--node) with a certificate of the cluster's CA. Neither needs a
/// token. In a cluster, any one node manages the tokens of all nodes.
///
/// With --url, connects to any node's API instead, such as one without a data directory. That needs a token
/// that may manage other tokens, and a new token cannot have more permissions than that one.
#[derive(Debug, Args)]
pub struct TokenArgs {
    #[command(flatten)]
    pub endpoint: EndpointArgs,

    #[command(subcommand)]
    pub command: TokenCommand,
}

#[derive(Debug, Subcommand)]
pub enum TokenCommand {
    /// Issue a token and print its secret, which is shown only once
    ///
    /// Without options for names or operations, the token has all permissions. With any of them, it has no
    /// rights over the account or other tokens unless you ask for them. NAMES is a prefix, or an exact name if
    /// it starts with `=`: `--basins =orders`.
    Issue(Box<IssueArgs>),
    /// List tokens and their permissions
    List {
        /// List only tokens whose ID starts with this prefix
        #[arg(long, value_name = "TEXT", default_value = "")]
        prefix: String,
    },
    /// Revoke a token; within a second, all nodes reject it and close its sessions
    Revoke {
        /// Token ID
        id: AccessTokenId,

        /// Also revoke the tokens that it issued, directly or through others
        ///
        /// Works even if the token itself was already revoked.
        #[arg(long)]
        cascade: bool,
    },
}

#[derive(Debug, Args)]
pub struct IssueArgs {
    /// Token ID (not secret)
    pub id: AccessTokenId,

    /// Basins that the token can access: PREFIX or =NAME [default: all]
    #[arg(long, value_name = "NAMES", value_parser = names)]
    basins: Option<Names>,

    /// Streams that the token can access: PREFIX or =NAME, without the basin [default: all]
    #[arg(long, value_name = "NAMES", value_parser = names)]
    streams: Option<Names>,

    /// IDs of the tokens that this token can issue, list and revoke: PREFIX or =ID [default: none if
    /// the token is restricted, unless --ops names such an operation]
    #[arg(long, value_name = "NAMES", value_parser = names)]
    access_tokens: Option<Names>,

    /// Permissions (r, w or rw) per operation group (account, basin, stream), such as stream=rw,basin=r
    /// [default: none with --ops; otherwise basin=rw,stream=rw if the token is restricted]
    #[arg(long, value_name = "GROUPS", value_parser = groups)]
    op_group_perms: Option<Groups>,

    /// Individual operations to allow in addition to the groups, such as append,read,check-tail
    #[arg(long, value_name = "OPERATIONS", value_delimiter = ',', value_parser = operation)]
    ops: Vec<Operation>,

    /// Prepend the --streams prefix to stream names in requests, and strip it from responses
    #[arg(long, requires = "streams")]
    pub auto_prefix_streams: bool,

    /// Lifetime of the token [default: no expiry]
    #[arg(long, value_name = "DURATION", value_parser = humantime::parse_duration)]
    pub expires_in: Option<Duration>,
}

const TOKEN_OPERATIONS: [Operation; 3] = [
    Operation::IssueAccessToken,
    Operation::ListAccessTokens,
    Operation::RevokeAccessToken,
];

impl IssueArgs {
    pub fn scope(&self) -> Scope {
        let has_names = self.basins.is_some() || self.streams.is_some() || self.access_tokens.is_some();
        let has_operations = self.op_group_perms.is_some() || !self.ops.is_empty();
        if !has_names && !has_operations {
            return Scope::all();
        }
        let (mut op_groups, mut ops) = (self.op_group_perms.unwrap_or_default(), self.ops.clone());
        if !has_operations {
            op_groups = Groups {
                account: Rights::default(),
                ..Groups::ALL
            };
            if self.access_tokens.is_some() {
                ops.extend(TOKEN_OPERATIONS);
            }
        }
        // The account group does not ask for tokens: it is also the way to create basins.
        let asks_for_tokens = ops.iter().any(|operation| TOKEN_OPERATIONS.contains(operation));
        let names = |given: &Option<Names>| Some(given.clone().unwrap_or_else(Names::all));
        Scope {
            basins: names(&self.basins),
            streams: names(&self.streams),
            access_tokens: self
                .access_tokens
                .clone()
                .or_else(|| asks_for_tokens.then(Names::all)),
            op_groups,
            ops,
        }
    }

    /// The start of --streams, if that could be a basin's name.
    pub fn basin_in_streams(&self) -> Option<BasinName> {
        let (Names::Prefix(text) | Names::Exact(text)) = self.streams.as_ref()?;
        let path = text.strip_prefix("s2://").unwrap_or(text);
        path.split_once('/')?.0.parse().ok()
    }

    /// Options that are valid, but probably not what was meant. `existing` is [`Self::basin_in_streams`], if it exists.
    pub fn warnings(&self, existing: Option<&str>) -> Vec<String> {
        let mut warnings = Vec::new();
        let scope = self.scope();
        if scope.access_tokens.is_none() && TOKEN_OPERATIONS.iter().any(|operation| scope.grants(*operation))
        {
            warnings.push(
                "the account group includes operations on tokens, but without --access-tokens this token \
                 cannot issue, list or revoke any"
                    .to_owned(),
            );
        }
        let own = match &self.basins {
            Some(Names::Prefix(name) | Names::Exact(name)) if !name.is_empty() => Some(name.as_str()),
            _ => None,
        };
        let basin = existing.or(own);
        for (flag, names, basin) in [
            ("--basins", &self.basins, None),
            ("--streams", &self.streams, basin),
            ("--access-tokens", &self.access_tokens, None),
        ] {
            let mistake = match names {
                Some(Names::Prefix(prefix)) => prefixes::mistake(prefix, basin),
                Some(Names::Exact(name)) => basin
                    .and_then(|basin| name.strip_prefix(basin)?.strip_prefix('/'))
                    .map(|meant| {
                        format!("the name {name:?} includes the basin's; did you mean \"={meant}\"?")
                    }),
                None => None,
            };
            warnings.extend(mistake.map(|mistake| format!("{flag}: {mistake}")));
        }
        warnings
    }
}

fn names(text: &str) -> Result<Names, String> {
    Ok(match text.strip_prefix('=') {
        Some(name) => Names::Exact(name.to_owned()),
        None => Names::Prefix(text.to_owned()),
    })
}

fn operation(text: &str) -> Result<Operation, String> {
    Operation::parse(text).ok_or_else(|| {
        let all: Vec<_> = Operation::ALL.iter().map(|known| known.as_str()).collect();
        format!("unknown operation; expected one of {}", all.join(", "))
    })
}

fn groups(text: &str) -> Result<Groups, String> {
    let mut groups = Groups::default();
    for item in text.split(',') {
        let expected = || {
            format!(
                "invalid entry {item:?}: expected account, basin or stream with r, w or rw, as in stream=rw"
            )
        };
        let (group, rights) = item.split_once('=').ok_or_else(expected)?;
        let rights = match rights {
            "r" | "w" | "rw" | "wr" => Rights {
                read: rights.contains('r'),
                write: rights.contains('w'),
            },
            _ => return Err(expected()),
        };
        match group {
            "account" => groups.account = rights,
            "basin" => groups.basin = rights,
            "stream" => groups.stream = rights,
            _ => return Err(expected()),
        }
    }
    Ok(groups)
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Debug, Parser)]
    struct Cli {
        #[command(flatten)]
        issue: IssueArgs,
    }

    fn scope(args: &[&str]) -> Result<Scope, clap::Error> {
        let args = ["issue", "ci"].iter().chain(args);
        Ok(Cli::try_parse_from(args)?.issue.scope())
    }

    #[test]
    fn options_narrow_names_and_operations() {
        assert_eq!(scope(&[]).unwrap(), Scope::all());
        let narrow = scope(&["--basins", "=orders", "--streams", "eu/", "--ops", "append,read"]).unwrap();
        assert_eq!(narrow.basins, Some(Names::Exact("orders".into())));
        assert_eq!(narrow.streams, Some(Names::Prefix("eu/".into())));
        assert!(narrow.grants(Operation::Append) && !narrow.grants(Operation::Trim));
        let groups = scope(&["--op-group-perms", "stream=rw,basin=r", "--ops", "list-basins"]).unwrap();
        assert!(groups.grants(Operation::Trim) && groups.grants(Operation::ListStreams));
        assert!(groups.grants(Operation::ListBasins) && !groups.grants(Operation::CreateStream));
    }

    #[test]
    fn a_restricted_token_has_no_rights_over_the_account_or_tokens_unless_asked() {
        for args in [
            ["--basins", "=team-aaaa"],
            ["--basins", ""],
            ["--streams", "eu/"],
            ["--ops", "read"],
            ["--op-group-perms", "stream=r"],
        ] {
            let scope = scope(&args).unwrap();
            assert!(scope.grants(Operation::Read), "{args:?}");
            assert_eq!(
                (scope.access_tokens, scope.op_groups.account),
                (None, Rights::default()),
                "{args:?}"
            );
        }
        let creates = scope(&["--basins", "team-", "--op-group-perms", "account=rw"]).unwrap();
        assert!(creates.grants(Operation::CreateBasin) && creates.access_tokens.is_none());
        let issues = scope(&["--access-tokens", "a-"]).unwrap();
        assert!(issues.grants(Operation::IssueAccessToken) && !issues.grants(Operation::DeleteBasin));
        assert_eq!(issues.access_tokens, Some(Names::Prefix("a-".into())));
        let lists = scope(&["--ops", "list-access-tokens"]).unwrap();
        assert_eq!(lists.access_tokens, Some(Names::all()));
        assert_eq!(scope(&["--expires-in", "1h"]).unwrap(), Scope::all());
    }

    #[test]
    fn nonsense_is_refused_with_what_would_do() {
        let refused = |args: &[&str]| scope(args).unwrap_err().to_string();
        assert!(refused(&["--ops", "fly"]).contains("list-basins"));
        for groups in ["stream", "stream=x", "records=r", ""] {
            assert!(
                refused(&["--op-group-perms", groups]).contains("stream=rw"),
                "{groups}"
            );
        }
        assert!(refused(&["--auto-prefix-streams"]).contains("--streams"));
    }

    #[test]
    fn unusable_token_operations_and_literal_stars_are_warned_of() {
        let warnings = |args: &[&str]| {
            let args = ["issue", "ci"].iter().chain(args);
            Cli::try_parse_from(args).unwrap().issue.warnings(None).join("; ")
        };
        assert_eq!(warnings(&[]), "");
        assert_eq!(warnings(&["--streams", "=a*", "--ops", "issue-access-token"]), "");
        assert_eq!(
            warnings(&["--op-group-perms", "account=rw", "--access-tokens", "a"]),
            ""
        );
        assert!(warnings(&["--op-group-perms", "account=rw"]).contains("without --access-tokens"));
        for flag in ["--basins", "--streams", "--access-tokens"] {
            assert!(warnings(&[flag, "a*"]).starts_with(flag));
        }
        for streams in ["my-basin/eu/", "=my-basin/eu"] {
            assert!(warnings(&["--basins", "=my-basin", "--streams", streams]).contains("did you mean"));
        }
    }
}
