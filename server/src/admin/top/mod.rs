//! `millrace top`: asks every node who causes its load, and adds the answers up.

mod render;

use std::io::{self, ErrorKind, IsTerminal};
use std::num::NonZeroUsize;
use std::time::Duration;

use clap::Args;
use millrace_server_base::env::Env;
use millrace_server_base::top::{ByMeasure, Estimates, Kind, Measure};
use millrace_server_node::admin::top::{add_rates, request};
use serde::Serialize;
use tokio::time::{Instant, sleep};

use super::client::{CallError, Client};
use super::pb;
use super::reach::ReachArgs;
use crate::output;

const TIMEOUT: Duration = Duration::from_secs(15);
const REFRESH_INTERVAL: Duration = Duration::from_secs(2);
const CLEAR_SCREEN: &str = "\x1b[H\x1b[2J";

/// Show which streams, basins, access tokens or client addresses cause the most load
///
/// Adds up all nodes and frontends. Rates are the mean of the last 10 to 20 seconds. Each node tracks the 512
/// heaviest names of each kind; with more than that, a rate may be shown as a range that contains the true
/// value.
///
/// Exits with status 1 if a node is missing from the sums.
#[derive(Debug, Args)]
pub struct TopArgs {
    /// What to list: streams, basins, tokens or clients
    #[arg(value_enum, hide_possible_values = true)]
    pub kind: Kind,

    /// What to sort by
    #[arg(long, value_enum, value_name = "MEASURE", default_value = "requests")]
    pub by: Measure,

    /// Maximum number of rows
    #[arg(long, value_name = "N", default_value = "20")]
    pub limit: NonZeroUsize,

    /// Refresh every 2 seconds until interrupted; with --json, print one line each time
    #[arg(long)]
    pub watch: bool,

    #[command(flatten)]
    pub reach: ReachArgs,
}

/// The load of all nodes that answered.
#[derive(Default)]
struct Load {
    rates: ByMeasure<Estimates>,
    nodes: Vec<Counted>,
    missing: Vec<Missing>,
}

#[derive(Serialize)]
struct Counted {
    node: u64,
    /// The time that its rates are the mean of.
    seconds: f64,
}

#[derive(Serialize)]
struct Missing {
    node: u64,
    address: String,
    reason: String,
}

impl Load {
    fn add(&mut self, node: &pb::Node, answer: Result<pb::TopResponse, CallError>) {
        match answer {
            Ok(answer) => {
                self.nodes.push(Counted {
                    node: node.node,
                    seconds: answer.seconds,
                });
                add_rates(&mut self.rates, answer);
            }
            Err(error) => self.missing.push(Missing {
                node: node.node,
                address: node.cluster_address.clone(),
                reason: error.to_string(),
            }),
        }
    }
}

/// Returns whether every node is in the sums.
pub async fn run(args: TopArgs, env: Env) -> anyhow::Result<bool> {
    let mut client = args.reach.client(env, TIMEOUT)?;
    let load = ask(&client, args.kind).await?;
    super::reach::note_location(client.location_note());
    let mut text = shown(&args, &load)?;
    if !args.watch {
        output::print(&text)?;
        return Ok(load.missing.is_empty());
    }
    loop {
        let before = match (args.reach.json, io::stdout().is_terminal()) {
            (true, _) => "",
            (false, true) => CLEAR_SCREEN,
            (false, false) => "\n",
        };
        // Unlike `print`, this notices that the reader has left.
        match output::print_secret(&format!("{before}{text}")) {
            Err(error) if is_closed_pipe(&error) => return Ok(true),
            printed => printed?,
        }
        text = loop {
            sleep(REFRESH_INTERVAL).await;
            client.deadline = Instant::now() + args.reach.timeout.unwrap_or(TIMEOUT);
            match ask(&client, args.kind).await {
                Ok(load) => break shown(&args, &load)?,
                Err(error) => output::note(&format!("millrace: {error:#}\n")),
            }
        };
    }
}

fn is_closed_pipe(error: &anyhow::Error) -> bool {
    let cause = error.downcast_ref::<io::Error>();
    cause.is_some_and(|cause| cause.kind() == ErrorKind::BrokenPipe)
}

async fn ask(client: &Client, kind: Kind) -> anyhow::Result<Load> {
    let status = client.status().await?;
    let mut load = Load::default();
    for (node, answer) in client.query_each(status.members(), request(kind)).await {
        load.add(node, answer);
    }
    if load.nodes.is_empty() {
        anyhow::bail!(
            "no node reported its load:\n{}",
            render::missing(&load).trim_end()
        );
    }
    Ok(load)
}

fn shown(args: &TopArgs, load: &Load) -> anyhow::Result<String> {
    let view = render::View::new(load, args.kind, args.by, args.limit.get());
    Ok(match (args.reach.json, args.watch) {
        (true, true) => serde_json::to_string(&view)? + "\n",
        (true, false) => serde_json::to_string_pretty(&view)? + "\n",
        (false, _) => view.text(),
    })
}
