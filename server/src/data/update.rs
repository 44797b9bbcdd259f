//! `millrace update`. It uses only routes that cannot create a basin or a stream.

use clap::Args;
use millrace_api::config::Patch;
use millrace_api::error::ErrorCode;
use millrace_api::json::{
    BasinConfig, BasinReconfiguration, DeleteOnEmptyReconfiguration, QueueReconfiguration, RetentionPolicy,
    StreamConfig, StreamReconfiguration,
};
use millrace_api::limits::RETENTION_AGE_DEFAULT_SECS;
use millrace_copy::Name;
use millrace_server_base::env::Env;
use reqwest::Method;
use serde_json::json;

use super::args::{StreamPath, described};
use super::config::ConfigArgs;
use super::connection::{Connection, Stream};
use super::describe::{basin_config, default_retention, duration, listed, retention};
use super::failure::{Exit, Result};
use super::retry::at_most_once;
use super::{confirm, note};

/// The server's default for a watch.
const WATCH_RETENTION_SECS: u64 = 3600;

/// Change a basin's or stream's configuration
///
/// Only the given options change. The value `default` resets one, and `=false` turns a switch off, as in
/// --create-stream-on-append=false. Shortening a stream's retention deletes its older records. Changing a basin
/// does not affect its existing streams.
#[derive(Args)]
pub struct UpdateArgs {
    /// The basin or stream to change
    #[arg(value_name = "BASIN[/STREAM]", value_parser = Name::parse)]
    pub name: Name,

    #[command(flatten)]
    config: ConfigArgs,

    /// For a queue: park a stream after this many failures without progress
    ///
    /// Streams that are parked stay so. If an init file has the queue, change it there too, because each start applies it.
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..))]
    max_attempts: Option<u32>,

    // Options of `create`, which are parsed only to explain why they are refused.
    #[arg(long, aliases = ["ttl", "expires-at"], hide = true)]
    content_type: Vec<String>,

    /// Shorten the retention even if the stream may have older records
    #[arg(long)]
    force: bool,

    /// Print the new configuration as JSON
    #[arg(long)]
    json: bool,

    #[command(flatten)]
    pub connection: Connection,
}

pub async fn run(args: UpdateArgs) -> Result<()> {
    if !args.content_type.is_empty() {
        return Err(Exit::Invalid.because(
            "--content-type, --ttl and --expires-at are fixed when a stream is created; create a new stream instead",
        ));
    }
    let change = args.config.for_basin();
    if args.max_attempts.is_some() && args.name.stream.is_none() {
        return Err(Exit::Invalid.because("--max-attempts applies only to a queue"));
    }
    if change == BasinReconfiguration::default() && args.max_attempts.is_none() {
        return Err(Exit::Invalid.because("nothing to update; pass an option such as --retention 30d"));
    }
    let mut text = format!("updated {}{}", described(&args.name), args.config.durations());
    let is_reset = args.config.retention() == Patch::Clear;
    let config = if let Some(path) = StreamPath::of(&args.name) {
        let change = StreamReconfiguration {
            queue: args
                .max_attempts
                .map(|max_attempts| QueueReconfiguration { max_attempts }),
            ..args.config.for_stream()?
        };
        let config = update_stream(&args.connection.stream(&path).await?, change, args.force).await?;
        if is_reset {
            text += &format!("; retention: {}", retention(&config));
        }
        if let Some(count) = args.max_attempts {
            text += &format!("; max attempts: {count}");
        }
        json!(config)
    } else {
        let (endpoint, path) = (
            args.connection.endpoint().await?,
            format!("basins/{}", args.name.basin),
        );
        let request = || endpoint.account(Method::PATCH, &path).json(&change);
        let config: BasinConfig = at_most_once(async || request().call().await).await?;
        if is_reset {
            text += &format!("; retention: {}", default_retention(&StreamConfig::default()));
        }
        if change.default_stream_config != Patch::Keep || change.stream_cipher != Patch::Keep {
            text += "; its existing streams keep their configuration";
        }
        json!(config)
    };
    confirm(args.json, &json!({"updated": true, "config": config}), &text)
}

async fn update_stream(
    stream: &Stream,
    mut change: StreamReconfiguration,
    force: bool,
) -> Result<StreamConfig> {
    if change.retention_policy == Patch::Clear || change.delete_on_empty == Patch::Clear {
        resolve_defaults(stream, &mut change)
            .await
            .map_err(|failure| match failure.exit {
                Exit::Denied => Exit::Denied.because(format!(
                    "failed to look up the default: {failure}; pass a value instead"
                )),
                _ => failure,
            })?;
    }
    let shortened = match change.retention_policy {
        Patch::Set(RetentionPolicy::Age(secs)) if secs < retention_secs(stream).await? => secs,
        _ => return Ok(stream.reconfigure(&change).await?),
    };
    let age = duration(shortened);
    if !force && may_have_older_records(stream, shortened).await? {
        return Err(Exit::Conflict.because(format!(
            "the stream may have records older than {age}, so nothing was changed; pass --force to delete them"
        )));
    }
    let config = stream.reconfigure(&change).await?;
    note(&format!(
        "millrace: warning: records older than {age} will be deleted"
    ));
    Ok(config)
}

/// Goes by the stream's age, because a read could create the stream or renew its TTL.
async fn may_have_older_records(stream: &Stream, secs: u64) -> Result<bool> {
    let info = match listed(stream).await {
        Err(failure) if failure.exit == Exit::Denied => None,
        info => info?,
    };
    Ok(info.is_none_or(|info| {
        let age_secs = Env::system().now_ms().saturating_sub(info.created_at.0) / 1000;
        age_secs >= secs && info.summary.is_none_or(|it| it.records > 0)
    }))
}

/// Makes `default` mean what a new stream of the same kind would get.
async fn resolve_defaults(stream: &Stream, change: &mut StreamReconfiguration) -> Result<()> {
    let info = listed(stream).await?;
    let is_durable = info.as_ref().is_some_and(|it| it.durable.content_type.is_some());
    if is_durable && change.delete_on_empty == Patch::Clear {
        change.delete_on_empty = Patch::Set(DeleteOnEmptyReconfiguration {
            min_age_secs: Patch::Set(0),
        });
    }
    if change.retention_policy != Patch::Clear {
        return Ok(());
    }
    if info.is_some_and(|it| it.watch.is_some()) {
        change.retention_policy = Patch::Set(RetentionPolicy::Age(WATCH_RETENTION_SECS));
        return Ok(());
    }
    let basin = basin_config(&stream.endpoint, &stream.path.basin).await?;
    let defaults = basin.default_stream_config.unwrap_or_default();
    change.retention_policy = Patch::Set(defaults.retention_policy.unwrap_or(if is_durable {
        RetentionPolicy::Infinite {}
    } else {
        RetentionPolicy::Age(RETENTION_AGE_DEFAULT_SECS)
    }));
    Ok(())
}

/// `u64::MAX` if it is infinite, or the token may not see it.
async fn retention_secs(stream: &Stream) -> Result<u64> {
    let config = match stream.query(async || stream.api.config().await).await {
        Err(error) if error.has_code(ErrorCode::PermissionDenied) => return Ok(u64::MAX),
        config => config?,
    };
    Ok(match config.retention_policy {
        None => RETENTION_AGE_DEFAULT_SECS,
        Some(RetentionPolicy::Age(secs)) => secs,
        Some(RetentionPolicy::Infinite {}) => u64::MAX,
    })
}
