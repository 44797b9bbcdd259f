//! Usage reports and rows.

use millrace_api::id::Incarnation;
use millrace_api::name::BasinName;

use super::{DecodeError, Proto, from_proto};
use crate::pb::{self, record_usage};
use crate::record::usage::{Accrual, Counts, Holder, Reading, Readings, ReportsRow, Span, UsageRow};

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
        let triple = |it: Accrual| {
            [
                it.second.into(),
                it.byte_seconds as u64,
                (it.byte_seconds >> 64) as u64,
            ]
        };
        pb::StoredUsage {
            readings: self.iter().flat_map(pair).collect(),
            accruals: self.iter().filter_map(|it| it.accrual).flat_map(triple).collect(),
        }
    }

    fn from_proto(message: pb::StoredUsage) -> Result<Self, DecodeError> {
        let unknown = || DecodeError::unknown("readings", format_args!("{:?}", message.readings));
        let (pairs, rest) = message.readings.as_chunks::<2>();
        if ![0, 3 * pairs.len()].contains(&message.accruals.len()) {
            return Err(unknown());
        }
        let mut accruals = message.accruals.as_chunks::<3>().0.iter();
        let mut minute = 0u32;
        let reading = |[behind, bytes]: &[u64; 2]| {
            minute = minute.checked_add(u32::try_from(*behind).ok()?)?;
            let accrual = match accruals.next() {
                Some([second @ 0..60, low, high]) => Some(Accrual {
                    second: *second as u32,
                    byte_seconds: (u128::from(*high) << 64) | u128::from(*low),
                }),
                Some(_) => return None,
                None => None,
            };
            Some(Reading {
                minute,
                bytes: *bytes,
                accrual,
            })
        };
        let readings: Option<Vec<_>> = pairs.iter().map(reading).collect();
        let readings = readings.filter(|_| rest.is_empty()).and_then(Readings::new);
        readings.ok_or_else(unknown)
    }
}
