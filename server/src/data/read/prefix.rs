//! `millrace read --prefix`: reads the matching streams one at a time, in the order of their names.
//!
//! To follow them, it lists their tails again and reads those that have moved. So it holds one session at most, and
//! does not keep idle streams from expiring. Memory holds a page of the list, a batch, and a position per followed stream.
//!
//! `--last` counts back from the start of the command. The list is no snapshot, so on its later pages only timestamps
//! show which records have arrived since.
//!
//! Nobody can read a deleted stream, so records that arrive just before its deletion are missed. A warning says so.

use std::collections::BTreeMap;
use std::time::Duration;

use millrace_api::error::ErrorCode;
use millrace_api::json::{Rfc3339, StreamInfo, StreamSummary};
use millrace_api::name::{BasinName, StreamName};
use millrace_api::position::{SeqNum, StreamPosition, Timestamp};
use millrace_api::printable;
use millrace_http_client::escaped;
use millrace_server_base::env::Env;
use millrace_server_base::prefixes;
use tokio::time::{Instant, sleep};

use super::{Printer, ReadArgs};
use crate::data::args::{Position, StreamPath};
use crate::data::connection::Stream;
use crate::data::cursor::{Source, listed_tag};
use crate::data::describe::Pages;
use crate::data::failure::{Exit, Result};
use crate::data::note;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const FOLLOWED_STREAMS_MAX: usize = 100_000;

/// How far one stream has been read.
#[derive(Default)]
struct Checkpoint {
    /// `None` until reading has started.
    next: Option<SeqNum>,
    tag: Option<u64>,
    /// The tail up to which the stream was skipped, before its `tag` was known.
    skipped: Option<StreamPosition>,
    /// The tail at the first attempt, from which `last` counts back.
    first_tail: Option<SeqNum>,
    /// The start of the command, if records from then on may precede `first_tail`.
    new_from: Option<Timestamp>,
    last: Option<u64>,
    /// Why the latest attempt failed.
    failed: Option<Exit>,
    /// The stream is closed, and was read to its end.
    is_complete: bool,
}

/// The start of a follower, by the server's clock.
#[derive(Clone, Copy)]
struct Start {
    ms: Timestamp,
    at: Instant,
}

impl Start {
    /// Corrects the local clock only as far as the `date_ms` of the first response proves it wrong.
    fn corrected(self, date_ms: Option<u64>) -> Self {
        let ms = date_ms.map_or(self.ms, |date| {
            self.ms.clamp(date.saturating_sub(self.elapsed_ms()), date + 999)
        });
        Self { ms, ..self }
    }

    fn elapsed_ms(self) -> u64 {
        self.at.elapsed().as_millis() as u64
    }

    /// Whether the stream may have got records since. A timestamp in the future says nothing about that.
    fn precedes(self, tail: StreamPosition) -> bool {
        (self.ms..=self.ms + self.elapsed_ms() + 1000).contains(&tail.timestamp)
    }
}

