//! The records that `millrace append` refuses before it sends them, most because the server would.
//!
//! The check for timestamps needs `get-stream-config`. Quotas and the permissions for commands are not checked in
//! advance.

use anyhow::{Result, bail, ensure};
use millrace_api::command::{Command, close_record};
use millrace_api::name::FencingToken;
use millrace_api::position::SeqNum;
use millrace_api::proto::AppendRecord;
use serde_json::value::RawValue;

/// Sees the records of one pass over the input, in order.
#[derive(Clone, Default)]
pub struct Rules {
    pub requires_json: bool,
    pub requires_timestamps: bool,
    allows_commands: bool,
    /// That of the next record, if the append is conditional.
    seq_num: Option<SeqNum>,
    fencing_token: Option<FencingToken>,
    is_fenced_out: bool,
    is_closed: bool,
}

impl Rules {
    pub fn new(allows_commands: bool, seq_num: Option<SeqNum>, fencing_token: Option<FencingToken>) -> Self {
        Self {
            allows_commands,
            seq_num,
            fencing_token,
            ..Self::default()
        }
    }

    /// Call it before the first record of each batch.
    pub fn check_batch(&self) -> Result<()> {
        ensure!(
            !self.is_fenced_out,
            "an earlier fence command replaces the token of --fencing-token; append what follows it with the new token"
        );
        Ok(())
    }

    /// `old_seq_num` is the number that the record had where it was read.
    pub fn check(&mut self, record: &AppendRecord, old_seq_num: Option<SeqNum>) -> Result<()> {
        let closes = is_close(record);
        let headers = record.headers.iter().map(|it| (&it.name[..], &it.value[..]));
        let command = if closes {
            None
        } else {
            Command::of(headers, &record.body)?
        };
        if closes || command.is_some() {
            ensure!(
                self.allows_commands,
                "this record would fence, trim or close the stream; pass --commands to allow that"
            );
        } else if self.requires_json
            && let Err(error) = serde_json::from_slice::<&RawValue>(&record.body)
        {
            let why = error.to_string().replace(" at line 1 column ", " at column ");
            bail!("the stream's type is application/json, but this body is not one JSON value: {why}");
        }
        ensure!(
            !self.requires_timestamps || record.timestamp.is_some(),
            "the stream requires a timestamp on every record"
        );
        match command {
            Some(Command::Trim(_)) => ensure!(
                old_seq_num.is_none() || old_seq_num == self.seq_num,
                "this trim command could delete the wrong records, because they get new sequence numbers; leave out \
                 --commands when reading, or use `millrace copy`"
            ),
            _ if self.is_closed => {
                bail!("an earlier line closes the stream, so only trim commands can follow")
            }
            Some(Command::Fence(token)) => {
                self.is_fenced_out = self.fencing_token.as_ref().is_some_and(|own| *own != token);
            }
            None => self.is_closed = closes,
        }
        self.seq_num = self.seq_num.map(|it| it.saturating_add(1));
        Ok(())
    }
}

pub fn is_close(record: &AppendRecord) -> bool {
    record.body.is_empty() && record.headers == close_record().headers
}
