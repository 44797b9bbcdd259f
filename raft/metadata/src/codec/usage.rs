//! Usage reports and rows.

use millrace_api::id::Incarnation;
use millrace_api::name::BasinName;

use super::{DecodeError, Proto, from_proto};
use crate::pb::{self, record_usage};
use crate::record::usage::{Counts, Holder, Reading, Readings, ReportsRow, Span, UsageRow};

messages! {
    ReportsRow = pb::UsageReports { incarnations as lives };
    UsageRow = pb::Usage { span as minutes, counts };
}

tuples! {
    (Holder, u64) = record_usage::Stored { holder, bytes };
    (Incarnation, u64) = pb::usage_reports::Life { life, number };
    (Option<BasinName>, Counts) = record_usage::Counted { basin, counts };
}

oneof! {
    Holder = record_usage::stored::Holder {
        Basin(name) = Basin,
        Stream(id) = Stream,
    }
}

required! {
    Holder = record_usage::stored::Holder, "holder";
}

impl Proto<Vec<pb::UsageCount>> for Counts {
    fn to_proto(&self) -> Vec<pb::UsageCount> {
        let message = |(counter, value)| pb::UsageCount { counter, value };
        self.iter().map(message).collect()
    }

    fn from_proto(messages: Vec<pb::UsageCount>) -> Result<Self, DecodeError> {
        let mut counts = Self::default();
        for message in messages {
            counts.add(message.counter, message.value);
        }
        Ok(counts)
    }
}

impl Proto<u32> for Span {
    fn to_proto(&self) -> u32 {
        self.minutes()
    }

    fn from_proto(minutes: u32) -> Result<Self, DecodeError> {
        let spans = [Self::Minute, Self::Hour, Self::Day];
        let span = spans.into_iter().find(|span| span.minutes() == minutes);
        span.ok_or_else(|| DecodeError::unknown("usage interval", minutes))
    }
}

/// Pairs of numbers: the minutes since the previous reading, and the bytes.
impl Proto<pb::StoredUsage> for Readings {
    fn to_proto(&self) -> pb::StoredUsage {
        let mut before = 0;
        let pair = |reading: &Reading| {
            let minutes = reading.minute - before;
            before = reading.minute;
            [minutes.into(), reading.bytes]
        };
        pb::StoredUsage {
            readings: self.iter().flat_map(pair).collect(),
        }
    }

    fn from_proto(message: pb::StoredUsage) -> Result<Self, DecodeError> {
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
}
