//! `millrace append`: pipelines batches through a series of short append sessions.
//!
//! A batch is sent again only if the server promises that it was not applied. So no record is stored twice, and the stored
//! ones are a prefix of the input.

mod input;
mod parser;
mod rules;
mod session;
mod window;

use std::collections::VecDeque;
use std::io::{self, IsTerminal};
use std::ops::Range;
use std::path::PathBuf;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use bytesize::ByteSize;
use clap::Args;
use futures::StreamExt;
use millrace_api::config::TimestampingMode;
use millrace_api::name::FencingToken;
use millrace_api::position::SeqNum;
use millrace_api::proto::AppendInput;
use millrace_api::s2s::put_message;
use millrace_http_client::{Error, Resend};
use millrace_server::admin::progress::Progress;
use millrace_server::times;
use serde_json::json;
use tokio::time::{Instant, sleep_until};

use self::input::{Batches, Input, Interrupts};
use self::parser::{Batch, Format, Parser};
use self::rules::Rules;
use self::session::{Mode, Session};
use self::window::Window;
use super::args::StreamPath;
use super::connection::{Connection, Stream};
use super::cursor::Source;
use super::failure::{Exit, Failure, Result};
use super::retry::{Backoff, RETRY_FOR};
use super::{confirm, count_of_records, note};

/// Append lines, JSON records or a file to a stream
///
/// Succeeds once every record is durable. A file is checked first, so an invalid one appends nothing. After
/// any other failure, the message says up to which line the input was appended.
#[derive(Args)]
pub struct AppendArgs {
    /// The stream to append to
    #[arg(value_name = "BASIN/STREAM", value_parser = StreamPath::parse)]
    pub stream: StreamPath,

    /// The file to read [default: standard input]
    file: Option<PathBuf>,

    /// How the input is divided into records [default: lines, or json with --json]
    #[arg(long)]
    format: Option<Format>,

    /// Read records as `millrace read --json` writes them, with timestamps in Unix milliseconds, and
    /// print the result as JSON
    #[arg(long)]
    json: bool,

    /// Allow fence, trim and close commands in JSON input
    #[arg(long)]
    commands: bool,

    /// Fail unless the records get consecutive sequence numbers, starting with this one
    #[arg(long, value_name = "N")]
    match_seq_num: Option<SeqNum>,

    /// Fail unless this is the stream's fencing token
    #[arg(long, value_name = "TOKEN")]
    fencing_token: Option<FencingToken>,

    #[command(flatten)]
    pub connection: Connection,
}

pub async fn run(args: AppendArgs) -> Result<()> {
    let invalid = |error: anyhow::Error| Exit::Invalid.because(format!("{error:#}; nothing was appended"));
    let format = args
        .format
        .unwrap_or(if args.json { Format::Json } else { Format::Lines });
    let mut rules = Rules::new(args.commands, args.match_seq_num, args.fencing_token.clone());
    let mut input = Input::open(args.file.as_deref()).map_err(invalid)?;
    // Before the session, which may create the stream.
    let batches = input.check(Parser::new(format, rules.clone())).map_err(invalid)?;

    let stream = args.connection.stream(&args.stream).await?;
    let (mode, session) = stream.query(async || Session::first(&stream).await).await?;
    let source = Source::new(&stream).await?;
    if args.format.is_none() && !args.json && source.content_type.as_ref().is_some_and(|it| it.is_text()) {
        note(
            "millrace: warning: readers of a text stream join its records; pass --format text to keep line breaks",
        );
    }
    // Neither request is needed where the server would refuse the first batch, unless blank lines are to be skipped.
    let needs_type = batches > 1 || matches!(format, Format::Lines | Format::Text);
    rules.requires_json = match &source.content_type {
        Some(content_type) => content_type.is_json(),
        None => needs_type && stream.query(async || stream.api.requires_json().await).await?,
    };
    rules.requires_timestamps = format == Format::Json && requires_timestamps(&stream).await?;
    if rules.requires_json || rules.requires_timestamps {
        input.check(Parser::new(format, rules.clone())).map_err(invalid)?;
    }

    let interrupts = || Interrupts::new().map_err(|error| Exit::Other.because(error));
    let (stop, mut abort) = (interrupts()?, interrupts()?);
    let mut appender = Appender {
        next_seq_num: args.match_seq_num,
        fencing_token: args.fencing_token.clone(),
        mode,
        session,
        ..Appender::default()
    };
    let done = tokio::select! {
        done = appender.run(&source, input.batches(Parser::new(format, rules)), stop) => done,
        () = abort.reach(2) => Err(Exit::Interrupted.because("interrupted")),
    };
    appender.report(&args, done)
}

