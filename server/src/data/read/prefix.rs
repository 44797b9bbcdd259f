//! `millrace read --prefix`: prints the matching streams in the order of their names. It reads groups of small ones at once.
//!
//! To follow them, it lists their tails again and reads those that have moved. So it holds one session at most, and
//! does not keep idle streams from expiring. Memory holds a page of the list, a group's records, and a position per followed stream.
//!
//! `--last` counts back from the start of the command. The list is no snapshot, so on its later pages only timestamps
//! show which records have arrived since.
//!
//! Nobody can read a deleted stream, so records that arrive just before its deletion are missed. A warning says so.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesOrdered;
use millrace_api::json::{Rfc3339, StreamInfo};
use millrace_api::name::{BasinName, StreamName};
use millrace_api::position::{StreamPosition, Timestamp};
use millrace_api::printable;
use millrace_http_client::escaped;
use millrace_server_base::env::Env;
use millrace_server_base::prefixes;
use tokio::time::{Instant, sleep};

use super::checkpoint::Checkpoint;
use super::{Printer, ReadArgs};
use crate::data::args::{Position, StreamPath};
use crate::data::connection::Stream;
use crate::data::describe::Pages;
use crate::data::failure::{Exit, Result};
use crate::data::note;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const FOLLOWED_STREAMS_MAX: usize = 100_000;
/// Small streams that are read at once.
const AHEAD_STREAMS_MAX: u64 = 32;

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
    let stream_of = |info: &StreamInfo, retries: bool| -> Result<Stream> {
        let path = StreamPath {
            basin: basin.clone(),
            stream: info.name.clone(),
        };
        let mut stream = args.connection.stream_at(endpoint.clone(), &path)?;
        if !retries {
            stream.retry_for = Duration::ZERO;
        }
        Ok(stream)
    };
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
            has_match |= !page.is_empty();
            let mut listed = page.into_iter().map(|info| {
                let is_late = args.follow && (!is_first_page || info.summary.is_none());
                let may_have_grown =
                    is_late && info.summary.as_ref().is_none_or(|it| start.precedes(it.tail));
                let last = last.filter(|_| !may_have_grown || info.created_at.0 < start.ms);
                let new = Checkpoint::new(last, last.filter(|_| may_have_grown).map(|_| start.ms));
                let known = previous.remove(&(info.name.clone(), info.created_at));
                (info, known.unwrap_or(new))
            });
            while listed.len() > 0 {
                let group = next_group(&mut listed, &printer);
                let read_ahead = async |info: &StreamInfo, checkpoint: &Checkpoint| {
                    if !checkpoint.may_read_ahead(info, args) {
                        return None;
                    }
                    let mut stream = stream_of(info, false).ok()?;
                    // Many sessions at once would overrun a limit on reads, and take those of other clients.
                    stream.uses_sessions = false;
                    checkpoint.read_ahead(&stream, info, args).await
                };
                let mut group =
                    FuturesOrdered::from_iter(group.into_iter().map(async |(info, checkpoint)| {
                        (read_ahead(&info, &checkpoint).await, info, checkpoint)
                    }));
                while let Some((ahead, info, mut checkpoint)) = group.next().await {
                    // A follower's next pass retries, so that a failing stream does not delay the others.
                    let stream = stream_of(&info, !args.follow)?;
                    refused = refused.or(checkpoint.visit(&stream, &info, ahead, &mut printer).await?);
                    if printer.is_done() {
                        break 'passes;
                    }
                    if args.follow {
                        checkpoints.insert((info.name, info.created_at), checkpoint);
                    }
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

/// The next streams, of which a limited number are read ahead. With `--count`, it reads none that it may not need.
fn next_group(
    listed: &mut impl Iterator<Item = (StreamInfo, Checkpoint)>,
    printer: &Printer<'_>,
) -> Vec<(StreamInfo, Checkpoint)> {
    let (args, mut group, mut ahead) = (printer.args, Vec::new(), 0);
    let mut wanted = printer.remaining();
    for (info, checkpoint) in listed {
        ahead += u64::from(checkpoint.may_read_ahead(&info, args));
        wanted = wanted.saturating_sub(checkpoint.unread_records(&info));
        group.push((info, checkpoint));
        if ahead == AHEAD_STREAMS_MAX || wanted == 0 {
            break;
        }
    }
    group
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
