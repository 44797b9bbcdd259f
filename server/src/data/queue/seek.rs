//! `millrace seek`.

use std::time::Duration;

use clap::{ArgGroup, Args};
use millrace_api::error::ErrorCode;
use millrace_api::json::{ExpectedPosition, QueueStatus, QueuedStream, RefusedSeek, SeekRefusal, SeekTarget};
use millrace_api::limits::SEEK_STREAMS_MAX;
use millrace_api::name::StreamName;
use millrace_api::position::SeqNum;
use serde_json::json;
use tokio::time::Instant;

use super::find;
use crate::data::args::StreamPath;
use crate::data::connection::{Connection, Stream};
use crate::data::failure::{Exit, Result};
use crate::data::retry::at_most_once;
use crate::data::{confirm, count_of_streams, note};

const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
/// Refused streams that are named.
const REFUSED_MAX: usize = 100;

/// Retry streams of a queue, or move their positions
///
/// Without a new position, the streams are retried from where they are. A stream that a worker currently
/// has is refused unless you pass --force, and the exit status is then 4. Alarms stay.
#[derive(Args)]
#[command(override_usage = "millrace seek [OPTIONS] <BASIN/QUEUE> <STREAM...|--parked|--from-start>")]
#[command(group(ArgGroup::new("selection").required(true).multiple(true)), group(ArgGroup::new("position")))]
pub struct SeekArgs {
    /// The queue
    #[arg(value_name = "BASIN/QUEUE", value_parser = StreamPath::parse)]
    pub queue: StreamPath,

    /// The streams to change, without their basin
    #[arg(value_name = "STREAM", group = "selection")]
    streams: Vec<StreamName>,

    /// Change all parked streams
    #[arg(long, group = "selection", conflicts_with = "streams")]
    parked: bool,

    /// Deliver the streams again from their first records
    ///
    /// Without STREAM or --parked, this changes all streams of the queue. Use it to handle records that are
    /// older than the queue, before you start its workers.
    #[arg(long, groups = ["selection", "position"])]
    from_start: bool,

    /// Continue at this sequence number
    ///
    /// To skip only the record at which a stream is parked, add 1 to the NEXT that `millrace show` prints.
    #[arg(long, value_name = "SEQ_NUM", group = "position", conflicts_with = "parked")]
    to: Option<SeqNum>,

    /// Skip all records that the streams have now
    #[arg(long, group = "position")]
    to_end: bool,

    /// End the leases of streams that workers have
    ///
    /// Such a worker cannot acknowledge its job, but may go on with it until it next extends its lease. With
    /// --to-end, records that are appended while the command runs can be handled twice.
    #[arg(long)]
    force: bool,

    /// Print JSON output
    #[arg(long)]
    json: bool,

    #[command(flatten)]
    pub connection: Connection,
}

#[derive(Default)]
struct Tally {
    changed: usize,
    refused: usize,
    named: Vec<RefusedSeek>,
}

pub async fn run(args: SeekArgs) -> Result<()> {
    let (queue, mut tally) = (args.connection.stream(&args.queue).await?, Tally::default());
    if args.streams.is_empty() {
        seek_listed(&args, &queue, &mut tally).await?;
    }
    if args.to_end {
        for name in &args.streams {
            let listed = queue.query(async || find(&queue.api, name).await).await?;
            let target = args.target(name.clone(), listed.as_ref().map(|it| it.tail));
            if listed.as_ref().is_some_and(|it| it.alarm_at.is_some()) {
                note(&format!(
                    "millrace: stream {name:?} keeps its alarm, which causes another job"
                ));
            }
            // A worker may have passed the listed tail by then, and would handle records again. --force accepts that.
            let unforced = listed.filter(|_| !args.force);
            let expected = unforced.map(|QueuedStream { tag, next, .. }| ExpectedPosition { tag, next });
            tally.seek(&args, &queue, &[target], expected.as_ref()).await?;
        }
    } else {
        for names in args.streams.chunks(SEEK_STREAMS_MAX) {
            let targets: Vec<_> = names.iter().map(|name| args.target(name.clone(), None)).collect();
            tally.seek(&args, &queue, &targets, None).await?;
        }
    }
    for RefusedSeek { stream, reason } in &tally.named {
        let why = match reason {
            SeekRefusal::NotFound => "it does not exist",
            SeekRefusal::Leased => "a worker has it; try again, or end its lease with --force",
            SeekRefusal::BeyondTail => "the position is beyond its end",
        };
        note(&format!("millrace: stream {stream:?} is unchanged: {why}"));
    }
    let action = match args.to {
        Some(next) => format!("to record {next}"),
        None if args.from_start => "to the start".to_owned(),
        None if args.to_end => "to the end".to_owned(),
        None => "to be retried".to_owned(),
    };
    let value = json!({"changed": tally.changed, "unchanged": tally.refused, "refused": tally.named});
    confirm(
        args.json,
        &value,
        &format!("set {} {action}", count_of_streams(tally.changed)),
    )?;
    match tally.refused {
        0 => Ok(()),
        count => Err(Exit::Conflict.because(format!("failed to change {}", count_of_streams(count)))),
    }
}

impl SeekArgs {
    fn target(&self, stream: StreamName, tail: Option<SeqNum>) -> SeekTarget {
        let next = self
            .to
            .or(self.from_start.then_some(0))
            .or(tail.filter(|_| self.to_end));
        SeekTarget {
            stream,
            next,
            alarm_at: None,
        }
    }
}

async fn seek_listed(args: &SeekArgs, queue: &Stream, tally: &mut Tally) -> Result<()> {
    let status = args.parked.then_some(QueueStatus::Parked);
    let (mut after, mut noted) = (Some(String::new()), Instant::now());
    while let Some(start) = after {
        let page = queue
            .query(async || queue.api.queued(status, "", &start, SEEK_STREAMS_MAX).await)
            .await?;
        let targets: Vec<_> = page
            .streams
            .into_iter()
            .map(|it| args.target(it.stream, Some(it.tail)))
            .collect();
        tally.seek(args, queue, &targets, None).await?;
        if noted.elapsed() >= PROGRESS_INTERVAL {
            noted = Instant::now();
            note(&format!("changed {} so far", count_of_streams(tally.changed)));
        }
        after = page.next_start_after;
    }
    Ok(())
}

impl Tally {
    async fn seek(
        &mut self,
        args: &SeekArgs,
        queue: &Stream,
        targets: &[SeekTarget],
        expected: Option<&ExpectedPosition>,
    ) -> Result<()> {
        let Some(first) = targets.first() else {
            return Ok(());
        };
        let refused = match at_most_once(async || queue.api.seek(targets, expected, args.force).await).await {
            // A worker has had it since it was listed.
            Err(error) if error.has_code(ErrorCode::PositionChanged) => vec![RefusedSeek {
                stream: first.stream.clone(),
                reason: SeekRefusal::Leased,
            }],
            response => response?.refused,
        };
        self.changed += targets.len().saturating_sub(refused.len());
        self.refused += refused.len();
        self.named.extend(refused);
        self.named.truncate(REFUSED_MAX);
        Ok(())
    }
}
