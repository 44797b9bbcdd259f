//! A hash of a stream's records with their timestamps and headers, which histories leave out.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::Range;

use millrace_client::{Basin, Error, ReadOptions};

use crate::workload::Track;

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Digest {
    stream: String,
    records: Range<u64>,
    hash: u64,
}

impl Digest {
    /// Hashes the records from the track's trim point to its current tail.
    pub async fn of(basin: &Basin, track: &Track) -> Result<Self, Error> {
        let tail = basin.stream(&track.stream)?.check_tail().await?;
        Self::read(basin, &track.stream, track.first()..tail.seq_num).await
    }

    /// Reads the same records again, without retries, and says what is wrong.
    pub async fn check(&self, basin: &Basin) -> Result<(), String> {
        let Self { stream, records, .. } = self;
        match Self::read(basin, stream, records.clone()).await {
            Ok(again) if again == *self => Ok(()),
            Ok(_) => Err(format!("{stream}: records {records:?} have changed")),
            Err(error) => Err(format!("{stream}: failed to read records {records:?}: {error}")),
        }
    }

    async fn read(basin: &Basin, name: &str, records: Range<u64>) -> Result<Self, Error> {
        let (stream, mut hasher, mut next) = (basin.stream(name)?, DefaultHasher::new(), records.start);
        while next < records.end {
            let from = next;
            let batch = stream.read(ReadOptions::from_seq_num(from)).await?;
            for record in batch.into_iter().filter(|record| record.seq_num < records.end) {
                (record.seq_num, record.timestamp, &record.body).hash(&mut hasher);
                for header in &record.headers {
                    (&header.name, &header.value).hash(&mut hasher);
                }
                next = record.seq_num + 1;
            }
            if next == from {
                return Err(Error::Corrupt(format!("record {from} is missing").into()));
            }
        }
        Ok(Self {
            stream: name.to_owned(),
            records,
            hash: hasher.finish(),
        })
    }
}
