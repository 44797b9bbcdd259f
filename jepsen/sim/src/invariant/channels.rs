//! A channel's row stays, and its counters never go back, so no name is drawn twice. A retired channel has no owner, no
//! stream and an open heir, and is reopened before another one is created (R1).

use anyhow::{Context, ensure};
use millrace_metadata::query::{ChannelRecord, View, heir};

#[derive(Default)]
pub struct Channels {
    /// The newest state that was looked at, and its applied index.
    before: (u64, Vec<ChannelRecord>),
}

impl Channels {
    pub fn check(&mut self, view: &View<'_>) -> anyhow::Result<()> {
        let (index, all) = (view.applied_index()?, view.channels()?);
        if index < self.before.0 {
            return Ok(());
        }
        let (_, before) = std::mem::replace(&mut self.before, (index, all.clone()));
        follows(&before, &all)?;
        for channel in all.iter().filter(|it| it.phase.is_retired()) {
            let id = channel.channel;
            ensure!(
                channel.owner.is_none(),
                "R1: channel {id} is retired, and has an owner"
            );
            ensure!(
                view.open_streamlets_count(id)? == 0,
                "R1: channel {id} is retired, and a stream is open on it"
            );
            ensure!(
                heir(&all, id).is_some(),
                "R1: channel {id} is retired, and has no heir"
            );
        }
        Ok(())
    }
}

fn follows(before: &[ChannelRecord], now: &[ChannelRecord]) -> anyhow::Result<()> {
    let counters = |it: &ChannelRecord| [it.epoch.0, it.flush_seq.0, it.merge_seq.0, it.pack_seq.0];
    for was in before {
        let id = was.channel;
        let is = now.iter().find(|it| it.channel == id);
        let is = is.with_context(|| format!("R1: channel {id} has no row any more"))?;
        let (earlier, later) = (counters(was), counters(is));
        ensure!(
            earlier
                .iter()
                .zip(&later)
                .all(|(earlier, later)| earlier <= later),
            "R1: the epoch and counters of channel {id} went from {earlier:?} back to {later:?}"
        );
        let is_spare = is.phase.is_retired() && is == was;
        let is_new = |it: &&ChannelRecord| before.iter().all(|known| known.channel != it.channel);
        let created = now
            .iter()
            .filter(is_new)
            .find(|it| is_spare && it.class == is.class);
        ensure!(
            created.is_none(),
            "R1: a channel was created while channel {id} was retired"
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use millrace_api::id::ChannelId;
    use millrace_metadata::query::ChannelPhase;

    use super::*;
    use crate::invariant::replica::Replica;

    #[test]
    fn a_row_that_goes_or_goes_back_is_found() {
        let mut replica = Replica::new();
        let fresh = [replica.channel()];
        replica.assign(1);
        let owned = [replica.channel()];
        follows(&fresh, &owned).unwrap();
        assert!(follows(&owned, &fresh).is_err());
        assert!(follows(&owned, &[]).is_err());
    }

    #[test]
    fn a_channel_that_is_created_beside_a_retired_one_is_found() {
        let open = Replica::new().channel();
        let retired = ChannelRecord {
            phase: ChannelPhase::Retired { pinned: false },
            ..open.clone()
        };
        let created = ChannelRecord {
            channel: ChannelId(2),
            ..open.clone()
        };
        let before = [retired.clone()];
        follows(&before, &[open, created.clone()]).unwrap();
        assert!(follows(&before, &[retired, created]).is_err());
    }
}
