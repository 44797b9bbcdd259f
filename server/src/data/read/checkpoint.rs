//! How `millrace read --prefix` reads one stream: from where its last attempt ended, up to the listed tail.

use std::ops::Range;

use millrace_api::error::ErrorCode;
use millrace_api::json::{StreamInfo, StreamSummary};
use millrace_api::position::{SeqNum, StreamPosition, Timestamp};
use millrace_api::proto::{Header, SequencedRecord};

use super::{Printer, ReadArgs};
use crate::data::args::Position;
use crate::data::connection::Stream;
use crate::data::cursor::{Source, listed_tag};
use crate::data::failure::{Exit, Result};
use crate::data::note;

/// A stream is read ahead only if that takes about this much memory or less.
const AHEAD_BYTES_MAX: u64 = 2 << 20;

/// How far one stream has been read.
#[derive(Clone, Default)]
pub struct Checkpoint {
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
    pub failed: Option<Exit>,
    /// The stream is closed, and was read to its end.
    pub is_complete: bool,
}

/// A stream's records, read before its turn.
pub struct ReadAhead {
    /// As of the start of `range`.
    checkpoint: Checkpoint,
    range: Range<SeqNum>,
    records: Vec<SequencedRecord>,
    tag: Option<u64>,
}

fn memory_of(record: &SequencedRecord) -> u64 {
    (size_of::<SequencedRecord>() + record.headers.len() * size_of::<Header>() + record.metered_bytes())
        as u64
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
            "the stream has lost records before {} while the command ran, through a restore or a damaged store; \
             read it again",
            tail.seq_num
        )));
    }
    Ok(())
}

impl Checkpoint {
    pub fn new(last: Option<u64>, new_from: Option<Timestamp>) -> Self {
        Self {
            last,
            new_from,
            ..Self::default()
        }
    }

    /// The most that the list suggests.
    pub fn unread_records(&self, info: &StreamInfo) -> u64 {
        info.summary.as_ref().map_or(0, |summary| {
            let new = self.next.map(|next| summary.tail.seq_num.saturating_sub(next));
            new.or(self.last).unwrap_or(u64::MAX).min(summary.records)
        })
    }

    /// Whether the stream has something to read, and its listed size suggests that all of it fits in memory.
    pub fn may_read_ahead(&self, info: &StreamInfo, args: &ReadArgs) -> bool {
        let Some(summary) = info.summary.as_ref().filter(|_| self.failed.is_none()) else {
            return false;
        };
        let records = self.unread_records(info);
        let each = summary.bytes.unwrap_or(0) / summary.records.max(1) + size_of::<SequencedRecord>() as u64;
        !self.has_nothing_to_read(summary, args.from) && records.saturating_mul(each) <= AHEAD_BYTES_MAX
    }

    /// `None` after a failure or beyond the size limit. The stream is then read in its turn, which reports any error.
    pub async fn read_ahead(&self, stream: &Stream, info: &StreamInfo, args: &ReadArgs) -> Option<ReadAhead> {
        let mut checkpoint = self.clone();
        let (source, range) = checkpoint.unread(stream, info, args).await.ok()??;
        let (mut cursor, mut records, mut bytes) =
            (source.cursor(range.start, Some(range.end)), Vec::new(), 0);
        while let Some(batch) = cursor.next().await.ok()? {
            bytes += batch.iter().map(memory_of).sum::<u64>();
            if bytes > 2 * AHEAD_BYTES_MAX {
                return None;
            }
            records.extend(batch);
        }
        Some(ReadAhead {
            checkpoint,
            range,
            records,
            tag: source.tag(),
        })
    }

    /// Catches up, and reports a failure of this stream alone. Returns its exit code if the stream is given up.
    pub async fn visit(
        &mut self,
        stream: &Stream,
        info: &StreamInfo,
        ahead: Option<ReadAhead>,
        printer: &mut Printer<'_>,
    ) -> Result<Option<Exit>> {
        if !matches!(self.failed, None | Some(Exit::Unavailable | Exit::NotFound)) {
            return Ok(self.failed);
        }
        let (path, follows, failed_before) = (&stream.path, printer.args.follow, self.failed.take());
        let Err(failure) = self.catch_up(stream, info, ahead, printer).await else {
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
        ahead: Option<ReadAhead>,
        printer: &mut Printer<'_>,
    ) -> Result<()> {
        let range = if let Some(ahead) = ahead {
            *self = ahead.checkpoint;
            printer.expected = self.next.or(self.last.map(|_| ahead.range.start));
            printer.print(&stream.path, &ahead.records)?;
            self.tag = ahead.tag;
            ahead.range
        } else if let Some((source, range)) = self.unread(stream, info, printer.args).await? {
            printer.expected = self.next.or(self.last.map(|_| range.start));
            let done = printer.print_range(&source, range.start, Some(range.end)).await;
            (self.next, self.tag) = (printer.expected, source.tag());
            done?;
            range
        } else {
            return Ok(());
        };
        printer.warn_of_gap(&stream.path, range.end);
        self.next = Some(range.end);
        Ok(())
    }

    /// The records to print. `None` if the list shows that there are none.
    async fn unread<'a>(
        &mut self,
        stream: &'a Stream,
        info: &StreamInfo,
        args: &ReadArgs,
    ) -> Result<Option<(Source<'a>, Range<SeqNum>)>> {
        self.first_tail = self
            .first_tail
            .or(info.summary.as_ref().map(|it| it.tail.seq_num));
        if let Some(summary) = &info.summary
            && self.has_nothing_to_read(summary, args.from)
        {
            self.next = Some(summary.tail.seq_num);
            self.skipped = Some(summary.tail).filter(|_| self.tag.is_none());
            return Ok(None);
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
        Ok(Some((source, range)))
    }

    fn has_nothing_to_read(&self, summary: &StreamSummary, from: Option<Position>) -> bool {
        let is_early = matches!(from, Some(Position::Time(from)) if summary.tail.timestamp < from);
        match self.next {
            Some(next) => next == summary.tail.seq_num,
            None => summary.records == 0 || (self.last == Some(0) && self.new_from.is_none()) || is_early,
        }
    }
}
