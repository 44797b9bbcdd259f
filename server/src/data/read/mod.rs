//! `millrace read`: prints a range of records, or follows a stream.

mod checkpoint;
mod prefix;

use std::io::{self, IsTerminal};
use std::ops::Range;

use clap::Args;
use millrace_api::command::StoredCommand;
use millrace_api::error::ErrorCode;
use millrace_api::name::{BasinName, StreamName};
use millrace_api::position::SeqNum;
use millrace_api::printable;
use millrace_api::proto::SequencedRecord;
use millrace_http_client::escaped;
use millrace_server::admin::progress::Progress;
use millrace_server::times;
use millrace_server_base::env::Env;
use rustix::fs::{FileType, fstat};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use super::args::{Position, StreamPath, basin_and_prefix};
use super::connection::{Connection, Stream};
use super::cursor::Source;
use super::describe::Pages;
use super::failure::{Exit, Result};
use super::{count_of_records, json_line, note, print};

/// Print the records of a stream, or follow it
///
/// Prints one body per line, by default from the first record to the last one that exists when the command
/// starts. A POSITION is a sequence number, or a time such as 1h (ago), '2026-01-31 12:00' or
/// @1769860800000 (Unix milliseconds). Times are in UTC unless they end in an offset, such as +01:00.
#[derive(Args)]
pub struct ReadArgs {
    /// The stream to read, or with --prefix, what the streams' names start with
    #[arg(value_name = "BASIN/STREAM", value_parser = basin_and_prefix)]
    pub name: (BasinName, String),

    /// Read all streams that start with this name, and label each line with its stream
    ///
    /// Streams are read in the order of their names. Positions must be times, --last applies to each stream,
    /// and --count to the total. --follow looks for new records and streams every second, until interrupted.
    #[arg(long, conflicts_with = "raw")]
    prefix: bool,

    /// Start at this sequence number or time, such as 42 or 1h (ago)
    #[arg(long, value_name = "POSITION", value_parser = Position::parse)]
    from: Option<Position>,

    /// Start with the last N records
    #[arg(long, value_name = "N", value_parser = last, conflicts_with = "from")]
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

    /// Print each record as a line of JSON, with its sequence number, timestamp (Unix milliseconds) and headers
    #[arg(long)]
    json: bool,

    /// Include fence, trim and close commands
    #[arg(long, requires = "json")]
    commands: bool,

    /// Print the bodies without line breaks between them, as for binary data or a model's tokens
    #[arg(long, conflicts_with = "json")]
    raw: bool,

    #[command(flatten)]
    pub connection: Connection,
}

fn last(text: &str) -> std::result::Result<u64, &'static str> {
    text.parse()
        .map_err(|_| "expected a number of records; for a time, use an option such as --from 1h")
}

impl ReadArgs {
    /// The records to print of those before `tail`.
    async fn range(&self, source: &Source<'_>, last: Option<u64>, tail: SeqNum) -> Result<Range<SeqNum>> {
        let until = self.until.unwrap_or(Position::SeqNum(tail));
        let end = source.stream.locate(until).await?.min(tail);
        let start = match (self.from, last) {
            (Some(from), _) => source.stream.locate(from).await?,
            (None, Some(last)) => find_last(source, self, last, end).await?,
            (None, None) => 0,
        };
        Ok(start..end)
    }

    fn check_positions(&self, tail: SeqNum) -> Result<()> {
        for (option, position) in [("--from", self.from), ("--until", self.until)] {
            position.map_or(Ok(()), |it| it.check_not_timestamp(option, Some(tail)))?;
        }
        match (self.from, self.until) {
            (Some(Position::SeqNum(from)), _) if from > tail => {
                return Err(Exit::Conflict.because(format!(
                    "--from {from} is beyond the end of the stream, whose next record will be {tail}"
                )));
            }
            (_, Some(Position::SeqNum(until))) if until > tail => note(&format!(
                "millrace: warning: --until {until} is a sequence number beyond the end of the stream"
            )),
            _ => {}
        }
        Ok(())
    }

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
    if let (Some(Position::Time(from)), Some(Position::Time(until)))
    | (Some(Position::SeqNum(from)), Some(Position::SeqNum(until))) = (args.from, args.until)
        && from > until
    {
        note("millrace: warning: --from is after --until, so the range is empty");
    }
    for (option, position) in [("--from", args.from), ("--until", args.until)] {
        if let Some(Position::Time(ms)) = position.filter(|_| io::stderr().is_terminal()) {
            note(&format!(
                "{option} is {}",
                times::described(ms, Env::system().now_ms())
            ));
        }
    }
    if args.prefix {
        return prefix::read(args).await;
    }
    let (basin, name) = args.name.clone();
    if name.is_empty() {
        return Err(Exit::Invalid.because(format!(
            "expected BASIN/STREAM, such as {basin}/events; to read all streams of the basin, add --prefix"
        )));
    }
    let stream = StreamName::new(name).map_err(|error| Exit::Invalid.because(error))?;
    let stream = args.connection.stream(&StreamPath { basin, stream }).await?;
    let (tail, source) = tokio::join!(stream.tail_by_reading(), Source::new(&stream));
    let tail = match tail {
        Err(failure)
            if failure.code == Some(ErrorCode::StreamNotFound) && stream.path.stream.contains('*') =>
        {
            return Err(Exit::NotFound.because(format!(
                "{failure}; '*' is no wildcard, so to read several streams, give the start of their names and add --prefix"
            )));
        }
        Err(failure) if failure.code == Some(ErrorCode::StreamNotFound) && is_prefix(&stream).await => {
            return Err(Exit::NotFound.because(format!(
                "{failure}; to read the streams that start with this name, add --prefix"
            )));
        }
        tail => tail?,
    };
    let source = match source {
        Ok(source) if source.tag().is_some() => source,
        // The read may have created the stream.
        _ => Source::new(&stream).await?,
    };
    args.check_positions(tail)?;
    let Range { mut start, end } = args.range(&source, args.last, tail).await?;
    let mut printer = Printer::new(args);
    printer.expected =
        (args.last.is_some() || matches!(args.from, Some(Position::SeqNum(_)))).then_some(start);
    // A follower's session has no limit, so it would send far more than `--count`.
    if args.follow && printer.remaining() < end.saturating_sub(start) {
        printer.print_range(&source, start, Some(end)).await?;
        start = end;
    }
    printer
        .print_range(&source, start, (!args.follow).then_some(end))
        .await?;
    printer.warn_of_gap(&stream.path, end);
    Ok(())
}

