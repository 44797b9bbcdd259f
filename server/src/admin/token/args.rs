//! The arguments of `millrace token`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use millrace_api::access::{Groups, Names, Operation, Rights, Scope};
use millrace_api::name::AccessTokenId;

/// Issue, list and revoke access tokens, even if all tokens are lost
///
/// Connects to the local node through a Unix socket in its data directory. No token is needed: anyone who can
/// open the socket is treated as an operator. The node must run with --auth tokens. In a cluster, any one
/// node manages the tokens of all nodes.
#[derive(Debug, Args)]
pub struct TokenArgs {
    /// Data directory of the node [default: from the node's settings, or ./millrace-data]
    #[arg(long, value_name = "DIR", env = "MILLRACE_DATA_DIR", global = true)]
    pub data_dir: Option<PathBuf>,

    /// TOML config file of the node
    #[arg(long, value_name = "FILE", env = "MILLRACE_CONFIG", global = true)]
    pub config: Option<PathBuf>,

    /// Print the API's JSON response
    #[arg(long, global = true)]
    pub json: bool,

    #[command(subcommand)]
    pub command: TokenCommand,
}

#[derive(Debug, Subcommand)]
pub enum TokenCommand {
    /// Issue a token and print its secret, which is shown only once
    ///
    /// The token has all permissions unless options restrict it. NAMES is a prefix, or an exact name if it
    /// starts with `=`: `--basins =orders`.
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
    },
}

#[derive(Debug, Args)]
pub struct IssueArgs {
    /// Token ID (not secret)
    pub id: AccessTokenId,

    /// Basins that the token can access: PREFIX or =NAME [default: all]
    #[arg(long, value_name = "NAMES", value_parser = names)]
    basins: Option<Names>,

    /// Streams that the token can access: PREFIX or =NAME [default: all]
    #[arg(long, value_name = "NAMES", value_parser = names)]
    streams: Option<Names>,

    /// IDs of the tokens that this token can issue, list and revoke: PREFIX or =ID [default: all]
    #[arg(long, value_name = "NAMES", value_parser = names)]
    access_tokens: Option<Names>,

    /// Permissions (r, w or rw) per operation group (account, basin, stream), such as stream=rw,basin=r
    /// [default: all, unless --ops is given]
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

impl IssueArgs {
    pub fn scope(&self) -> Scope {
        let names = |given: &Option<Names>| Some(given.clone().unwrap_or_else(Names::all));
        let all = if self.ops.is_empty() {
            Groups::ALL
        } else {
            Groups::default()
        };
        Scope {
            basins: names(&self.basins),
            streams: names(&self.streams),
            access_tokens: names(&self.access_tokens),
            op_groups: self.op_group_perms.unwrap_or(all),
            ops: self.ops.clone(),
        }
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
    fn a_token_may_do_everything_that_is_not_narrowed() {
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
}
