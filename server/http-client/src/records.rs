//! Cuts and renumbers the batches that a read returns.

use millrace_api::command::{Command, StoredCommand};
use millrace_api::position::SeqNum;
use millrace_api::proto::SequencedRecord;

/// How many records at the front of a batch are consecutive and before `end`. A `close` command ends them, as it must
/// end an append.
pub fn consecutive(records: &[SequencedRecord], end: SeqNum) -> usize {
    let first = records.first().map_or(0, |record| record.seq_num);
    let numbered = records.iter().zip(first..end);
    let count = numbered
        .take_while(|(record, number)| record.seq_num == *number)
        .count();
    let is_close = |record| StoredCommand::of(record) == Some(StoredCommand::Close);
    records[..count]
        .iter()
        .position(is_close)
        .map_or(count, |at| at + 1)
}

/// The point to which this record trims its stream, if it is a trim command.
pub fn trim_point(record: &SequencedRecord) -> Option<SeqNum> {
    let headers = record
        .headers
        .iter()
        .map(|header| (&header.name[..], &header.value[..]));
    match Command::of(headers, &record.body) {
        Ok(Some(Command::Trim(point))) => Some(point.min(record.seq_num.saturating_add(1))),
        _ => None,
    }
}

/// Lowers the record's number by `offset`, and the number in a trim command with it.
pub fn renumber(record: &mut SequencedRecord, offset: u64) {
    if offset == 0 {
        return;
    }
    if let Some(point) = trim_point(record) {
        record.body = Command::Trim(point.saturating_sub(offset)).to_record().body;
    }
    record.seq_num = record.seq_num.saturating_sub(offset);
}

#[cfg(test)]
mod tests {
    use millrace_api::proto::{AppendRecord, Header};

    use super::*;

    fn record(seq_num: u64, header: (&'static str, &'static str), body: &'static str) -> SequencedRecord {
        SequencedRecord {
            seq_num,
            timestamp: 0,
            headers: vec![Header {
                name: header.0.into(),
                value: header.1.into(),
            }],
            body: body.into(),
        }
    }

    fn numbered(numbers: &[u64]) -> Vec<SequencedRecord> {
        numbers
            .iter()
            .map(|number| record(*number, ("a", "b"), "c"))
            .collect()
    }

    fn trim(seq_num: u64, point: u64) -> SequencedRecord {
        let AppendRecord { headers, body, .. } = Command::Trim(point).to_record();
        SequencedRecord {
            seq_num,
            timestamp: 0,
            headers,
            body,
        }
    }

    #[test]
    fn a_batch_is_cut_at_a_gap_at_the_end_or_after_a_close() {
        let closed = [trim(3, 0), record(4, ("", "close"), ""), trim(5, 0)];
        assert_eq!((consecutive(&closed, 9), consecutive(&closed, 4)), (2, 1));
        assert_eq!(consecutive(&numbered(&[3, 4, 6]), 9), 2);
        assert_eq!(consecutive(&numbered(&[3, 4, 5]), 4), 1);
        assert_eq!(consecutive(&numbered(&[3, 4, 5]), 2), 0);
        assert_eq!(consecutive(&[], 9), 0);
    }

    #[test]
    fn renumbering_moves_trim_points_with_the_records() {
        for (point, expected) in [(3, 0), (12, 2), (u64::MAX, 6)] {
            let mut record = trim(15, point);
            renumber(&mut record, 10);
            assert_eq!(record, trim(5, expected));
        }
        let mut kept = trim(15, u64::MAX);
        renumber(&mut kept, 0);
        assert_eq!(kept, trim(15, u64::MAX));
    }
}
