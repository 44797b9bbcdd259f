//! `millrace create`, `trim`, `close` and `delete`.

use clap::Args;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use millrace_api::command::{Command, close_record};
use millrace_api::error::ErrorCode;
use millrace_api::json::{RetentionPolicy, StreamConfig};
use millrace_api::name::ClassName;
use millrace_api::proto::{AppendInput, AppendRecord};
use millrace_copy::Name;
use millrace_copy::error::Error;
use millrace_copy::remote::with_json;
use millrace_server_base::env::Env;
use prost::Message;
use reqwest::Method;
use reqwest::header::CONTENT_TYPE;
use serde_json::json;

use super::args::{Position, StreamPath};
use super::connection::{Connection, Stream};
use super::describe::Pages;
use super::failure::{Exit, Failure, Result, at_most_once, is_closed, patiently};
use super::{confirm, note};

/// Create a basin or a stream
///
/// For a basin, --retention and --storage-class set the defaults of its streams.
#[derive(Args)]
pub struct CreateArgs {
    /// The basin or stream to create
    #[arg(value_name = "BASIN[/STREAM]", value_parser = Name::parse)]
    name: Name,

    /// Succeed if it exists already, and leave it unchanged
    #[arg(long)]
    if_not_exists: bool,

    /// How long records are kept, such as 30d, or `infinite` [default: the basin's, or 7d]
    #[arg(long, value_name = "DURATION", value_parser = retention)]
    retention: Option<RetentionPolicy>,

    /// Storage class: `standard` or `express`
    #[arg(long, value_name = "CLASS", hide_possible_values = true,
          value_parser = PossibleValuesParser::new(["standard", "express"]).try_map(ClassName::new))]
    storage_class: Option<ClassName>,

    /// For a basin: create a missing stream when it is appended to
    #[arg(long)]
    create_stream_on_append: bool,

    /// For a basin: create a missing stream when it is read
    #[arg(long)]
    create_stream_on_read: bool,

    /// For a basin: encrypt its streams with `aegis-256` or `aes-256-gcm`
    #[arg(long, value_parser = ["aegis-256", "aes-256-gcm"], hide_possible_values = true)]
    cipher: Option<String>,

    /// Print JSON output
    #[arg(long)]
    json: bool,

    #[command(flatten)]
    connection: Connection,
}

fn retention(text: &str) -> std::result::Result<RetentionPolicy, &'static str> {
    match humantime::parse_duration(text).map(|age| age.as_secs()) {
        Ok(secs @ 1..) => Ok(RetentionPolicy::Age(secs)),
        _ if text == "infinite" => Ok(RetentionPolicy::Infinite {}),
        _ => Err("expected `infinite`, or a duration of at least a second, such as 12h or 30d"),
    }
}

pub async fn create(args: CreateArgs) -> Result<()> {
    let config = StreamConfig {
        storage_class: args.storage_class,
        retention_policy: args.retention,
        ..StreamConfig::default()
    };
    let done = if let Some(path) = StreamPath::of(&args.name) {
        if args.create_stream_on_append || args.create_stream_on_read || args.cipher.is_some() {
            return Err(Exit::Invalid.because(
                "--create-stream-on-append, --create-stream-on-read and --cipher apply only to a basin",
            ));
        }
        let stream = args.connection.stream(&path).await?;
        at_most_once(async || stream.api.create(config.clone()).await).await
    } else {
        let endpoint = args.connection.endpoint().await?;
        let body = json!({"basin": args.name.basin, "config": {
            "default_stream_config": config,
            "stream_cipher": args.cipher,
            "create_stream_on_append": args.create_stream_on_append,
            "create_stream_on_read": args.create_stream_on_read,
        }});
        at_most_once(async || {
            endpoint
                .fetch(with_json(endpoint.account(Method::POST, "basins"), &body))
                .await
                .map(drop)
        })
        .await
    };
    let name = described(&args.name);
    match done {
        Ok(()) => confirm(args.json, &json!({"created": true}), &format!("created {name}")),
        Err(error) if args.if_not_exists && error.has_code(ErrorCode::ResourceAlreadyExists) => confirm(
            args.json,
            &json!({"created": false}),
            &format!("{name} already exists"),
        ),
        Err(error) if error.is_held_by_forks() => Err(Exit::Conflict.because(Failure::from(error))),
        Err(error) if error.is_being_deleted() => Err(Exit::Conflict.because(format!(
            "{}; by default, the name is free again after about 10 seconds",
            Failure::from(error)
        ))),
        Err(error) => Err(error.into()),
    }
}

/// Delete the oldest records of a stream
///
/// Trimming by time reads the stream, so it needs the `read` permission and any encryption key.
#[derive(Args)]
pub struct TrimArgs {
    /// The stream to trim
    #[arg(value_name = "BASIN/STREAM", value_parser = StreamPath::parse)]
    stream: StreamPath,

    /// Delete the records before this sequence number or time, such as 42, '7d ago' or `now`
    #[arg(long, value_name = "POSITION", value_parser = Position::parse)]
    before: Position,

    /// Print JSON output
    #[arg(long)]
    json: bool,

    #[command(flatten)]
    connection: Connection,
}