/// Whether another stream is known to start with this one's name.
async fn is_prefix(stream: &Stream) -> bool {
    let query = format!("prefix={}", escaped(&stream.path.stream));
    let page = Pages::new(&stream.endpoint, &stream.path.basin, &query)
        .next()
        .await;
    page.is_ok_and(|page| page.iter().flatten().any(|it| it.name != stream.path.stream))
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

impl<'a> Printer<'a> {
    fn new(args: &'a ReadArgs) -> Self {
        Self {
            args,
            printed: 0,
            expected: None,
            progress: Progress::new(),
        }
    }

    fn remaining(&self) -> u64 {
        self.args.count.map_or(u64::MAX, |count| count - self.printed)
    }

    fn is_done(&self) -> bool {
        self.remaining() == 0
    }

    /// Without an `end`, it follows the stream.
    async fn print_range(&mut self, source: &Source<'_>, start: SeqNum, end: Option<SeqNum>) -> Result<()> {
        let mut cursor = source.cursor(start, end);
        cursor.wanted = self.remaining();
        while !self.is_done()
            && let Some(records) = cursor.next().await?
        {
            self.print(&source.stream.path, &records)?;
        }
        Ok(())
    }

    fn print(&mut self, path: &StreamPath, records: &[SequencedRecord]) -> Result<()> {
        let (args, is_terminal, mut out) = (self.args, io::stdout().is_terminal(), Vec::new());
        let label = args.prefix.then(|| printable::line(&path.to_string()) + "\t");
        for record in records {
            self.warn_of_gap(path, record.seq_num);
            self.expected = Some(record.seq_num + 1);
            if !args.wants(record) || self.is_done() {
                continue;
            }
            if args.json {
                out.extend_from_slice(
                    json_line::write(record, args.prefix.then_some(path.stream.as_str())).as_bytes(),
                );
            } else if is_terminal {
                push_body(&mut out, label.as_deref(), for_terminal(&record.body).as_bytes())?;
            } else {
                push_body(&mut out, label.as_deref(), &record.body)?;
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

    fn warn_of_gap(&mut self, path: &StreamPath, next: SeqNum) {
        if let Some(first) = self
            .expected
            .filter(|expected| *expected < next && !self.is_done())
        {
            self.progress.note(&printable::line(&format!(
                "millrace: warning: {path}: records {first} to {} were trimmed or have expired",
                next - 1
            )));
        }
    }
}

/// Puts the label before each line of the body. That can multiply its size, so a full buffer is printed.
fn push_body(out: &mut Vec<u8>, label: Option<&str>, body: &[u8]) -> Result<()> {
    const BUFFER_BYTES: usize = 1 << 20;
    let Some(label) = label else {
        out.extend_from_slice(body);
        return Ok(());
    };
    let body = body.strip_suffix(b"\n").unwrap_or(body);
    for (index, line) in body.split(|byte| *byte == b'\n').enumerate() {
        out.extend((index > 0).then_some(b'\n'));
        out.extend_from_slice(label.as_bytes());
        out.extend_from_slice(line);
        if out.len() >= BUFFER_BYTES {
            print(std::mem::take(out))?;
        }
    }
    Ok(())
}

/// Escapes control characters other than tabs and line feeds, so that a record cannot control the terminal.
fn for_terminal(body: &[u8]) -> String {
    String::from_utf8_lossy(body)
        .split('\t')
        .map(printable::lines)
        .collect::<Vec<_>>()
        .join("\t")
}
