//! The rules for what a reader over S2S may be sent.
//!
//! Clients take a tail as the promise that they have everything below it, and continue from there when the session
//! breaks. So a tail is wrong if no state of the stream had it, and also if the reader still lacks records.

use std::collections::BTreeMap;

use millrace_api::proto::{ReadBatch, SequencedRecord, StreamPosition};
use millrace_api::s2s::Frame;
use millrace_client::{SeqNum, Timestamp};
use prost::Message;

/// Looks at the frames of one session on a stream of which nothing is trimmed.
#[derive(Debug)]
pub struct Judge {
    /// The record that is due.
    next: SeqNum,
    /// Of the record before it.
    timestamp: Option<Timestamp>,
    /// Tails that were told, and the timestamps of the records before them, which are still to come.
    told: BTreeMap<SeqNum, Timestamp>,
    caught_up: bool,
    over: bool,
}

impl Judge {
    /// The session begins at the record `from`.
    pub fn new(from: SeqNum) -> Self {
        Self {
            next: from,
            timestamp: None,
            told: BTreeMap::new(),
            caught_up: false,
            over: false,
        }
    }

    /// Whether the last frame said that there is nothing behind it.
    pub fn is_caught_up(&self) -> bool {
        self.caught_up
    }

    /// What the frame says; `None` if it is the terminal one.
    ///
    /// # Errors
    /// What is wrong with it.
    pub fn take(&mut self, frame: Frame) -> Result<Option<ReadBatch>, String> {
        if self.over {
            return Err("a frame comes behind the terminal one".into());
        }
        let message = match frame {
            Frame::Message(message) => message,
            Frame::Terminal { status, body } => {
                self.over = true;
                let told = serde_json::from_slice::<serde_json::Value>(&body);
                return if told.is_ok_and(|told| told.is_object()) && status >= 400 {
                    Ok(None)
                } else {
                    Err(format!(
                        "a terminal frame that tells no failure, but {status}, {body:?}"
                    ))
                };
            }
        };
        let batch =
            ReadBatch::decode(message).map_err(|error| format!("a frame that is no batch: {error}"))?;
        for record in &batch.records {
            self.record(record)?;
        }
        self.caught_up = batch.tail.is_some_and(|tail| tail.seq_num == self.next);
        match batch.tail {
            Some(tail) => self.tail(tail, batch.records.is_empty())?,
            None if batch.records.is_empty() => {
                return Err("a frame with neither records nor a tail".into());
            }
            None => {}
        }
        Ok(Some(batch))
    }

    fn record(&mut self, record: &SequencedRecord) -> Result<(), String> {
        let (seq_num, timestamp) = (record.seq_num, record.timestamp);
        if seq_num != self.next {
            return Err(format!("record {} is due, and {seq_num} comes", self.next));
        }
        if self.timestamp.is_some_and(|before| timestamp < before) {
            return Err(format!("the timestamp of record {seq_num} falls"));
        }
        (self.next, self.timestamp) = (seq_num + 1, Some(timestamp));
        match self.told.remove(&self.next) {
            Some(told) if told != timestamp => Err(no_state(self.next, told)),
            _ => Ok(()),
        }
    }

    fn tail(&mut self, tail: StreamPosition, is_heartbeat: bool) -> Result<(), String> {
        let StreamPosition { seq_num, timestamp } = tail;
        if seq_num < self.next {
            return Err(format!(
                "the tail {seq_num} is told behind record {}",
                self.next - 1
            ));
        }
        if seq_num > self.next {
            self.told.insert(seq_num, timestamp);
            return if is_heartbeat {
                Err(format!(
                    "a heartbeat tells {seq_num}, and record {} is owed",
                    self.next
                ))
            } else {
                Ok(())
            };
        }
        match self.timestamp {
            Some(before) if before != timestamp => Err(no_state(seq_num, timestamp)),
            _ => Ok(()),
        }
    }
}

fn no_state(seq_num: SeqNum, timestamp: Timestamp) -> String {
    format!("no state of the stream had the tail {seq_num} at {timestamp}")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A frame with these records, each at ten times its number, and a tail.
    fn frame(seq_nums: std::ops::Range<u64>, tail: Option<(u64, u64)>) -> Frame {
        let records = seq_nums.map(|seq_num| SequencedRecord {
            seq_num,
            timestamp: seq_num * 10,
            ..Default::default()
        });
        let batch = ReadBatch {
            records: records.collect(),
            tail: tail.map(|(seq_num, timestamp)| StreamPosition { seq_num, timestamp }),
        };
        Frame::Message(batch.encode_to_vec().into())
    }

    fn terminal(status: u16, body: &'static str) -> Frame {
        let body = body.into();
        Frame::Terminal { status, body }
    }

    /// What is wrong with the last of these, if all before it are right.
    fn last(frames: impl IntoIterator<Item = Frame>) -> Option<String> {
        let mut judge = Judge::new(3);
        let mut found = None;
        for frame in frames {
            assert_eq!(found, None);
            found = judge.take(frame).err();
        }
        found
    }

    #[test]
    fn a_session_as_it_should_be_is_not_found_fault_with() {
        let session = [
            frame(3..5, None),
            frame(5..6, Some((6, 50))),
            frame(0..0, Some((6, 50))),
            // There is more already.
            frame(6..8, Some((9, 80))),
            frame(8..9, Some((9, 80))),
            terminal(503, "{\"code\": \"server_draining\"}"),
        ];
        assert_eq!(last(session), None);
        assert_eq!(
            last([frame(0..0, Some((3, 7)))]),
            None,
            "at the tail from the start"
        );
    }

    #[test]
    fn whatever_no_client_could_live_with_is_found() {
        let bad = [
            ("neither", vec![frame(0..0, None)]),
            ("is due", vec![frame(4..5, None)]),
            ("is due", vec![frame(3..5, None), frame(4..6, None)]),
            (
                "behind record 4",
                vec![frame(3..5, None), frame(0..0, Some((4, 30)))],
            ),
            ("behind record 4", vec![frame(3..5, Some((4, 30)))]),
            ("is owed", vec![frame(0..0, Some((5, 40)))]),
            ("no state", vec![frame(3..5, Some((5, 41)))]),
            ("no state", vec![frame(3..5, Some((6, 51))), frame(5..6, None)]),
            (
                "behind the terminal",
                vec![terminal(500, "{}"), frame(3..4, None)],
            ),
            ("no failure", vec![terminal(200, "{}")]),
            ("no failure", vec![terminal(500, "oops")]),
            ("no batch", vec![Frame::Message("oops".into())]),
        ];
        for (text, frames) in bad {
            let found = last(frames).unwrap_or_default();
            assert!(found.contains(text), "{text}: {found:?}");
        }
    }

    #[test]
    fn a_timestamp_that_falls_is_found() {
        let mut judge = Judge::new(3);
        judge.timestamp = Some(31);
        assert!(judge.take(frame(3..4, None)).is_err());
    }
}
