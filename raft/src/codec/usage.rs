//! Usage: the commands and the rows.

use millrace_api::id::{Incarnation, NodeId, StreamId};

use super::common::{basin_name, id, id_bytes};
use super::{DecodeError, required};
use crate::command::{FoldUsage, RecordUsage};
use crate::pb;
use crate::record::usage::{Counts, Holder, Reading, Readings, ReportsRow, Span, UsageRow};

pub fn record_message(c: &RecordUsage) -> pb::RecordUsage {
    let counted = c.counted.iter().map(|(basin, counts)| pb::record_usage::Counted {
        basin: basin.as_ref().map(ToString::to_string),
        counts: counts_message(counts),
    });
    let stored = c.stored.iter().map(|(holder, bytes)| pb::record_usage::Stored {
        holder: Some(holder_message(holder)),
        bytes: *bytes,
    });
    pb::RecordUsage {
        node: c.node.0,
        life: id_bytes(c.incarnation.0),
        number: c.number,
        minute: c.minute,
        counted: counted.collect(),
        stored: stored.collect(),
    }
}

pub fn record(c: pb::RecordUsage) -> Result<RecordUsage, DecodeError> {
    let counted = c.counted.into_iter().map(|counted| {
        let basin = counted.basin.as_deref().map(basin_name).transpose()?;
        Ok((basin, counts(&counted.counts)))
    });
    let stored = c
        .stored
        .into_iter()
        .map(|stored| Ok((holder(required(stored.holder, "holder")?)?, stored.bytes)));
    Ok(RecordUsage {
        node: NodeId(c.node),
        incarnation: Incarnation(id(&c.life, "life")?),
        number: c.number,
        minute: c.minute,
        counted: counted.collect::<Result<_, DecodeError>>()?,
        stored: stored.collect::<Result<_, DecodeError>>()?,
    })
}

pub fn fold_message(c: &FoldUsage) -> pb::FoldUsage {
    pb::FoldUsage {
        basins: c.basins.iter().map(ToString::to_string).collect(),
        now_minute: c.now_minute,
    }
}

pub fn fold(c: pb::FoldUsage) -> Result<FoldUsage, DecodeError> {
    let basins = c.basins.iter().map(|name| basin_name(name));
    Ok(FoldUsage {
        basins: basins.collect::<Result<_, DecodeError>>()?,
        now_minute: c.now_minute,
    })
}

fn holder_message(holder: &Holder) -> pb::record_usage::stored::Holder {
    use pb::record_usage::stored::Holder as Message;
    match holder {
        Holder::Basin(name) => Message::Basin(name.to_string()),
        Holder::Stream(stream) => Message::Stream(id_bytes(stream.0)),
    }
}

fn holder(message: pb::record_usage::stored::Holder) -> Result<Holder, DecodeError> {
    use pb::record_usage::stored::Holder as Message;
    Ok(match message {
        Message::Basin(name) => Holder::Basin(basin_name(&name)?),
        Message::Stream(stream) => Holder::Stream(StreamId(id(&stream, "stream id")?)),
    })
}

fn counts_message(counts: &Counts) -> Vec<pb::UsageCount> {
    let message = |(counter, value)| pb::UsageCount { counter, value };
    counts.iter().map(message).collect()
}

fn counts(messages: &[pb::UsageCount]) -> Counts {
    let mut counts = Counts::default();
    for message in messages {
        counts.add(message.counter, message.value);
    }
    counts
}

pub fn row_message(row: &UsageRow) -> pb::Usage {
    pb::Usage {
        minutes: row.span.minutes(),
        counts: counts_message(&row.counts),
    }
}

pub fn row(message: &pb::Usage) -> Result<UsageRow, DecodeError> {
    let spans = [Span::Minute, Span::Hour, Span::Day];
    let span = spans.into_iter().find(|span| span.minutes() == message.minutes);
    Ok(UsageRow {
        span: span.ok_or_else(|| DecodeError::unknown("usage interval", message.minutes))?,
        counts: counts(&message.counts),
    })
}

pub fn readings_message(readings: &Readings) -> pb::StoredUsage {
    let mut before = 0;
    let pair = |reading: &Reading| {
        let minutes = reading.minute - before;
        before = reading.minute;
        [minutes.into(), reading.bytes]
    };
    pb::StoredUsage {
        readings: readings.iter().flat_map(pair).collect(),
    }
}

pub fn readings(message: &pb::StoredUsage) -> Result<Readings, DecodeError> {
    let unknown = || DecodeError::unknown("readings", format_args!("{:?}", message.readings));
    let (pairs, rest) = message.readings.as_chunks::<2>();
    let mut minute = 0u32;
    let reading = |[behind, bytes]: &[u64; 2]| {
        minute = minute.checked_add(u32::try_from(*behind).ok()?)?;
        Some(Reading {
            minute,
            bytes: *bytes,
        })
    };
    let readings: Option<Vec<_>> = pairs.iter().map(reading).collect();
    let readings = readings.filter(|_| rest.is_empty()).and_then(Readings::new);
    readings.ok_or_else(unknown)
}

pub fn reports_message(reports: &ReportsRow) -> pb::UsageReports {
    let life = |(life, number): &(Incarnation, u64)| pb::usage_reports::Life {
        life: id_bytes(life.0),
        number: *number,
    };
    pb::UsageReports {
        lives: reports.incarnations.iter().map(life).collect(),
    }
}

pub fn reports(message: pb::UsageReports) -> Result<ReportsRow, DecodeError> {
    let life = |life: pb::usage_reports::Life| Ok((Incarnation(id(&life.life, "life")?), life.number));
    let lives = message.lives.into_iter().map(life);
    Ok(ReportsRow {
        incarnations: lives.collect::<Result<_, DecodeError>>()?,
    })
}