pub async fn read(args: &ReadArgs) -> Result<()> {
    if [args.from, args.until]
        .iter()
        .any(|it| matches!(it, Some(Position::SeqNum(_))))
    {
        return Err(Exit::Invalid.because(
            "each stream has its own sequence numbers, so with --prefix give a time, such as 1h or @1769860800000",
        ));
    }
    let mut start = Start {
        ms: Env::system().now_ms(),
        at: Instant::now(),
    };
    let ((basin, prefix), endpoint) = (&args.name, args.connection.endpoint().await?);
    let mut printer = Printer::new(args);
    // The creation time tells a stream from an earlier one of the same name.
    let mut checkpoints = BTreeMap::<(StreamName, Rfc3339), Checkpoint>::new();
    let (mut is_first_pass, mut refused) = (true, None);
    'passes: loop {
        let mut previous = std::mem::take(&mut checkpoints);
        let mut pages = Pages::new(
            &endpoint,
            basin,
            &format!("prefix={}&summary=true", escaped(prefix)),
        );
        let (mut has_match, mut is_first_page) = (false, is_first_pass);
        // A stream that appears later has only new records.
        let last = args.last.filter(|_| is_first_pass);
        while let Some(page) = next_page(&mut pages, args.follow).await? {
            if is_first_page {
                start = start.corrected(pages.date_ms);
            }
            for info in page {
                has_match = true;
                let key = (info.name.clone(), info.created_at);
                let is_late = args.follow && (!is_first_page || info.summary.is_none());
                let may_have_grown =
                    is_late && info.summary.as_ref().is_none_or(|it| start.precedes(it.tail));
                let last = last.filter(|_| !may_have_grown || info.created_at.0 < start.ms);
                let mut checkpoint = previous.remove(&key).unwrap_or(Checkpoint {
                    last,
                    new_from: last.filter(|_| may_have_grown).map(|_| start.ms),
                    ..Checkpoint::default()
                });
                let path = StreamPath {
                    basin: basin.clone(),
                    stream: info.name.clone(),
                };
                let mut stream = args.connection.stream_at(endpoint.clone(), &path)?;
                if args.follow {
                    // The next pass retries, so that a failing stream does not delay the others.
                    stream.retry_for = Duration::ZERO;
                }
                refused = refused.or(checkpoint.visit(&stream, &info, &mut printer).await?);
                if printer.is_done() {
                    break 'passes;
                }
                if args.follow {
                    checkpoints.insert(key, checkpoint);
                }
            }
            is_first_page = false;
            if checkpoints.len() > FOLLOWED_STREAMS_MAX {
                return Err(Exit::Invalid.because(format!(
                    "cannot follow more than {FOLLOWED_STREAMS_MAX} streams; use a longer prefix"
                )));
            }
        }
        warn_of_deleted(basin, &previous);
        if is_first_pass && !has_match {
            let mistake = prefixes::mistake_in_path(prefix, basin.as_str()).map(|it| format!("; {it}"));
            note(&format!(
                "millrace: warning: no stream's name starts with {basin}/{prefix}{}",
                mistake.unwrap_or_default()
            ));
        }
        if !args.follow || printer.is_done() {
            break;
        }
        is_first_pass = false;
        sleep(POLL_INTERVAL).await;
    }
    refused.map_or(Ok(()), |exit| Err(exit.because("some streams could not be read")))
}

/// One line for all streams that the latest pass no longer found.
fn warn_of_deleted(basin: &BasinName, gone: &BTreeMap<(StreamName, Rfc3339), Checkpoint>) {
    let mut unfinished = gone
        .iter()
        .filter(|(_, it)| !it.is_complete && it.failed != Some(Exit::NotFound));
    let Some(((name, _), _)) = unfinished.next() else {
        return;
    };
    let others = match unfinished.count() {
        0 => String::new(),
        count => format!(" (and {count} more)"),
    };
    note(&printable::line(&format!(
        "millrace: warning: {basin}/{name}{others} was deleted; any records since the previous poll were not read"
    )));
}

async fn next_page(pages: &mut Pages<'_>, follows: bool) -> Result<Option<Vec<StreamInfo>>> {
    let mut has_warned = false;
    loop {
        match pages.next().await {
            Err(failure) if follows && failure.exit == Exit::Unavailable => {
                if !std::mem::replace(&mut has_warned, true) {
                    note(&format!("millrace: warning: {failure}; retrying"));
                }
                sleep(POLL_INTERVAL).await;
            }
            done => return done,
        }
    }
}

/// Fails if the record before `tail` is now another one. Without an earlier tag, only this shows a restore.
async fn check_not_replaced(stream: &Stream, tail: StreamPosition) -> Result<()> {
    let Some(last) = tail.seq_num.checked_sub(1) else {
        return Ok(());
    };
    let found = stream.query(async || stream.api.read(last, 1).await).await?;
    if found
        .iter()
        .any(|it| it.seq_num == last && it.timestamp != tail.timestamp)
    {
        return Err(Exit::Other.because(format!(
            "the stream was restored while the command ran, and has lost records before {}; read it again",
            tail.seq_num
        )));
    }
    Ok(())
}