/// False if the token or a gateway does not allow reading the stream's configuration.
async fn requires_timestamps(stream: &Stream) -> Result<bool> {
    match stream.query(async || stream.api.config().await).await {
        Err(error) if error.status().is_some() && !error.is_temporary() => Ok(false),
        config => Ok(config?.timestamping.and_then(|it| it.mode) == Some(TimestampingMode::ClientRequire)),
    }
}

const REOPEN_PAUSE: Duration = Duration::from_secs(1);

struct Unacknowledged {
    frame: Bytes,
    records: u64,
    metered_bytes: u64,
    last_line: u64,
}

#[derive(Default)]
struct Appender {
    next_seq_num: Option<SeqNum>,
    fencing_token: Option<FencingToken>,
    mode: Mode,
    /// While there is one, `unacknowledged` has been sent and may be stored. Without one, none of it is stored.
    session: Option<Session>,
    unacknowledged: VecDeque<Unacknowledged>,
    window: Window,
    appended: Appended,
    backoff: Backoff,
    progress: Progress,
    has_warned_of_seconds: bool,
}

#[derive(Default)]
struct Appended {
    records: u64,
    metered_bytes: u64,
    last_line: u64,
    range: Option<Range<SeqNum>>,
}

impl Appender {
    async fn run(&mut self, source: &Source<'_>, mut batches: Batches, mut stop: Interrupts) -> Result<()> {
        let interrupted = || Exit::Interrupted.because("interrupted");
        // How the input ended. The batches before that are still awaited.
        let mut ended = None;
        // An open session keeps a stream with a TTL from expiring, so an idle command has one too.
        let mut reopen_at = (self.mode == Mode::Pipelined).then(Instant::now);
        loop {
            if self.unacknowledged.is_empty() {
                if let Some(session) = self.session.take_if(|it| it.input_until().is_none()) {
                    session.close().await;
                }
                if let Some(ended) = ended {
                    return ended;
                }
            } else if self.session.is_none() {
                tokio::select! {
                    biased;
                    () = stop.reach(1) => return Err(interrupted()),
                    connected = self.reconnect(source) => connected?,
                }
            }
            let (has_room, input_until) = (
                self.has_room(),
                self.session.as_ref().and_then(Session::input_until),
            );
            let (mode, end) = (self.mode, self.appended.range.as_ref().map_or(0, |it| it.end));
            let idle_from = reopen_at.filter(|_| self.session.is_none());
            let reopened = async {
                sleep_until(idle_from?).await;
                Some(Session::open(source, end, mode).await)
            };
            tokio::select! {
                // A session that has ended while it was idle must be noticed before it gets another batch.
                biased;
                Some(ack) = async { Some(self.session.as_mut()?.next_ack().await) } => match ack {
                    Ok(range) => self.acknowledged(range)?,
                    Err(error) => self.session_ended(error).await?,
                },
                () = stop.reach(1), if ended.is_none() => ended = Some(Err(interrupted())),
                Some(()) = async { sleep_until(input_until?).await; Some(()) } => {
                    self.session.iter_mut().for_each(Session::end_input);
                }
                batch = batches.next(), if ended.is_none() && has_room => match batch {
                    Some(Ok(batch)) => self.submit(batch)?,
                    Some(Err(error)) => ended = Some(Err(Exit::Invalid.because(error))),
                    None => ended = Some(Ok(())),
                },
                // The next batch meets a lasting error again.
                Some(opened) = reopened => {
                    let may_pass = opened.as_ref().err().is_none_or(Error::is_temporary);
                    reopen_at = may_pass.then(|| Instant::now() + REOPEN_PAUSE);
                    self.session = opened.ok();
                }
            }
        }
    }

    fn has_room(&self) -> bool {
        let in_flight: u64 = self.unacknowledged.iter().map(|it| it.metered_bytes).sum();
        self.session.as_ref().is_none_or(|it| it.input_until().is_some())
            && self.unacknowledged.len() < self.mode.in_flight_max().min(self.window.batches(Instant::now()))
            && in_flight < self.window.bytes(Instant::now())
    }

