//! `millrace trim` and `close`.

use clap::Args;
use millrace_api::command::{Command, close_record};
use millrace_api::error::{ErrorCode, ErrorReason};
use millrace_api::proto::{AppendInput, AppendRecord};
use millrace_http_client::Error;
use millrace_server::times;
use millrace_server_base::env::Env;
use serde_json::json;

use super::args::{Position, StreamPath};
use super::connection::{Connection, Stream};
use super::failure::{Exit, Failure, Result};
use super::retry::at_most_once;
use super::{confirm, confirm_and_explain, note};

/// Delete the oldest records of a stream
///
/// Trimming by time reads the stream, so it needs the `read` permission and any encryption key. A date
/// means midnight UTC, and a time of day needs its time zone.
#[derive(Args)]
pub struct TrimArgs {
    /// The stream to trim
    #[arg(value_name = "BASIN/STREAM", value_parser = StreamPath::parse)]
    pub stream: StreamPath,

    /// Delete the records before this sequence number or time, such as 42, 7d (ago), `now`,
    /// '2026-01-31 12:00Z' or @1769860800000 (Unix milliseconds)
    #[arg(long, value_name = "POSITION", value_parser = trim_point)]
    before: Position,

    /// Print JSON output
    #[arg(long)]
    json: bool,

    #[command(flatten)]
    pub connection: Connection,
}

fn trim_point(text: &str) -> anyhow::Result<Position> {
    if text.contains(':') {
        times::require_offset(text)?;
    }
    Position::parse(text)
}

pub async fn trim(args: TrimArgs) -> Result<()> {
    let now_ms = Env::system().now_ms();
    if matches!(args.before, Position::Time(ms) if ms > now_ms) {
        return Err(
            Exit::Invalid.because("--before is in the future; to delete all records, use --before now")
        );
    }
    let stream = existing(&args.connection, &args.stream).await?;
    let before = stream.locate(args.before).await?;
    // The server would delete everything for a mistyped number, or for a timestamp that is taken for one.
    let tail = match stream.query(async || stream.api.tail().await).await {
        Err(error) if error.has_code(ErrorCode::PermissionDenied) => match stream.tail_by_reading().await {
            Err(failure) if failure.exit == Exit::Denied => {
                note("millrace: warning: this token cannot check that --before is within the stream");
                None
            }
            tail => Some(tail?),
        },
        tail => Some(tail?.seq_num),
    };
    args.before.check_not_timestamp("--before", tail)?;
    if let Some(tail) = tail.filter(|tail| before > *tail) {
        return Err(Exit::Conflict.because(format!(
            "--before {before} is beyond the end of the stream; to delete all records, use --before {tail}"
        )));
    }
    append_command(&stream, Command::Trim(before).to_record()).await?;
    let value = json!({"trimmed_before": before});
    let text = format!("trimmed {} before record {before}", args.stream);
    match args.before {
        Position::SeqNum(_) => confirm(args.json, &value, &text),
        Position::Time(ms) => {
            let text = format!("{text}, that is, before {}", times::described(ms, now_ms));
            confirm_and_explain(args.json, &value, &text)
        }
    }
}

/// End a stream for good: appends are refused, and followers stop at its end
///
/// Closing is not part of S2's API, so other servers refuse it. Closing a closed stream succeeds.
#[derive(Args)]
pub struct CloseArgs {
    /// The stream to close
    #[arg(value_name = "BASIN/STREAM", value_parser = StreamPath::parse)]
    pub stream: StreamPath,

    /// Print JSON output
    #[arg(long)]
    json: bool,

    #[command(flatten)]
    pub connection: Connection,
}

pub async fn close(args: CloseArgs) -> Result<()> {
    let stream = existing(&args.connection, &args.stream).await?;
    match append_command(&stream, close_record()).await {
        Err(error) if error.has_reason(ErrorReason::StreamClosed) => {}
        Err(error) if error.has_code(ErrorCode::Invalid) => {
            return Err(Exit::Other.because(format!(
                "the server cannot close this stream: {}",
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
    match stream.query(async || stream.api.config().await).await {
        Err(error) if !error.has_code(ErrorCode::PermissionDenied) => Err(error.into()),
        _ => Ok(stream),
    }
}

async fn append_command(stream: &Stream, record: AppendRecord) -> Result<(), Error> {
    // Some streams require a timestamp. The server raises this one to that of the last record.
    let records = vec![AppendRecord {
        timestamp: Some(0),
        ..record
    }];
    let input = AppendInput {
        records,
        ..AppendInput::default()
    };
    at_most_once(async || stream.api.append(&input).await).await
}
