//! `millrace create`. A stream with a content type or an expiry is created through the Durable Streams protocol.

use clap::Args;
use millrace_api::config::Patch;
use millrace_api::durable::ContentType;
use millrace_api::error::{ErrorCode, ErrorReason};
use millrace_api::json::{
    ListBasinsResponse, QueueSpec, RetentionPolicy, Rfc3339, StreamConfig, StreamInfo, StreamReconfiguration,
    WatchSpec, parse,
};
use millrace_api::limits::QUEUE_ATTEMPTS_DEFAULT;
use millrace_api::name::LocationName;
use millrace_copy::Name;
use millrace_http_client::{Error, Refusal};
use millrace_server::times;
use millrace_server_base::env::Env;
use millrace_server_base::prefixes;
use reqwest::{Method, StatusCode};
use serde_json::{Value, json};

use super::args::{StreamPath, described};
use super::config::{ConfigArgs, seconds};
use super::connection::{Connection, Stream};
use super::describe::{basin_config, duration, retention};
use super::failure::{Exit, Failure, Result};
use super::retry::at_most_once;
use super::{confirm, confirm_and_explain, note};

/// Create a basin or a stream
///
/// A basin's configuration sets the defaults of its streams. A new basin keeps records forever unless
/// --retention is given. The options --content-type, --ttl and --expires-at cannot be changed later.
#[derive(Args)]
pub struct CreateArgs {
    /// The basin or stream to create
    #[arg(value_name = "BASIN[/STREAM]", value_parser = Name::parse)]
    pub name: Name,

    /// Succeed if it exists already, and leave it unchanged
    #[arg(long)]
    if_not_exists: bool,

    /// For a basin: the location that stores it, which cannot be changed [default: the account's]
    #[arg(long, value_name = "NAME")]
    location: Option<LocationName>,

    /// For a stream: its media type, such as text/plain, or application/json to accept only JSON records
    #[arg(long, value_name = "TYPE", value_parser = content_type)]
    content_type: Option<ContentType>,

    /// For a stream: delete it after this long without a read or an append, such as 1h
    #[arg(long, value_name = "DURATION", value_parser = seconds, conflicts_with = "expires_at")]
    ttl: Option<u64>,

    /// For a stream: delete it at this time, such as 1h (from now) or '2036-01-31 12:00' (UTC)
    #[arg(long, value_name = "TIME", value_parser = |text: &str| times::future(text, Env::system().now_ms()))]
    expires_at: Option<u64>,

    /// For a stream: make it a watch, into which the server writes the state of all streams with this name prefix
    ///
    /// The prefix has neither the basin nor a final `*`, and '' covers all its streams. Retention defaults to 1 hour.
    #[arg(long, value_name = "PREFIX", conflicts_with_all = ["content_type", "ttl", "expires_at"])]
    watch: Option<String>,

    /// For a stream: make it a queue, from which workers claim the new records of all streams with this name prefix
    ///
    /// The prefix is written as for --watch. See `millrace help work`.
    #[arg(long, value_name = "PREFIX", conflicts_with_all = ["content_type", "ttl", "expires_at", "watch"])]
    queue: Option<String>,

    /// For a queue: deliver only the streams whose names also end with this, such as .chat
    #[arg(long, value_name = "SUFFIX", requires = "queue")]
    suffix: Option<String>,

    /// For a queue: park a stream after this many failures without progress
    #[arg(long, value_name = "COUNT", requires = "queue", default_value_t = QUEUE_ATTEMPTS_DEFAULT,
          value_parser = clap::value_parser!(u32).range(1..))]
    max_attempts: u32,

    #[command(flatten)]
    config: ConfigArgs,

    /// Print JSON output
    #[arg(long)]
    json: bool,

    #[command(flatten)]
    pub connection: Connection,
}

impl CreateArgs {
    /// `watch` or `queue`, and the prefix.
    fn coverage(&self) -> Option<(&'static str, &str)> {
        let watch = self.watch.as_deref().map(|prefix| ("watch", prefix));
        watch.or(self.queue.as_deref().map(|prefix| ("queue", prefix)))
    }
}

fn coverage_of(info: &StreamInfo) -> Option<(&'static str, &str)> {
    let watch = info.watch.as_ref().map(|it| ("watch", it.prefix.as_str()));
    watch.or(info.queue.as_ref().map(|it| ("queue", it.prefix.as_str())))
}

