//! Whether a node serves: an append through it, and a read of that.

use millrace_client::{Basin, Batch, Error, ReadOptions, StreamConfig};

/// Through the node of this number, which `basin` leads to.
///
/// # Errors
/// Why it does not serve, which may pass. [`Error::Corrupt`] if it does and the record is not there: that is wrong for
/// good, whatever the next probe finds.
pub async fn probe(basin: &Basin, node: u64) -> Result<(), Error> {
    let stream = basin.stream("probe")?;
    stream.ensure(StreamConfig::default()).await?;
    let appended = stream.append(Batch::new([format!("node {node}")])?).await?;
    let seq_num = appended.start.seq_num;
    let is_there = match stream.read(ReadOptions::from_seq_num(seq_num).count(1)).await {
        Ok(batch) => batch.records().iter().any(|record| record.seq_num == seq_num),
        Err(Error::PastTail { .. }) => false,
        Err(error) => return Err(error),
    };
    if is_there {
        Ok(())
    } else {
        Err(Error::Corrupt(
            format!("record {seq_num} was acknowledged and is not there").into(),
        ))
    }
}
