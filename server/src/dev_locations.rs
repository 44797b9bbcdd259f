//! `millrace dev --locations`: one standalone node for each location, joined into one account.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use millrace_api::name::LocationName;
use millrace_server::admin::api::Api;
use millrace_server::admin::dev_nodes::{self, DevNode};
use millrace_server::admin::endpoint::reachable;
use millrace_server::admin::location::{change, status};
use millrace_server::output;
use millrace_server_node::data_dir::{create_private, socket_in};
use millrace_server_service::account::{AccountStatus, LocationAction};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};

use crate::banner;
use crate::dev_cluster::{NODES_MAX, at, prepare, server, spawn, supervise};
use crate::serve::DEV_LOG;

const TIMEOUT: Duration = Duration::from_secs(60);

struct Location {
    name: LocationName,
    url: String,
    api: Api,
}

/// Runs until `stop`, or until every node has ended. Each node gets the `further` arguments.
pub async fn run(
    names: &[LocationName],
    data_dir: &Path,
    further: &[String],
    first_http: SocketAddr,
    stop: impl Future<Output = ()>,
) -> anyhow::Result<()> {
    ensure!(
        (2..=NODES_MAX as usize).contains(&names.len()) && BTreeSet::from_iter(names).len() == names.len(),
        "--locations needs 2 to {NODES_MAX} different names, such as us,eu"
    );
    let data_dir = prepare(names.len() as u16, data_dir, first_http)?;
    let dir_of = |name: &LocationName| data_dir.join(format!("location-{name}"));
    let listed = names.iter().map(|name| DevNode {
        data_dir: dir_of(name),
        cluster_addr: None,
    });
    let _listed = dev_nodes::write(&data_dir, listed)?;
    let (lines, printed) = mpsc::channel(1024);
    let (mut running, mut locations) = (Vec::new(), Vec::new());
    output::announce(&format!(
        "{} locations, data in {}",
        names.len(),
        data_dir.display()
    ));
    for (number, name) in (1..).zip(names) {
        let (http, dir) = (at(first_http, number - 1), dir_of(name));
        create_private(&dir).with_context(|| format!("failed to create {}", dir.display()))?;
        let mut command = server()?;
        command
            .arg(format!("--location={name}"))
            .arg(format!("--http-addr={http}"))
            .arg("--data-dir")
            .arg(&dir)
            .args(["--log", DEV_LOG])
            .args(further);
        let (node, url) = (
            spawn(&mut command, number, http, &data_dir, &lines)?,
            format!("http://{}", reachable(http)),
        );
        output::announce(&format!(
            "  node {number}  {name}  {url}  pid {}",
            node.process.id().unwrap_or_default()
        ));
        running.push(node);
        locations.push(Location {
            name: name.clone(),
            url,
            api: Api::at_socket(&socket_in(&dir), TIMEOUT)?,
        });
    }
    drop(lines);
    let mut failure = Ok(());
    let stop = async {
        tokio::select! {
            () = stop => {}
            Err(error) = join(&locations, further, &data_dir) => failure = Err(error),
        }
    };
    let ended = supervise(running, printed, stop).await;
    failure.context("failed to join the locations").and(ended)
}

/// Joins those that are new or have another URL, then prints examples.
async fn join(locations: &[Location], further: &[String], data_dir: &Path) -> anyhow::Result<()> {
    let home = &locations[0];
    let known = when_serving(home).await?.locations;
    let is_known = |it: &Location| {
        known
            .iter()
            .any(|other| other.name == it.name && other.url == it.url && other.role != "invited")
    };
    for member in &locations[1..] {
        if !when_serving(member).await?.locations.is_empty() && is_known(home) && is_known(member) {
            continue;
        }
        let add = LocationAction::Add {
            location: member.name.clone(),
            url: member.url.clone(),
            home_url: Some(home.url.clone()),
            plain: true,
        };
        let code = change(&home.api, add, false)
            .await?
            .code
            .context("the home sent no join code")?;
        let joined = change(&member.api, LocationAction::Join { code }, false).await?;
        ensure!(
            joined.applied,
            "joining {} would change its tokens or basin names; use another --data-dir",
            member.name
        );
    }
    let token_file = further
        .iter()
        .find_map(|it| it.strip_prefix("--root-token-file=").map(Path::new));
    banner::print_examples(&home.url, false, token_file, Some(data_dir));
    let (program, url, other) = (banner::program(""), &home.url, &locations[1].name);
    output::announce(&format!(
        "\nEvery node serves every basin. Create one in {other}, and list the locations:\n  \
         {program} create remote-basin --location {other} --url {url}\n  {program} location list --url {url}\n"
    ));
    if further.iter().any(|it| it == "--console=true") {
        output::announce(&format!("Console: {url}/console\n"));
    }
    output::announce("The locations are joined. Ctrl-C stops all nodes.");
    Ok(())
}

async fn when_serving(location: &Location) -> anyhow::Result<AccountStatus> {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        match status(&location.api).await {
            Err(_) if Instant::now() < deadline => sleep(Duration::from_millis(100)).await,
            result => return result,
        }
    }
}