fn content_type(text: &str) -> std::result::Result<ContentType, &'static str> {
    ContentType::new(text.trim()).map_err(
        |_| "expected a media type of at most 256 characters, such as application/json or text/plain",
    )
}

pub async fn run(args: CreateArgs) -> Result<()> {
    let is_durable = args.content_type.is_some() || args.ttl.is_some() || args.expires_at.is_some();
    let is_new = match (StreamPath::of(&args.name), is_durable) {
        (None, true) => {
            return Err(
                Exit::Invalid.because("--content-type, --ttl and --expires-at apply only to a stream")
            );
        }
        (None, _) if let Some((kind, _)) = args.coverage() => {
            return Err(Exit::Invalid.because(format!("--{kind} applies only to a stream")));
        }
        (Some(_), _) if args.location.is_some() => {
            return Err(Exit::Invalid.because("--location applies only to a basin"));
        }
        (Some(path), true) => create_durable(&args, &path).await?,
        (_, false) => create_plain(&args).await?,
    };
    if let (Some(coverage), Some(path), false) = (args.coverage(), StreamPath::of(&args.name), is_new) {
        require_coverage(&args, &path, coverage).await?;
    }
    let name = described(&args.name);
    let mut text = match (is_new, args.expires_at) {
        (false, _) => format!("{name} already exists"),
        (true, None) => match args.ttl {
            Some(secs) => format!("created {name}, which expires after {} idle", duration(secs)),
            None => format!("created {name}"),
        },
        (true, Some(ms)) => {
            let left = duration(ms.saturating_sub(Env::system().now_ms()).div_ceil(1000));
            format!("created {name}, which expires at {}, in {left}", Rfc3339(ms))
        }
    };
    if is_new {
        if let Some(prefix) = &args.watch {
            text += &format!(", which watches the prefix {prefix:?}");
        }
        if let Some(prefix) = &args.queue {
            text += &format!(", a queue for the prefix {prefix:?}");
        }
        if let Some(suffix) = &args.suffix {
            text += &format!(" and the suffix {suffix:?}");
        }
        text += &args.config.durations();
    } else if !args.if_not_exists {
        return Err(Exit::Conflict.because(text));
    }
    if let Some((kind, prefix)) = args.coverage()
        && let Some(mistake) = prefixes::mistake(prefix, Some(args.name.basin.as_str()))
    {
        note(&format!(
            "millrace: warning: {mistake} A {kind}'s prefix cannot change, so delete the {kind} to correct it"
        ));
    }
    if let Some(mistake) = args.suffix.as_deref().and_then(prefixes::mistake_in_suffix) {
        note(&format!(
            "millrace: warning: {mistake} A queue's suffix cannot change, so delete the queue to correct it"
        ));
    }
    let value = json!({"created": is_new});
    match args.config.retention() {
        Patch::Set(asked) if !is_new && !is_durable => warn_of_other_retention(&args, asked).await,
        Patch::Set(RetentionPolicy::Infinite {}) if is_new => text += "; retention: infinite",
        Patch::Keep | Patch::Clear if is_new && args.name.stream.is_none() => text += "; retention: infinite",
        // The server has chosen it. A queue has no records.
        Patch::Keep | Patch::Clear if is_new && args.queue.is_none() => {
            let found = match config_of(&args).await {
                Ok(config) => retention(&config),
                Err(_) if is_durable => "infinite, unless the basin sets one".to_owned(),
                Err(_) if args.watch.is_some() => "1h".to_owned(),
                Err(_) => "the basin's default".to_owned(),
            };
            return confirm_and_explain(args.json, &value, &format!("{text}; retention: {found}"));
        }
        _ => {}
    }
    confirm(args.json, &value, &text)
}

/// The stream's configuration, or the basin's defaults.
async fn config_of(args: &CreateArgs) -> Result<StreamConfig> {
    if let Some(path) = StreamPath::of(&args.name) {
        return Ok(args.connection.stream(&path).await?.api.config().await?);
    }
    let config = basin_config(&*args.connection.endpoint().await?, &args.name.basin).await?;
    Ok(config.default_stream_config.unwrap_or_default())
}

