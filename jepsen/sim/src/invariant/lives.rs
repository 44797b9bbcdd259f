//! A stream loses its name only when it is deleted and no owner serves it, a source counts exactly its forks, and a
//! row has no producer's request without its records (L1).

use anyhow::ensure;
use millrace_metadata::query::View;

/// More than a run has.
const STREAMS_MAX: usize = 1000;

pub fn check(view: &View<'_>) -> anyhow::Result<()> {
    let streams = view.streams_after(None, STREAMS_MAX)?;
    for stream in &streams {
        let (id, name) = (stream.id, &stream.name);
        let forks = streams.iter().filter(|it| it.fork_of == Some(id)).count() as u64;
        ensure!(
            forks == stream.forks,
            "L1: stream {name} ({id}) has {forks} forks, and counts {}",
            stream.forks
        );
        if view
            .stream(stream.basin, name)?
            .is_none_or(|holder| holder.id != id)
        {
            let channel = stream
                .open
                .map(|open| view.channel(open.channel))
                .transpose()?
                .flatten();
            let served_in = channel.filter(|it| it.owner.is_some()).map(|it| it.epoch);
            let is_over = stream
                .deletion
                .is_some_and(|it| served_in != Some(it.channel_epoch));
            ensure!(
                is_over && forks == 0,
                "L1: stream {name} ({id}) has lost its name too early"
            );
        }
        let producers = view.producers(id)?.unwrap_or_default();
        ensure!(
            producers.entries.iter().all(|it| it.end <= stream.tail.seq_num),
            "L1: the producers of stream {name} ({id}) are ahead of its records"
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariant::replica::Replica;

    #[test]
    fn a_wrong_count_of_forks_is_found() {
        let mut replica = Replica::new();
        check(&replica.view()).unwrap();
        replica.forge(|stream| stream.forks = 1);
        assert!(check(&replica.view()).is_err());
    }
}
