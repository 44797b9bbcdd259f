//! `millrace token`: issues, lists and revokes tokens through a node's HTTP API.

pub mod args;
mod pending;

use anyhow::Context;
use bytes::Bytes;
use http::Method;
use millrace_api::access::{Expiry, Names, Operation, Scope};
use millrace_api::json::{
    self, AccessTokenInfo, IssueAccessTokenRequest, IssueAccessTokenResponse, ListAccessTokensResponse,
    RevokeAccessTokensResponse, Rfc3339,
};
use millrace_api::printable;
use millrace_server_base::env::Env;
use millrace_server_base::prefixes;
use millrace_server_protocols::http::OTHER_LOCATIONS;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

use self::args::{IssueArgs, TokenArgs, TokenCommand};
use super::api::{Api, Unavailable};
use super::endpoint::Fallback;
use super::table::table;
use crate::{output, times};

const PATH: &str = "access-tokens";

/// Runs the command.
///
/// # Errors
///
/// If it did not do what was asked. The text is for the operator.
pub async fn run(args: TokenArgs, env: Env) -> anyhow::Result<()> {
    let api = args.endpoint.connect(Fallback::Socket, &env).await?;
    let as_json = args.endpoint.reach.json;
    match args.command {
        TokenCommand::Issue(asked) => {
            let mut basin = asked.basin_in_streams();
            if let Some(name) = &basin
                && api
                    .request(Method::GET, &format!("basins/{name}"), Vec::new())
                    .await
                    .is_err()
            {
                basin = None;
            }
            for warning in asked.warnings(basin.as_ref().map(|it| it.as_str())) {
                output::note(&format!("millrace: warning: {warning}\n"));
            }
            let request = request(&asked, &env)?;
            let answer = api.request(Method::POST, PATH, json::to_vec(&request)).await?;
            let lost = "the token was issued, but its secret is lost; revoke it and issue it again";
            let issued: IssueAccessTokenResponse = json::parse(&answer).context(lost)?;
            let line = if as_json {
                format!("{}\n", String::from_utf8_lossy(&answer))
            } else {
                format!("{}\n", issued.access_token)
            };
            output::print_secret(&line).context(lost)?;
            if let (Some(expiry), Some(after)) = (&request.expires_at, asked.expires_in) {
                let after = times::in_words(after.as_secs());
                output::note(&format!("the token expires at {expiry} (in {after})\n"));
            }
        }
        TokenCommand::List { prefix } => {
            let tokens = list(&api, &prefix).await?;
            if let Some(mistake) = prefixes::mistake(&prefix, None).filter(|_| tokens.is_empty()) {
                output::note(&format!("millrace: warning: {mistake}\n"));
            }
            if as_json {
                print_json(&json::to_vec(&ListAccessTokensResponse {
                    access_tokens: tokens,
                    has_more: false,
                }))?;
            } else {
                output::print(&listed(&tokens))?;
            }
        }
        TokenCommand::Revoke { id, cascade: true } => {
            let path = format!("{PATH}/{}?cascade=true", escaped(&id));
            let answer = revoke(&api, &path).await?;
            anyhow::ensure!(
                !answer.is_empty(),
                "revoked only {id:?}: the node runs an earlier release, which does not support --cascade"
            );
            let revoked = json::parse::<RevokeAccessTokensResponse>(&answer)
                .context("the tokens were revoked, but the response is incomplete")?
                .revoked;
            if as_json {
                print_json(&answer)?;
            } else {
                output::print(&format!("tokens revoked: {revoked}\n"))?;
            }
        }
        TokenCommand::Revoke { id, cascade: false } => {
            let path = format!("{PATH}/{}", escaped(&id));
            let answer = revoke(&api, &path).await?;
            if as_json {
                print_json(if answer.is_empty() { b"{}" } else { &answer })?;
            }
        }
    }
    Ok(())
}

