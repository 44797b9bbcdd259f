//! The data commands: `list`, `create`, `update`, `show`, `append`, `read`, `trim`, `close` and `delete`, and `work`
//! and `seek` for queues.
//!
//! They use S2's HTTP API, so they work with any of its servers. Records and results go to standard output; progress,
//! confirmations and errors to standard error.

mod append;
mod args;
mod config;
mod connection;
mod create;
mod cursor;
mod delete;
mod describe;
mod failure;
mod json_line;
mod manage;
mod queue;
mod read;
mod retry;
mod update;

use std::process::ExitCode;

use clap::Subcommand;
use millrace_api::error::ErrorCode;
use millrace_api::name::BasinName;
use millrace_api::printable;
use millrace_server::output;
use serde_json::Value;

use self::connection::Connection;
use self::failure::{Exit, Result};

#[derive(Subcommand)]
pub enum Command {
    #[command(alias = "ls")]
    List(describe::ListArgs),
    Create(create::CreateArgs),
    Update(update::UpdateArgs),
    Show(describe::ShowArgs),
    Append(append::AppendArgs),
    Read(read::ReadArgs),
    Trim(manage::TrimArgs),
    Close(manage::CloseArgs),
    Delete(delete::DeleteArgs),
    Work(queue::work::WorkArgs),
    Seek(queue::seek::SeekArgs),
}

impl Command {
    fn target(&self) -> Option<(Connection, BasinName)> {
        let (connection, basin) = match self {
            Self::List(args) => (&args.connection, &args.within.as_ref()?.0),
            Self::Create(args) => (&args.connection, &args.name.basin),
            Self::Update(args) => (&args.connection, &args.name.basin),
            Self::Show(args) => (&args.connection, &args.name.basin),
            Self::Append(args) => (&args.connection, &args.stream.basin),
            Self::Read(args) => (&args.connection, &args.name.0),
            Self::Trim(args) => (&args.connection, &args.stream.basin),
            Self::Close(args) => (&args.connection, &args.stream.basin),
            Self::Delete(args) => (&args.connection, &args.name.basin),
            Self::Work(args) => (&args.connection, &args.queue.basin),
            Self::Seek(args) => (&args.connection, &args.queue.basin),
        };
        Some((connection.clone(), basin.clone()))
    }
}

pub fn run(command: Command) -> ExitCode {
    let (target, is_of_queue) = (
        command.target(),
        matches!(command, Command::Work(_) | Command::Seek(_)),
    );
    let option = if is_of_queue { " with --queue PREFIX" } else { "" };
    let Err(failure) = execute(command) else {
        return ExitCode::SUCCESS;
    };
    if failure.exit != Exit::OutputClosed {
        let remedy = match (failure.code, target) {
            (Some(ErrorCode::BasinNotFound), Some((connection, basin))) => {
                format!(
                    "; check its name, or create it with {}",
                    connection.command(&["create", &basin])
                )
            }
            (Some(ErrorCode::StreamNotFound), Some((connection, basin))) => {
                format!(
                    "; create it first{option}, or check its name with {}",
                    connection.command(&["list", &basin])
                )
            }
            _ => String::new(),
        };
        note(&format!("millrace: {failure}{remedy}"));
    }
    ExitCode::from(failure.exit as u8)
}

fn execute(command: Command) -> Result<()> {
    // The worker keeps the connection alive while this thread waits for a slow reader of standard output.
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build();
    runtime
        .map_err(|error| Exit::Other.because(error))?
        .block_on(async {
            match command {
                Command::List(args) => describe::list(args).await,
                Command::Create(args) => create::run(args).await,
                Command::Update(args) => update::run(args).await,
                Command::Show(args) => describe::show(args).await,
                Command::Append(args) => append::run(args).await,
                Command::Read(args) => read::run(args).await,
                Command::Trim(args) => manage::trim(args).await,
                Command::Close(args) => manage::close(args).await,
                Command::Delete(args) => delete::run(args).await,
                Command::Work(args) => queue::work::run(args).await,
                Command::Seek(args) => queue::seek::run(args).await,
            }
        })
}

fn print(bytes: impl AsRef<[u8]>) -> Result<()> {
    output::write_result(bytes.as_ref()).map_err(|error| match error.kind() {
        std::io::ErrorKind::BrokenPipe => Exit::OutputClosed.because(error),
        _ => Exit::Other.because(format!("failed to write to standard output: {error}")),
    })
}

fn print_json(value: &Value) -> Result<()> {
    print(printable::json(&value.to_string()) + "\n")
}

/// Leaves out unknown values.
fn print_fields(fields: impl IntoIterator<Item = (&'static str, Option<String>)>) -> Result<()> {
    let lines = fields
        .into_iter()
        .filter_map(|(name, value)| Some(format!("{name:<18}{}\n", printable::line(&value?))));
    print(lines.collect::<String>())
}

fn note(line: &str) {
    output::note(&(printable::line(line) + "\n"));
}

/// Says what a command has changed.
fn confirm(json: bool, value: &Value, text: &str) -> Result<()> {
    if json {
        return print_json(value);
    }
    note(text);
    Ok(())
}

/// Like [`confirm`], for a text that says more than the JSON does.
fn confirm_and_explain(json: bool, value: &Value, text: &str) -> Result<()> {
    note(text);
    if json { print_json(value) } else { Ok(()) }
}

fn count_of_records(count: u64) -> String {
    format!("{count} record{}", if count == 1 { "" } else { "s" })
}

fn count_of_streams(count: usize) -> String {
    format!("{count} stream{}", if count == 1 { "" } else { "s" })
}
