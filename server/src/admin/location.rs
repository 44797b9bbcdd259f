//! `millrace location`: joins clusters into one account, through a node's HTTP API.

#![allow(rustdoc::bare_urls, reason = "doc comments here are also the help text")]

use std::io::Read;

use anyhow::{Context, ensure};
use clap::{Args, Subcommand};
use http::Method;
use millrace_api::name::LocationName;
use millrace_api::{json, printable, text};
use millrace_server_base::env::Env;
use millrace_server_service::account::{
    AccountStatus, LocationAction, LocationRequest, LocationResponse, LocationStatus,
};
use url::{Host, Url};

use super::api::Api;
use super::endpoint::{EndpointArgs, Fallback};
use super::table::table;
use crate::output;

const PATH: &str = "account";
const CODE_BYTES_MAX: u64 = 4096;

/// Join clusters into one account, with one set of tokens and one list of basins
///
/// Each cluster is a location. One of them, the home, issues the tokens and assigns the basin names. Connects
/// like `millrace token`; with --url, changes need a token with all permissions.
///
/// A command that can lose a token or a basin name lists them and changes nothing, unless you pass --yes.
#[derive(Debug, Args)]
pub struct LocationArgs {
    #[command(flatten)]
    endpoint: EndpointArgs,

    /// Apply the change even if it loses tokens or basin names
    #[arg(long, global = true)]
    yes: bool,

    #[command(subcommand)]
    command: LocationCommand,
}

#[derive(Debug, Subcommand)]
enum LocationCommand {
    /// On the home: print a secret code with which one cluster can join within a day
    ///
    /// The first use makes this cluster the home. Repeat it for a cluster that must join again or has a new URL.
    Add {
        /// The `location` setting of the other cluster
        name: LocationName,
        /// URL of its client port or load balancer, such as https://eu.example.com
        #[arg(value_name = "URL")]
        address: String,
        /// URL at which the other clusters reach this one; required the first time
        #[arg(long, value_name = "URL")]
        home_url: Option<String>,
        /// Allow http:// between machines, which sends tokens and encryption keys unencrypted
        #[arg(long)]
        plain: bool,
    },
    /// Join this cluster to an account; it keeps its basins, and the account's tokens replace its own
    Join {
        /// The code that `add` printed, or - to read it from standard input
        code: String,
    },
    /// List the locations, and whether this cluster can reach them
    List,
    /// Set the location of new basins that ask for none
    Default {
        /// Location name
        name: LocationName,
    },
    /// Take this cluster out of its account; it keeps its basins, and a member loses all tokens
    Leave,
    /// On the home: remove a cluster that is off for good, or an unused code, and free its basin names
    Remove {
        /// Location name
        name: LocationName,
    },
    /// Make this cluster the home, after the previous one was lost or stopped
    Promote,
    /// Print the DNS records that send each basin's clients straight to its cluster
    Dns {
        /// Domain of the basins' host names [default: the node's basin-domain]
        #[arg(long, value_name = "DOMAIN")]
        domain: Option<String>,
    },
}

pub async fn run(args: LocationArgs, env: Env) -> anyhow::Result<()> {
    let api = args.endpoint.connect(Fallback::Socket, &env).await?;
    let as_json = args.endpoint.reach.json;
    let (action, done) = match args.command {
        LocationCommand::List if as_json => return output::print(&json_line(&status(&api).await?)),
        LocationCommand::List => return output::print(&listed(&status(&api).await?)),
        LocationCommand::Dns { domain } => {
            return output::print(&dns(&status(&api).await?, domain, as_json)?);
        }
        LocationCommand::Default { name } => {
            let info = api
                .request(Method::PUT, "locations/default", json::to_vec(&name))
                .await?;
            return output::print(&if as_json {
                format!("{}\n", String::from_utf8_lossy(&info))
            } else {
                format!("new basins are created in {name}\n")
            });
        }
        LocationCommand::Add {
            name,
            address,
            home_url,
            plain,
        } => (
            LocationAction::Add {
                location: name,
                url: address,
                home_url,
                plain,
            },
            "",
        ),
        LocationCommand::Join { code } => (
            LocationAction::Join {
                code: read_code(code)?,
            },
            "joined the account",
        ),
        LocationCommand::Leave => (LocationAction::Leave, "left the account"),
        LocationCommand::Remove { name } => {
            (LocationAction::Remove { location: name }, "removed the location")
        }
        LocationCommand::Promote => (LocationAction::Promote, "this cluster is now the home"),
    };
    let response = change(&api, action, args.yes).await?;
    match &response.code {
        Some(code) => output::print_secret(&if as_json {
            json_line(&response)
        } else {
            format!("{code}\n")
        })?,
        None if as_json => output::print(&json_line(&response))?,
        None => output::print(&described(&response, done))?,
    }
    for warning in &response.warnings {
        output::note(&format!("millrace: warning: {}\n", printable::line(warning)));
    }
    ensure!(
        response.applied,
        "nothing was changed; to accept these effects, repeat the command with --yes"
    );
    Ok(())
}