impl Checkpoint {
    /// Catches up, and reports a failure of this stream alone. Returns its exit code if the stream is given up.
    async fn visit(
        &mut self,
        stream: &Stream,
        info: &StreamInfo,
        printer: &mut Printer<'_>,
    ) -> Result<Option<Exit>> {
        if !matches!(self.failed, None | Some(Exit::Unavailable | Exit::NotFound)) {
            return Ok(self.failed);
        }
        let (path, follows, failed_before) = (&stream.path, printer.args.follow, self.failed.take());
        let Err(failure) = self.catch_up(stream, info, printer).await else {
            let is_at_end = |it: &StreamSummary| it.closed && self.next == Some(it.tail.seq_num);
            self.is_complete = info.summary.as_ref().is_some_and(is_at_end);
            return Ok(None);
        };
        self.failed = Some(failure.exit);
        match failure.exit {
            _ if self.failed == failed_before => {}
            // It had expired, or was an unfinished fork, when it was listed.
            Exit::NotFound if info.summary.is_none() && self.next.is_none() => {}
            Exit::NotFound => note(&format!(
                "millrace: warning: {path} was deleted while it was read"
            )),
            Exit::Unavailable if follows => note(&format!("millrace: warning: {path}: {failure}; retrying")),
            exit if failure.code.is_some_and(|code| code != ErrorCode::Authn) => {
                note(&format!("millrace: {path}: {failure}"));
                return Ok(Some(exit));
            }
            exit => return Err(exit.because(format!("{path}: {failure}"))),
        }
        Ok(None)
    }

    /// Prints the stream up to its listed tail. After a failure, another call continues with the next record.
    async fn catch_up(
        &mut self,
        stream: &Stream,
        info: &StreamInfo,
        printer: &mut Printer<'_>,
    ) -> Result<()> {
        let args = printer.args;
        self.first_tail = self
            .first_tail
            .or(info.summary.as_ref().map(|it| it.tail.seq_num));
        if let Some(summary) = &info.summary
            && self.has_nothing_to_read(summary, args.from)
        {
            self.next = Some(summary.tail.seq_num);
            self.skipped = Some(summary.tail).filter(|_| self.tag.is_none());
            return Ok(());
        }
        // Before any read, which could create a deleted stream again.
        let source = Source::listed(stream, info, self.tag, self.next.unwrap_or(0)).await?;
        if let Some(tail) = self.skipped.filter(|_| source.tag() != listed_tag(info)) {
            check_not_replaced(stream, tail).await?;
        }
        self.skipped = None;
        let tail = match &info.summary {
            Some(summary) => summary.tail.seq_num,
            None => stream.tail_by_reading().await?,
        };
        let range = match self.next {
            Some(next) if next > tail => {
                return Err(Exit::Other.because(format!(
                    "the stream has lost records before {next}, as in a restore; read it again"
                )));
            }
            Some(next) => next..tail,
            None => {
                let mut end = *self.first_tail.get_or_insert(tail);
                if let Some(ms) = self.new_from {
                    end = end.min(stream.locate(Position::Time(ms)).await?);
                }
                args.range(&source, self.last, end).await?
            }
        };
        printer.expected = self.next.or(self.last.map(|_| range.start));
        let done = printer.print_range(&source, range.start, Some(range.end)).await;
        (self.next, self.tag) = (printer.expected, source.tag());
        done?;
        printer.warn_of_gap(&stream.path, range.end);
        self.next = Some(range.end);
        Ok(())
    }

    fn has_nothing_to_read(&self, summary: &StreamSummary, from: Option<Position>) -> bool {
        let is_early = matches!(from, Some(Position::Time(from)) if summary.tail.timestamp < from);
        match self.next {
            Some(next) => next == summary.tail.seq_num,
            None => summary.records == 0 || (self.last == Some(0) && self.new_from.is_none()) || is_early,
        }
    }
}