    fn submit(&mut self, batch: Batch) -> Result<()> {
        let mut timestamps = batch.records.iter().filter_map(|record| record.timestamp);
        if !self.has_warned_of_seconds
            && let Some(secs) = timestamps.find(|it| times::looks_like_seconds(*it))
        {
            self.has_warned_of_seconds = true;
            self.progress.note(&format!(
                "millrace: warning: timestamps are in milliseconds, so {secs} is in 1970; multiply seconds by 1000"
            ));
        }
        let records = batch.records.len() as u64;
        let input = AppendInput {
            records: batch.records,
            match_seq_num: self.next_seq_num,
            fencing_token: self.fencing_token.as_ref().map(ToString::to_string),
        };
        self.next_seq_num = self.next_seq_num.map(|next| next.saturating_add(records));
        let mut frame = BytesMut::new();
        put_message(&input, &mut frame).map_err(|error| Exit::Invalid.because(error))?;
        let batch = Unacknowledged {
            frame: frame.freeze(),
            records,
            metered_bytes: batch.metered_bytes as u64,
            last_line: batch.last_line,
        };
        if let Some(session) = &mut self.session {
            session.send(&batch.frame);
        }
        self.unacknowledged.push_back(batch);
        Ok(())
    }

    fn acknowledged(&mut self, range: Range<SeqNum>) -> Result<()> {
        let batch = self
            .unacknowledged
            .pop_front_if(|batch| range.start.checked_add(batch.records) == Some(range.end));
        let batch = batch
            .ok_or_else(|| Exit::Other.because("the server acknowledged other records than were sent"))?;
        self.window.acknowledged(batch.metered_bytes, Instant::now());
        let appended = &mut self.appended;
        appended.records += batch.records;
        appended.metered_bytes += batch.metered_bytes;
        appended.last_line = batch.last_line;
        appended.range.get_or_insert(range.clone()).end = range.end;
        self.backoff = Backoff::default();
        if !io::stdin().is_terminal() || !self.unacknowledged.is_empty() {
            self.progress.tick(&format!(
                "appended {} ({})",
                count_of_records(appended.records),
                ByteSize(appended.metered_bytes)
            ));
        }
        Ok(())
    }

    async fn session_ended(&mut self, error: Error) -> Result<()> {
        let Some(last) = self.unacknowledged.front().map(|batch| batch.last_line) else {
            // The next batch opens another one, and meets the error again if it lasts.
            self.session = None;
            return Ok(());
        };
        if !error.is_not_applied() {
            return Err(Exit::InDoubt.because(error));
        }
        self.session = None;
        self.progress.clear();
        let first = self.appended.last_line + 1;
        self.backoff
            .after(error, Resend::IfNotApplied, RETRY_FOR)
            .await
            .map_err(|error| match Failure::from(error) {
                failure if first == last => failure.exit.because(format!("line {last}: {failure}")),
                failure => failure
                    .exit
                    .because(format!("lines {first} to {last}: {failure}")),
            })
    }

    async fn reconnect(&mut self, source: &Source<'_>) -> Result<()> {
        self.progress.clear();
        let mut session = loop {
            let end = self.appended.range.as_ref().map_or(0, |it| it.end);
            match Session::open(source, end, self.mode).await {
                Ok(session) => break session,
                Err(error) => self.backoff.after(error, Resend::Idempotent, RETRY_FOR).await?,
            }
        };
        self.unacknowledged
            .iter()
            .for_each(|batch| session.send(&batch.frame));
        self.session = Some(session);
        Ok(())
    }

    fn report(mut self, args: &AppendArgs, done: Result<()>) -> Result<()> {
        self.progress.clear();
        let Appended {
            records,
            last_line,
            range,
            ..
        } = self.appended;
        let in_doubt: u64 = self
            .session
            .map_or(0, |_| self.unacknowledged.iter().map(|it| it.records).sum());
        let (start, end) = range.map(|range| (range.start, range.end)).unzip();
        let value = json!({"records": records, "start": start, "end": end, "last_line": last_line, "in_doubt": in_doubt});
        let mut text = format!("appended {} to {}", count_of_records(records), args.stream);
        if let Some(start) = start {
            text += &format!(", starting at {start}");
        }
        // A closed standard output must not hide a failed append.
        let printed = confirm(args.json, &value, &text);
        done.map_err(|failure| with_outcome(&failure, last_line, in_doubt))
            .and(printed)
    }
}

fn with_outcome(failure: &Failure, last_line: u64, in_doubt: u64) -> Failure {
    let stored = format!("the input was appended up to and including line {last_line}");
    let unknown = format!(
        "{} may or may not be stored, so read the stream before you retry",
        count_of_records(in_doubt)
    );
    match (last_line, in_doubt) {
        (0, 0) => failure.exit.because(failure),
        (_, 0) => failure.exit.because(format!("{failure}; {stored}")),
        (0, _) => Exit::InDoubt.because(format!("{failure}; the first {unknown}")),
        _ => Exit::InDoubt.because(format!("{failure}; {stored}; the next {unknown}")),
    }
}
