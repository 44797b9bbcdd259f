//! `millrace read`: prints a range of records, or follows a stream.

use std::io::{self, IsTerminal};
use std::ops::Range;

use clap::Args;
use millrace_api::command::StoredCommand;
use millrace_api::position::SeqNum;
use millrace_api::printable;
use millrace_api::proto::SequencedRecord;
use millrace_server::admin::progress::Progress;
use rustix::fs::{FileType, fstat};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use super::args::{Position, StreamPath};
use super::connection::Connection;
use super::cursor::Source;
use super::failure::{Exit, Result};
use super::{count_of_records, json_line, print};

/// Print the records of a stream, or follow it
///
/// Prints one body per line, by default from the first record to the last one that exists when the command
/// starts. A POSITION is a sequence number, or a time such as '10m ago', 2026-01-31 (UTC) or
/// 2026-01-31T12:00:00Z.
#[derive(Args)]
pub struct ReadArgs {
    /// The stream to read
    #[arg(value_name = "BASIN/STREAM", value_parser = StreamPath::parse)]
    stream: StreamPath,

    /// Start at this sequence number or time, such as 42 or '10m ago'
    #[arg(long, value_name = "POSITION", value_parser = Position::parse)]
    from: Option<Position>,

    /// Start with the last N records
    #[arg(long, value_name = "N", conflicts_with = "from")]
    last: Option<u64>,

    /// Stop before this sequence number or time
    #[arg(long, value_name = "POSITION", value_parser = Position::parse)]
    until: Option<Position>,

    /// Stop after N records
    #[arg(long, value_name = "N")]
    count: Option<u64>,

    /// Keep printing new records until the stream is closed
    #[arg(long, short, conflicts_with = "until")]
    follow: bool,

    /// Print each record as a line of JSON, with its sequence number, timestamp and headers
    #[arg(long)]
    json: bool,

    /// Include fence, trim and close commands
    #[arg(long, requires = "json")]
    commands: bool,

    /// Print the bodies without line breaks between them, as for binary data or a model's tokens
    #[arg(long, conflicts_with = "json")]
    raw: bool,

    #[command(flatten)]
    connection: Connection,
}

impl ReadArgs {
    fn wants(&self, record: &SequencedRecord) -> bool {
        let is_early = matches!(self.from, Some(Position::Time(from)) if record.timestamp < from);
        !is_early && (self.commands || StoredCommand::of(record).is_none())
    }
}

pub async fn run(args: ReadArgs) -> Result<()> {
    tokio::select! {
        done = read(&args) => done,
        Ok(()) = output_closed() => Ok(()),
    }
}

/// Resolves when the reader of a pipe has left, which an idle follower would not notice by writing. Fails for a file.
async fn output_closed() -> io::Result<()> {
    // SAFETY: this program never closes or replaces its standard output.
    #[allow(
        unsafe_code,
        reason = "Tokio's safe pipe type would make the output non-blocking"
    )]
    let output = unsafe { AsyncFd::register_with_interest(io::stdout(), Interest::ERROR) }?;
    output.ready(Interest::ERROR).await.map(drop)
}

async fn read(args: &ReadArgs) -> Result<()> {
    let stream = args.connection.stream(&args.stream).await?;
    let tail = stream.tail_by_reading().await?;
    let source = Source::new(&stream).await?;
    let end = stream
        .locate(args.until.unwrap_or(Position::SeqNum(tail)))
        .await?
        .min(tail);
    let start = match (args.from, args.last) {
        (Some(Position::SeqNum(from)), _) if from > tail => {
            return Err(Exit::Conflict.because(format!(
                "--from {from} is beyond the end of the stream, whose next record will be {tail}"
            )));
        }
        (Some(from), _) => stream.locate(from).await?,
        (None, Some(last)) => find_last(&source, args, last, end).await?,
        (None, None) => 0,
    };
    let expected = (args.last.is_some() || matches!(args.from, Some(Position::SeqNum(_)))).then_some(start);
    let mut printer = Printer {
        args,
        printed: 0,
        expected,
        progress: Progress::new(),
    };
    let mut cursor = source.cursor(start, (!args.follow).then_some(end));
    while args.count != Some(printer.printed) {
        let Some(records) = cursor.next().await? else {
            printer.warn_of_gap(end);
            break;
        };
        printer.print(&records)?;
    }
    Ok(())
}

/// The first of the last `count` records before `end`. Commands take sequence numbers too, so this has to look.
async fn find_last(source: &Source<'_>, args: &ReadArgs, count: u64, end: SeqNum) -> Result<SeqNum> {
    let (mut first, mut missing, mut window) = (end, count, end.saturating_sub(count)..end);
    while missing > 0 && !window.is_empty() {
        let mut runs: Vec<Range<SeqNum>> = Vec::new();
        let mut cursor = source.cursor(window.start, Some(window.end));
        while let Some(records) = cursor.next().await? {
            for record in records.iter().filter(|record| args.wants(record)) {
                match runs.last_mut() {
                    Some(run) if run.end == record.seq_num => run.end += 1,
                    _ => runs.push(record.seq_num..record.seq_num + 1),
                }
            }
        }
        while let Some(run) = runs.pop().filter(|_| missing > 0) {
            first = run.start.max(run.end.saturating_sub(missing));
            missing -= run.end - first;
        }
        let doubled = (window.end - window.start).saturating_mul(2);
        window = window.start.saturating_sub(doubled)..window.start;
    }
    Ok(first)
}

struct Printer<'a> {
    args: &'a ReadArgs,
    printed: u64,
    /// The next sequence number, unless any first record will do.
    expected: Option<SeqNum>,
    progress: Progress,
}

impl Printer<'_> {
    fn print(&mut self, records: &[SequencedRecord]) -> Result<()> {
        let (args, is_terminal, mut out) = (self.args, io::stdout().is_terminal(), Vec::new());
        for record in records {
            self.warn_of_gap(record.seq_num);
            self.expected = Some(record.seq_num + 1);
            if !args.wants(record) || args.count == Some(self.printed) {
                continue;
            }
            if args.json {
                out.extend_from_slice(json_line::write(record).as_bytes());
            } else if is_terminal {
                out.extend_from_slice(for_terminal(&record.body).as_bytes());
            } else {
                out.extend_from_slice(&record.body);
            }
            if !args.raw {
                out.push(b'\n');
            }
            self.printed += 1;
        }
        print(out)?;
        // The reader of a pipe may be writing to the same terminal.
        if fstat(io::stdout()).is_ok_and(|it| FileType::from_raw_mode(it.st_mode).is_file()) {
            self.progress
                .tick(&format!("read {}", count_of_records(self.printed)));
        }
        Ok(())
    }

    fn warn_of_gap(&mut self, next: SeqNum) {
        if let Some(first) = self.expected.filter(|expected| *expected < next) {
            self.progress.note(&format!(
                "millrace: warning: records {first} to {} were trimmed or have expired",
                next - 1
            ));
        }
    }
}

/// Escapes control characters other than tabs and line feeds, so that a record cannot control the terminal.
fn for_terminal(body: &[u8]) -> String {
    String::from_utf8_lossy(body)
        .split('\t')
        .map(printable::lines)
        .collect::<Vec<_>>()
        .join("\t")
}
