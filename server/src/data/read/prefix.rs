//! `millrace read --prefix`: reads the matching streams one at a time, in the order of their names.
//!
//! To follow them, it lists their tails again and reads those that have moved. So it holds one session at most, and
//! does not keep idle streams from expiring. Memory holds a page of the list, a batch, and a position per followed stream.
//!
//! Nobody can read a deleted stream, so records that arrive just before its deletion are missed. A warning says so.

use std::collections::BTreeMap;
use std::time::Duration;

use millrace_api::error::ErrorCode;
use millrace_api::json::{Rfc3339, StreamInfo, StreamSummary};
use millrace_api::name::{BasinName, StreamName};
use millrace_api::position::SeqNum;
use millrace_api::printable;
use millrace_http_client::escaped;
use tokio::time::sleep;

use super::{Printer, ReadArgs};
use crate::data::args::{Position, StreamPath};
use crate::data::connection::Stream;
use crate::data::cursor::Source;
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
    /// The tail at the first attempt, from which `last` counts back.
    first_tail: Option<SeqNum>,
    last: Option<u64>,
    /// Why the latest attempt failed.
    failed: Option<Exit>,
    /// The stream is closed, and was read to its end.
    is_complete: bool,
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
        let mut has_match = false;
        // A stream that appears later has only new records.
        let last = args.last.filter(|_| is_first_pass);
        while let Some(page) = next_page(&mut pages, args.follow).await? {
            for info in page {
                has_match = true;
                let key = (info.name.clone(), info.created_at);
                let mut checkpoint = previous.remove(&key).unwrap_or(Checkpoint {
                    last,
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
            if checkpoints.len() > FOLLOWED_STREAMS_MAX {
                return Err(Exit::Invalid.because(format!(
                    "cannot follow more than {FOLLOWED_STREAMS_MAX} streams; use a longer prefix"
                )));
            }
        }
        warn_of_deleted(basin, &previous);
        if is_first_pass && !has_match {
            note(&format!(
                "millrace: warning: no stream's name starts with {basin}/{prefix}"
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
            self.is_complete = info.summary.as_ref().is_some_and(|it| it.closed);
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
            if self.tag.is_none() && args.follow && summary.tail.seq_num > 0 {
                self.tag = Source::listed(stream, info.created_at, None).await?.tag();
            }
            return Ok(());
        }
        // Before any read, which could create a deleted stream again.
        let source = Source::listed(stream, info.created_at, self.tag).await?;
        if let Some(next) = self.next {
            stream.query(async || source.check_identity(next).await).await?;
        }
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
                args.range(&source, self.last, *self.first_tail.get_or_insert(tail))
                    .await?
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
            None => summary.records == 0 || self.last == Some(0) || is_early,
        }
    }
}
