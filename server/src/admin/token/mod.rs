//! `millrace token`: asks the API of the node on this machine, where its owner needs no token.

pub mod args;

use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use bytes::Bytes;
use http::{Method, Request, header};
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use millrace_api::access::{Expiry, Names, Operation, Scope};
use millrace_api::json::{
    self, AccessTokenInfo, ErrorBody, IssueAccessTokenRequest, IssueAccessTokenResponse,
    ListAccessTokensResponse, Rfc3339,
};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

use self::args::{IssueArgs, TokenArgs, TokenCommand};
use super::table::table;
use crate::config::{DATA_DIR_DEFAULT, Settings};
use crate::data_dir::socket_in;
use crate::env::Env;
use crate::socket;

const PATH: &str = "/v1/access-tokens";

/// Runs the command.
///
/// # Errors
///
/// If it did not do what was asked. The text is for the operator.
pub async fn run(args: TokenArgs, env: Env) -> anyhow::Result<()> {
    let node = Node {
        data_dir: data_dir(&args)?,
    };
    match args.command {
        TokenCommand::Issue(asked) => {
            let request = request(&asked, &env)?;
            let answer = node.ask(Method::POST, PATH, json::to_vec(&request)).await?;
            if args.json {
                print_json(&answer);
            } else {
                println!(
                    "{}",
                    json::parse::<IssueAccessTokenResponse>(&answer)?.access_token
                );
            }
        }
        TokenCommand::List { prefix } => {
            let tokens = node.list(&prefix).await?;
            if args.json {
                print_json(&json::to_vec(&ListAccessTokensResponse {
                    access_tokens: tokens,
                    has_more: false,
                }));
            } else {
                print!("{}", listed(&tokens));
            }
        }
        TokenCommand::Revoke { id } => {
            let path = format!("{PATH}/{}", escaped(&id));
            node.ask(Method::DELETE, &path, Vec::new()).await?;
            if args.json {
                println!("{{}}");
            }
        }
    }
    Ok(())
}

fn data_dir(args: &TokenArgs) -> anyhow::Result<PathBuf> {
    let from_file = || match &args.config {
        Some(path) => Ok::<_, anyhow::Error>(Settings::from_file(path)?.data_dir),
        None => Ok(None),
    };
    let given = match &args.data_dir {
        Some(dir) => Some(dir.clone()),
        None => from_file()?,
    };
    Ok(given.unwrap_or_else(|| DATA_DIR_DEFAULT.into()))
}

fn request(asked: &IssueArgs, env: &Env) -> anyhow::Result<IssueAccessTokenRequest> {
    let expires_at = asked.expires_in.map(|after| {
        let after_ms = u64::try_from(after.as_millis()).unwrap_or(u64::MAX);
        Expiry::parse(Rfc3339(env.now_ms().saturating_add(after_ms)).to_string())
    });
    Ok(IssueAccessTokenRequest {
        id: asked.id.clone(),
        scope: asked.scope(),
        auto_prefix_streams: Some(asked.auto_prefix_streams),
        expires_at: expires_at.transpose()?,
    })
}

/// The node whose data directory this is.
struct Node {
    data_dir: PathBuf,
}

impl Node {
    async fn list(&self, prefix: &str) -> anyhow::Result<Vec<AccessTokenInfo>> {
        let mut all: Vec<AccessTokenInfo> = Vec::new();
        loop {
            let after = all.last().map_or("", |last| last.id.as_str());
            let path = format!("{PATH}?prefix={}&start_after={}", escaped(prefix), escaped(after));
            let page: ListAccessTokensResponse =
                json::parse(&self.ask(Method::GET, &path, Vec::new()).await?)?;
            all.extend(page.access_tokens);
            if !page.has_more {
                return Ok(all);
            }
        }
    }

    async fn ask(&self, method: Method, path: &str, body: Vec<u8>) -> anyhow::Result<Bytes> {
        let socket = socket_in(&self.data_dir);
        let stream = socket::connect(&socket)
            .await
            .with_context(|| unreachable(&socket))?;
        let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
        tokio::spawn(connection);
        let request = Request::builder()
            .method(method)
            .uri(path)
            .header(header::HOST, "localhost")
            .header(header::CONTENT_TYPE, "application/json")
            .body(Full::new(Bytes::from(body)))?;
        let response = sender.send_request(request).await?;
        let status = response.status();
        let answer = response.into_body().collect().await?.to_bytes();
        match (status.is_success(), json::parse::<ErrorBody>(&answer)) {
            (true, _) => Ok(answer),
            (false, Ok(error)) => bail!("{}", error.message),
            (false, Err(_)) => bail!(
                "the node returned an HTTP error: {}",
                status.canonical_reason().unwrap_or("unknown status")
            ),
        }
    }
}

fn unreachable(socket: &Path) -> String {
    format!(
        "failed to connect to {}: no node with --auth tokens is running on this data directory, or \
         permission was denied. Pass the node's directory with --data-dir and run this command as the \
         node's user",
        socket.display()
    )
}

fn escaped(text: &str) -> String {
    utf8_percent_encode(text, NON_ALPHANUMERIC).to_string()
}

fn print_json(body: &[u8]) {
    println!("{}", String::from_utf8_lossy(body));
}

fn listed(tokens: &[AccessTokenInfo]) -> String {
    let row = |token: &AccessTokenInfo| {
        let names = |names: &Option<Names>| match names {
            None => "-".to_owned(),
            Some(Names::Exact(none)) if none.is_empty() => "-".to_owned(),
            Some(Names::Exact(name)) => format!("={name}"),
            Some(Names::Prefix(prefix)) => format!("{prefix}*"),
        };
        let expires = token
            .expires_at
            .as_ref()
            .map_or("never".to_owned(), ToString::to_string);
        let scope = &token.scope;
        vec![
            token.id.to_string(),
            expires,
            names(&scope.basins),
            names(&scope.streams),
            names(&scope.access_tokens),
            operations(scope),
        ]
    };
    let heading = ["ID", "EXPIRES", "BASINS", "STREAMS", "TOKENS", "OPERATIONS"];
    table(&heading, &tokens.iter().map(row).collect::<Vec<_>>(), &[])
}

fn operations(scope: &Scope) -> String {
    let granted = Operation::ALL
        .iter()
        .filter(|operation| scope.grants(**operation));
    let granted: Vec<_> = granted.map(|operation| operation.as_str()).collect();
    if granted.len() == Operation::ALL.len() {
        "all".into()
    } else {
        granted.join(",")
    }
}
