//! `millrace restore --stream`: brings one stream back into a running cell.
//!
//! The stream is restored as a temporary cell, which this process serves on a loopback port behind a random token.
//! `millrace copy` then imports it from there.

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use clap::Args;
use millrace_api::name::{BasinName, StreamName};
use millrace_copy::{CopyArgs, Name, Target};
use millrace_server_base::env::Env;
use millrace_server_node::config::{AuthMode, MetadataMode, NodeConfig, Settings};
use millrace_server_node::node::Node;
use millrace_server_node::restore::{Request, Restored, Scope, restore};
use millrace_server_stores::redacted;
use url::Url;

use super::{RestoreArgs, show};
use crate::admin::backup::console::{Console, Scratch, until_interrupted};
use crate::admin::backup::{choose, open};
use crate::output;
use crate::shell::quoted;

#[derive(Args)]
pub struct StreamArgs {
    /// Restore only this stream, into the running cluster at --to
    ///
    /// That cluster must not have a stream of this name, unless --as gives another. Needs temporary space for the
    /// stream's records.
    #[arg(long, value_name = "BASIN/STREAM", value_parser = stream_name, requires = "to",
          conflicts_with_all = ["basin", "skip_damaged", "tokens"])]
    pub stream: Option<(BasinName, StreamName)>,

    /// With --stream: restore it under this name, in the same basin
    #[arg(long = "as", value_name = "BASIN/STREAM", value_parser = stream_name, requires = "stream")]
    new_name: Option<(BasinName, StreamName)>,

    /// With --stream: URL of the cluster's API, such as http://localhost:8080
    #[arg(long, value_name = "URL", requires = "stream")]
    to: Option<String>,

    /// With --stream: access token for that cluster
    #[arg(long, value_name = "TOKEN", env = "MILLRACE_TO_TOKEN", hide_env_values = true)]
    to_token: Option<String>,

    /// With --stream: file with that token; takes precedence over --to-token
    #[arg(long, value_name = "FILE", requires = "stream")]
    to_token_file: Option<PathBuf>,

    /// With --stream: CA certificates (PEM) to trust for that cluster, instead of the system's
    #[arg(long, value_name = "FILE", requires = "stream")]
    to_ca: Option<PathBuf>,

    /// With --stream: TOML file with the key of an encrypted stream, as for `millrace copy`
    #[arg(long, value_name = "FILE", requires = "stream")]
    keys: Option<PathBuf>,
}

fn stream_name(text: &str) -> Result<(BasinName, StreamName), String> {
    let Name { basin, stream } = Name::parse(text).map_err(|error| error.to_string())?;
    Ok((basin, stream.ok_or("expected BASIN/STREAM")?))
}

/// # Errors
///
/// If the stream is not open at the target. The text is for the operator.
pub async fn run(args: &RestoreArgs, env: Env) -> anyhow::Result<()> {
    let own = &args.one_stream;
    let (Some((basin, stream)), Some(url)) = (&own.stream, own.to.clone()) else {
        bail!("--stream and --to are required");
    };
    let (new_basin, new_name) = own.new_name.clone().unwrap_or((basin.clone(), stream.clone()));
    ensure!(
        new_basin == *basin,
        "--as must name a stream in basin {basin} (got basin {new_basin})"
    );
    let scratch = Scratch::new(args.settings.data_dir.as_deref(), &env)?;
    let token = format!("{:032x}{:032x}", env.random_u128(), env.random_u128());
    let scope = Scope {
        basin: Some(basin),
        stream: Some(stream),
        new_name: Some(&new_name),
        ..Scope::default()
    };
    let (node, restored) = until_interrupted(
        serve(args, scope, scratch.path(), &token, env),
        "nothing was changed",
    )
    .await?;

    let source = format!("http://{}", node.http_addr());
    let target = Target {
        url,
        token: own.to_token.clone(),
        token_file: own.to_token_file.clone(),
        ca: own.to_ca.clone(),
        keys: own.keys.clone(),
        original_name: stream.clone(),
    };
    let copy = CopyArgs::for_stream(source, token, target, new_name, basin.clone(), args.target.json);
    let console = millrace_copy::Console {
        print: output::print,
        note: output::note,
    };
    let copied = millrace_copy::run(copy, console).await;
    node.run(async {}).await;
    copied?;
    // Only the operator knows whether workers have handled them since the backup.
    for (queue, next) in restored.unhandled.iter().filter(|_| own.new_name.is_none()) {
        let (queue, stream) = (quoted(&format!("{basin}/{queue}")), quoted(stream));
        output::note(&format!(
            "millrace: warning: in the backup, queue {queue} had not handled this stream from record {next} on. It \
             delivers only new records; to deliver those too, run: millrace seek {queue} {stream} --to {next}\n"
        ));
    }
    Ok(())
}

async fn serve(
    args: &RestoreArgs,
    scope: Scope<'_>,
    scratch: &Path,
    token: &str,
    env: Env,
) -> anyhow::Result<(Node, Restored)> {
    let (from, console) = (redacted(&args.target.from), Console::new(args.target.json));
    let archive = open(&args.target.from, &env).with_context(|| from.clone())?;
    let manifest = choose(&archive, args.at, &console, &env).await.context(from)?;
    let store = Url::from_file_path(std::path::absolute(scratch.join("store"))?);
    let config = NodeConfig::resolve(Settings {
        store: Some(
            store
                .map_err(|()| anyhow!("invalid path {}", scratch.display()))?
                .into(),
        ),
        metadata: Some(MetadataMode::Store),
        http_addr: Some((Ipv4Addr::LOCALHOST, 0).into()),
        auth: Some(AuthMode::Tokens),
        root_token: Some(token.to_owned()),
        // Nothing may expire before it is copied.
        housekeeping_interval: Some(Duration::from_secs(365 * 24 * 3600)),
        ..Settings::default()
    })?;
    let request = Request {
        archive: &archive,
        manifest: &manifest,
        scope,
        scratch: Some(scratch),
        report: &|step| show(&console, step),
    };
    let restored = restore(&config, &env, request).await?;
    let node = Node::start(config, env).await;
    Ok((node.context("failed to open the restored stream")?, restored))
}