async fn warn_of_other_retention(args: &CreateArgs, asked: RetentionPolicy) {
    let asked = retention(&StreamConfig {
        retention_policy: Some(asked),
        ..StreamConfig::default()
    });
    let found = match config_of(args).await.map(|it| retention(&it)) {
        Ok(found) if found == asked => return,
        Ok(found) => format!("is {found}, not {asked}"),
        Err(failure) => format!("could not be checked: {failure}"),
    };
    let name = StreamPath::of(&args.name).map_or(args.name.basin.to_string(), |it| it.to_string());
    note(&format!(
        "millrace: warning: the retention of {name} {found}; to change it, pass --retention to {}",
        args.connection.command(&["update", &name])
    ));
}

/// Returns whether the basin or stream is new.
async fn create_plain(args: &CreateArgs) -> Result<bool> {
    let Name { basin, stream } = &args.name;
    // A change has the same JSON form as a configuration, in which null selects the default.
    let mut body = match stream {
        Some(stream) => json!({"stream": stream, "config": args.config.for_stream()?}),
        None => json!({"basin": basin, "config": args.config.for_basin()}),
    };
    if stream.is_none() && !matches!(args.config.retention(), Patch::Set(_)) {
        body["config"]["default_stream_config"]["retention_policy"] = json!(RetentionPolicy::Infinite {});
    }
    if let Some(prefix) = &args.watch {
        body["watch"] = json!(WatchSpec::new(prefix));
    }
    if let Some(prefix) = args.queue.clone() {
        body["queue"] = json!(QueueSpec {
            prefix,
            suffix: args.suffix.clone().unwrap_or_default(),
            max_attempts: args.max_attempts
        });
    }
    if let Some(location) = &args.location {
        body["location"] = json!(location);
    }
    let endpoint = args.connection.endpoint().await?;
    let request = || match stream {
        Some(_) => endpoint.in_basin(basin, Method::POST, "streams"),
        None => endpoint.account(Method::POST, "basins"),
    };
    match at_most_once(async || request().json(&body).fetch().await).await {
        Ok(reply)
            if args.coverage().is_some() && !parse(&reply).is_ok_and(|it| coverage_of(&it).is_some()) =>
        {
            let kinds = if args.queue.is_some() { "queues" } else { "watches" };
            Err(Exit::Other.because(format!(
                "the server does not support {kinds} and created a plain stream; delete it"
            )))
        }
        Ok(_) => Ok(true),
        Err(error) if args.if_not_exists && error.has_code(ErrorCode::ResourceAlreadyExists) => {
            if let (Some(location), Error::Refused(refusal)) = (&args.location, &error) {
                require_location(args, location, refusal).await?;
            }
            Ok(false)
        }
        Err(error) if error.is_held_by_forks() => Err(Exit::Conflict.because(Failure::from(error))),
        Err(error) if error.is_being_deleted() => Err(Exit::Conflict.because(format!(
            "{}; by default, the name is free again after about 10 seconds",
            Failure::from(error)
        ))),
        Err(error) => Err(error.into()),
    }
}

/// Fails unless the existing basin is in this location. A script may rely on that to keep data in a region.
async fn require_location(args: &CreateArgs, location: &LocationName, refusal: &Refusal) -> Result<()> {
    let basin = &args.name.basin;
    let mut found = parse(&refusal.body)
        .ok()
        .and_then(|it: Value| Some(it["location"].as_str()?.to_owned()));
    // Other servers, and a node that has not heard of the basin yet, do not say it.
    if found.is_none() {
        let endpoint = args.connection.endpoint().await?;
        let list = endpoint.account(Method::GET, &format!("basins?prefix={basin}&limit=1"));
        let page = list
            .call::<ListBasinsResponse>()
            .await
            .map_err(Failure::from)
            .map_err(|failure| {
                failure.exit.because(format!(
                    "basin {basin} already exists, but its location could not be checked: {failure}"
                ))
            })?;
        found = page
            .basins
            .into_iter()
            .find(|it| it.name == *basin)
            .and_then(|it| it.location);
    }
    match found {
        Some(found) if *found == **location => Ok(()),
        Some(found) => Err(Exit::Conflict.because(format!(
            "basin {basin} already exists in location {found:?}, not in {location:?}"
        ))),
        None => Err(Exit::Conflict.because(format!(
            "basin {basin} already exists, but is not listed in location {location:?}"
        ))),
    }
}

