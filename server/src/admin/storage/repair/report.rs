//! What `millrace storage repair` prints.

use std::path::PathBuf;

use serde::Serialize;

use crate::admin::table::table;

/// Lost chunks that the text names. The JSON has all.
const CHUNKS_SHOWN: usize = 20;

#[derive(Debug, Default, Serialize)]
pub struct Report {
    pub damaged: bool,
    pub repaired: bool,
    pub log_faults: Vec<String>,
    pub lost_chunks: Vec<LostChunk>,
    /// The streams that lose records or may lose some.
    pub streams: Vec<StreamLoss>,
    /// Where the damaged files are after a repair.
    pub kept_in: Vec<PathBuf>,
}

#[derive(Debug, Serialize)]
pub struct LostChunk {
    pub key: String,
    pub why: String,
}

#[derive(Debug, Serialize)]
pub struct StreamLoss {
    pub basin: String,
    pub stream: String,
    /// Records from this one on are lost, if there were any. The next append gets this number.
    pub next_seq_num: u64,
    /// There may have been more, of which no trace is left.
    pub records_lost_at_least: u64,
}

impl Report {
    pub fn text(&self) -> String {
        if !self.damaged {
            return "nothing to repair: no unflushed chunk is known to be missing or damaged\n".into();
        }
        let mut text = String::new();
        for fault in &self.log_faults {
            text += &format!("log: {fault}\n");
        }
        for LostChunk { key, why } in self.lost_chunks.iter().take(CHUNKS_SHOWN) {
            text += &format!("chunk {key} {why}\n");
        }
        if self.lost_chunks.len() > CHUNKS_SHOWN {
            text += &format!("and {} more chunks\n", self.lost_chunks.len() - CHUNKS_SHOWN);
        }
        if self.streams.is_empty() {
            text += "\nNo records are lost.\n";
        } else {
            let row = |loss: &StreamLoss| {
                let lost = match loss.records_lost_at_least {
                    0 => "unknown".to_owned(),
                    records => format!("at least {records}"),
                };
                vec![
                    loss.basin.clone(),
                    loss.stream.clone(),
                    loss.next_seq_num.to_string(),
                    lost,
                ]
            };
            let rows: Vec<_> = self.streams.iter().map(row).collect();
            text += &format!(
                "\n{}\nEach of these streams loses any records from NEXT SEQ NUM on, including fence, trim and close commands. New \
                 appends reuse their sequence numbers, so tell the writers and readers. Other streams lose nothing.\n",
                table(&["BASIN", "STREAM", "NEXT SEQ NUM", "RECORDS LOST"], &rows, &[2])
            );
        }
        for path in &self.kept_in {
            text += &format!(
                "The original files are kept in {}; delete them when you are done.\n",
                path.display()
            );
        }
        text += if self.repaired {
            "Repaired: the node can start.\n"
        } else {
            "Nothing was changed. Restore the files if you can; otherwise run this again with --accept-data-loss.\n"
        };
        text
    }
}