pub async fn status(api: &Api) -> anyhow::Result<AccountStatus> {
    Ok(json::parse(&api.request(Method::GET, PATH, Vec::new()).await?)?)
}

pub async fn change(api: &Api, action: LocationAction, confirm: bool) -> anyhow::Result<LocationResponse> {
    let request = json::to_vec(&LocationRequest { action, confirm });
    Ok(json::parse(&api.request(Method::POST, PATH, request).await?)?)
}

fn read_code(argument: String) -> anyhow::Result<String> {
    if argument != "-" {
        return Ok(argument);
    }
    let mut bytes = Vec::new();
    output::Blocking(std::io::stdin())
        .take(CODE_BYTES_MAX)
        .read_to_end(&mut bytes)?;
    text::decode(&bytes).context("failed to read the join code")
}

fn json_line(value: &impl serde::Serialize) -> String {
    format!("{}\n", String::from_utf8_lossy(&json::to_vec(value)))
}

fn described(response: &LocationResponse, done: &str) -> String {
    let mut lines = Vec::new();
    for effect in &response.effects {
        lines.push(format!("{} ({}):", effect.description, effect.count));
        lines.extend(effect.names.iter().map(|name| format!("  {name}")));
        if effect.count > effect.names.len() {
            lines.push(format!("  and {} more", effect.count - effect.names.len()));
        }
    }
    lines.extend(response.applied.then(|| done.to_owned()));
    lines.iter().map(|line| printable::line(line) + "\n").collect()
}

fn listed(status: &AccountStatus) -> String {
    if status.locations.is_empty() {
        return format!(
            "this cluster is location {}, and has joined no other\n",
            status.location
        );
    }
    let row = |it: &LocationStatus| {
        vec![
            it.name.to_string(),
            format!("{}{}", it.role, if it.is_default { ", default" } else { "" }),
            it.url.clone(),
            it.basins.len().to_string(),
            it.revision.map_or("-".into(), |it| it.to_string()),
            it.problem
                .clone()
                .unwrap_or_else(|| it.revision.map_or("its code is unused", |_| "ok").into()),
        ]
    };
    let rows = table(
        &["LOCATION", "ROLE", "URL", "BASINS", "REVISION", "STATUS"],
        &Vec::from_iter(status.locations.iter().map(row)),
        &[3, 4],
    );
    let problem = status.problem.as_deref().map(|it| printable::line(it) + "\n");
    format!(
        "this cluster is location {}\n{}{rows}",
        status.location,
        problem.unwrap_or_default()
    )
}

/// In the syntax of a zone file. Every basin gets a record, so that a new default location moves none.
fn dns(status: &AccountStatus, domain: Option<String>, as_json: bool) -> anyhow::Result<String> {
    ensure!(
        !status.locations.is_empty(),
        "this cluster has joined no other, so one wildcard record covers all basins"
    );
    let domain = domain
        .or(status.basin_domain.clone())
        .context("the node has no basin-domain; set it on all clusters, or pass --domain")?;
    let is_label =
        |label: &str| !label.is_empty() && label.bytes().all(|it| it.is_ascii_alphanumeric() || it == b'-');
    let domain = domain.trim_end_matches('.');
    ensure!(
        domain.split('.').all(is_label),
        "the domain must be a host name, such as b.example.com (got {domain:?})"
    );
    let mut records = Vec::new();
    for location in &status.locations {
        let (kind, value) = match Url::parse(&location.url)?
            .host()
            .context("a location has no host")?
        {
            Host::Domain(name) => ("CNAME", format!("{}.", name.trim_end_matches('.'))),
            Host::Ipv4(address) => ("A", address.to_string()),
            Host::Ipv6(address) => ("AAAA", address.to_string()),
        };
        let labels = location
            .is_default
            .then_some("*")
            .into_iter()
            .chain(location.basins.iter().map(|it| it.as_str()));
        records.extend(labels.map(|label| (format!("{label}.{domain}."), kind, value.clone())));
    }
    records.sort();
    Ok(if as_json {
        json_line(&Vec::from_iter(records.iter().map(
            |(name, kind, value)| serde_json::json!({ "name": name, "type": kind, "value": value }),
        )))
    } else {
        records
            .iter()
            .map(|(name, kind, value)| format!("{name} IN {kind} {value}\n"))
            .collect()
    })
}
