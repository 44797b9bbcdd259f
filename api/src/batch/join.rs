//! Joins appends that a session has sent together, so that they share one frame.

use bytes::BytesMut;

use super::{AppendBatch, Form, RecordSpan};

impl AppendBatch {
    /// Whether nothing but its records decides what becomes of it. All records of such batches get the same timestamp.
    pub fn is_joinable(&self) -> bool {
        self.form == Form::Clear
            && self.durable.is_none()
            && self.match_seq_num.is_none()
            && self.fencing_token.is_none()
            && !self.has_commands()
            && self.timestamps().all(|timestamp| timestamp.is_none())
    }

    /// This batch and the `later` ones as one. All are [joinable](Self::is_joinable), and together within a batch's limits.
    pub fn join<'a>(&mut self, later: impl Iterator<Item = &'a Self> + Clone) {
        let later_len: usize = later.clone().map(|batch| batch.input.len()).sum();
        let mut input = BytesMut::with_capacity(self.input.len() + later_len);
        input.extend_from_slice(&self.input);
        self.records.reserve_exact(later.clone().map(Self::len).sum());
        for batch in later {
            let offset = input.len() as u32;
            self.records.extend(batch.records.iter().map(|span| RecordSpan {
                headers_start: span.headers_start + offset,
                body_start: span.body_start + offset,
                ..*span
            }));
            input.extend_from_slice(&batch.input);
            self.metered_bytes += batch.metered_bytes;
            self.encoded_len_max += batch.encoded_len_max;
            self.joined += batch.appends();
        }
        self.input = input.freeze();
    }

    /// How many appends of a client it stands for.
    pub fn appends(&self) -> u16 {
        1 + self.joined
    }
}