/// Fails unless the existing stream is of this kind and prefix. Its users would otherwise wait for ever.
async fn require_coverage(args: &CreateArgs, path: &StreamPath, (kind, prefix): (&str, &str)) -> Result<()> {
    let info = args
        .connection
        .endpoint()
        .await?
        .stream_info(&path.basin, &path.stream)
        .await?;
    if info.as_ref().and_then(coverage_of) == Some((kind, prefix)) {
        let found = info
            .and_then(|it| it.queue)
            .map(|it| it.suffix)
            .unwrap_or_default();
        if found != args.suffix.as_deref().unwrap_or_default() {
            return Err(Exit::Conflict.because(format!(
                "queue {path} already exists, but has the suffix {found:?}"
            )));
        }
        return Ok(());
    }
    let differs = if args.queue.is_some() {
        "is not a queue for"
    } else {
        "does not watch"
    };
    Err(Exit::Conflict.because(format!(
        "stream {path} already exists, but {differs} the prefix {prefix:?}"
    )))
}

/// Returns whether the stream is new. The protocol's request takes no configuration, so a second one sets that.
async fn create_durable(args: &CreateArgs, path: &StreamPath) -> Result<bool> {
    let (mut change, no_change) = (args.config.for_stream()?, StreamReconfiguration::default());
    // Clearing these would replace this protocol's defaults with those of S2's API.
    if change.retention_policy == Patch::Clear {
        change.retention_policy = Patch::Keep;
    }
    if change.delete_on_empty == Patch::Clear {
        change.delete_on_empty = Patch::Keep;
    }
    let stream = args.connection.stream(path).await?;
    if change == no_change {
        return put(args, &stream).await;
    }
    let existing = stream.reconfigure(&no_change).await;
    let differs = existing
        .as_ref()
        .is_ok_and(|config| !has_values(&json!(config), &json!(change)));
    if let Err(error) = existing
        && error.has_code(ErrorCode::PermissionDenied)
    {
        return Err(Exit::Denied.because(format!(
            "{}; these options together need the reconfigure-stream permission, so nothing was created",
            Failure::from(error)
        )));
    }
    let is_new = put(args, &stream).await?;
    let update = args.connection.command(&["update", &path.to_string()]);
    let remedy = format!("pass the configuration options, such as --retention, to {update}");
    if !is_new && differs {
        note(&format!(
            "millrace: warning: the stream has a different configuration; to change it, {remedy}"
        ));
    }
    if is_new && let Err(failure) = stream.reconfigure(&change).await.map_err(Failure::from) {
        return Err(failure.exit.because(format!(
            "created stream {path}, but failed to configure it: {failure}; {remedy}"
        )));
    }
    Ok(is_new)
}

/// Whether the configuration has every value that the change sets.
fn has_values(config: &Value, change: &Value) -> bool {
    match change {
        Value::Object(fields) if !fields.is_empty() => fields
            .iter()
            .all(|(name, value)| has_values(&config[name], value)),
        value => value.is_null() || value == config,
    }
}

async fn put(args: &CreateArgs, stream: &Stream) -> Result<bool> {
    let content_type = args.content_type.clone().unwrap_or_default().to_string();
    let sent = at_most_once(async || {
        let request = stream
            .api
            .durable_request(Method::PUT)
            .header("content-type", &content_type);
        let request = match (args.ttl, args.expires_at) {
            (Some(secs), _) => request.header("stream-ttl", &secs.to_string()),
            (_, Some(ms)) => request.header("stream-expires-at", &Rfc3339(ms).to_string()),
            (None, None) => request,
        };
        request.send().await
    });
    match sent.await {
        Ok(response) => Ok(response.status() == StatusCode::CREATED),
        Err(Error::Refused(refusal))
            if args.if_not_exists && refusal.has_reason(ErrorReason::StreamDiffers) =>
        {
            let message = refusal.error.map(|it| it.message).unwrap_or_default();
            note(&format!("millrace: warning: {message}"));
            Ok(false)
        }
        Err(error) if matches!(error.status(), Some(404 | 405)) && !error.is_not_found() => Err(Exit::Other
            .because(format!(
                "--content-type, --ttl and --expires-at need a server with the Durable Streams protocol: {}",
                Failure::from(error)
            ))),
        Err(error) => Err(error.into()),
    }
}