/// A member cluster that cannot reach its account's home still revokes the token for itself.
async fn revoke(api: &Api, path: &str) -> anyhow::Result<Bytes> {
    let (headers, answer) = match api.request_with_headers(Method::DELETE, path, Vec::new()).await {
        Err(error) if error.is::<Unavailable>() => {
            let path = format!("{path}{}local=true", if path.contains('?') { '&' } else { '?' });
            api.request_with_headers(Method::DELETE, &path, Vec::new())
                .await
                .map_err(|_| error)?
        }
        answer => answer?,
    };
    if json::parse(&answer).is_ok_and(|it: serde_json::Value| it["pending"] == true) {
        output::note(
            "millrace: warning: revoked only in this cluster until the account's home is reachable; repeat the command on the other clusters\n",
        );
    } else if headers.is_none_or(|it| it.contains_key(OTHER_LOCATIONS))
        && let Some(warning) = pending::warning(api).await
    {
        output::note(&format!("millrace: warning: {}\n", printable::line(&warning)));
    }
    Ok(answer)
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

async fn list(api: &Api, prefix: &str) -> anyhow::Result<Vec<AccessTokenInfo>> {
    let mut all: Vec<AccessTokenInfo> = Vec::new();
    loop {
        let after = all.last().map_or("", |last| last.id.as_str());
        let path = format!("{PATH}?prefix={}&start_after={}", escaped(prefix), escaped(after));
        let page: ListAccessTokensResponse =
            json::parse(&api.request(Method::GET, &path, Vec::new()).await?)?;
        all.extend(page.access_tokens);
        if !page.has_more {
            return Ok(all);
        }
    }
}

fn escaped(text: &str) -> String {
    utf8_percent_encode(text, NON_ALPHANUMERIC).to_string()
}

fn print_json(body: &[u8]) -> anyhow::Result<()> {
    output::print(&format!("{}\n", String::from_utf8_lossy(body)))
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
        let issuers: Vec<_> = token.issuers.iter().map(|id| id.as_str()).collect();
        let scope = &token.scope;
        vec![
            token.id.to_string(),
            if issuers.is_empty() {
                "-".to_owned()
            } else {
                issuers.join(",")
            },
            expires,
            names(&scope.basins),
            names(&scope.streams),
            names(&scope.access_tokens),
            operations(scope),
        ]
    };
    let heading = [
        "ID",
        "ISSUERS",
        "EXPIRES",
        "BASINS",
        "STREAMS",
        "TOKENS",
        "OPERATIONS",
    ];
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

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use axum::extract::Query;
    use axum::{Json, Router};
    use millrace_server_protocols::listener::Server;
    use millrace_testkit::wait::PATIENCE;
    use serde_json::json;

    use super::*;

    #[tokio::test]
    async fn tokens_on_every_page_are_listed_once() {
        const IDS: [&str; 5] = ["a", "b&", "c", "d +", "e"];
        let page = async |Query(query): Query<HashMap<String, String>>| {
            let rest: Vec<_> = IDS
                .into_iter()
                .filter(|id| **id > *query["start_after"])
                .map(|id| json!({"id": id, "auto_prefix_streams": false, "scope": {}}))
                .collect();
            Json(json!({"access_tokens": rest[..rest.len().min(2)], "has_more": rest.len() > 2}))
        };
        let listener = Env::system().network.listen(([127, 0, 0, 1], 0).into()).await;
        let server = Server::start(
            listener.unwrap(),
            None,
            Router::new().fallback(page),
            Default::default(),
        )
        .unwrap();
        let url = format!("http://{}", server.local_addr());
        let api = Api::at_url(&millrace_http_client::Settings::server(&url), PATIENCE).unwrap();
        let listed = list(&api, "").await.unwrap();
        assert_eq!(
            listed.iter().map(|token| token.id.as_str()).collect::<Vec<_>>(),
            IDS
        );
    }
}