pub async fn trim(args: TrimArgs) -> Result<()> {
    if matches!(args.before, Position::Time(ms) if ms > Env::system().now_ms()) {
        return Err(
            Exit::Invalid.because("--before is in the future; to delete all records, use --before now")
        );
    }
    let stream = existing(&args.connection, &args.stream).await?;
    let before = stream.locate(args.before).await?;
    // The server would delete everything for a mistyped number, or for a timestamp that is taken for one.
    let tail = match patiently(async || stream.api.tail().await).await {
        Err(error) if error.has_code(ErrorCode::PermissionDenied) => match stream.tail_by_reading().await {
            Err(failure) if failure.exit == Exit::Denied => {
                note("millrace: warning: this token cannot check that --before is within the stream");
                before
            }
            tail => tail?,
        },
        tail => tail?.seq_num,
    };
    if before > tail {
        return Err(Exit::Conflict.because(format!(
            "--before {before} is beyond the end of the stream; to delete all records, use --before {tail}"
        )));
    }
    append_command(&stream, Command::Trim(before).to_record()).await?;
    confirm(
        args.json,
        &json!({"trimmed_before": before}),
        &format!("trimmed {} before record {before}", args.stream),
    )
}

/// End a stream for good: appends are refused, and followers stop at its end
///
/// Closing is not part of S2's API, so other servers refuse it. Closing a closed stream succeeds.
#[derive(Args)]
pub struct CloseArgs {
    /// The stream to close
    #[arg(value_name = "BASIN/STREAM", value_parser = StreamPath::parse)]
    stream: StreamPath,

    /// Print JSON output
    #[arg(long)]
    json: bool,

    #[command(flatten)]
    connection: Connection,
}

pub async fn close(args: CloseArgs) -> Result<()> {
    let stream = existing(&args.connection, &args.stream).await?;
    match append_command(&stream, close_record()).await {
        Err(error) if is_closed(&error) => {}
        Err(error) if error.has_code(ErrorCode::Invalid) => {
            return Err(Exit::Other.because(format!(
                "this server cannot close streams: {}",
                Failure::from(error)
            )));
        }
        done => done?,
    }
    confirm(
        args.json,
        &json!({"closed": true}),
        &format!("closed {}", args.stream),
    )
}

/// Fails for a missing stream, which a command might otherwise create.
async fn existing(connection: &Connection, path: &StreamPath) -> Result<Stream> {
    let stream = connection.stream(path).await?;
    match patiently(async || stream.api.config().await).await {
        Err(error) if !error.has_code(ErrorCode::PermissionDenied) => Err(error.into()),
        _ => Ok(stream),
    }
}

async fn append_command(stream: &Stream, record: AppendRecord) -> std::result::Result<(), Error> {
    // Some streams require a timestamp. The server raises this one to that of the last record.
    let records = vec![AppendRecord {
        timestamp: Some(0),
        ..record
    }];
    let input = AppendInput {
        records,
        ..AppendInput::default()
    };
    at_most_once(async || {
        let request = stream.api.records_request(Method::POST, "").await?;
        let request = request
            .header(CONTENT_TYPE, "application/protobuf")
            .body(input.encode_to_vec());
        stream.endpoint.fetch(request).await.map(drop)
    })
    .await
}

/// Delete a stream with its records, or a basin
#[derive(Args)]
pub struct DeleteArgs {
    /// The basin or stream to delete
    #[arg(value_name = "BASIN[/STREAM]", value_parser = Name::parse)]
    name: Name,

    /// Delete a basin together with its streams
    ///
    /// Without it, a basin is kept if the token can list a stream in it. Streams outside the token's scope do
    /// not protect it.
    #[arg(long)]
    recursive: bool,

    /// Print JSON output
    #[arg(long)]
    json: bool,

    #[command(flatten)]
    connection: Connection,
}

pub async fn delete(args: DeleteArgs) -> Result<()> {
    if let Some(path) = StreamPath::of(&args.name) {
        if args.recursive {
            return Err(Exit::Invalid.because("--recursive applies only to a basin"));
        }
        let stream = args.connection.stream(&path).await?;
        at_most_once(async || {
            stream
                .endpoint
                .fetch(stream.api.request(Method::DELETE, ""))
                .await
        })
        .await?;
    } else {
        let (endpoint, basin) = (args.connection.endpoint().await?, &args.name.basin);
        let mut pages = Pages::new(&endpoint, basin, "");
        while !args.recursive
            && let Some(streams) = pages.next().await?
        {
            if !streams.is_empty() {
                return Err(Exit::Conflict.because(format!(
                    "basin {basin} has streams; pass --recursive to delete them with it"
                )));
            }
        }
        at_most_once(async || {
            endpoint
                .fetch(endpoint.account(Method::DELETE, &format!("basins/{basin}")))
                .await
        })
        .await?;
    }
    confirm(
        args.json,
        &json!({"deleted": true}),
        &format!("deleted {}", described(&args.name)),
    )
}

fn described(name: &Name) -> String {
    match StreamPath::of(name) {
        Some(path) => format!("stream {path}"),
        None => format!("basin {}", name.basin),
    }
}
