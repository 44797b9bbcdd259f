//! What is kept of appends is what was appended (A3): none is counted twice, and none is missing while its owner lives.

use std::collections::BTreeSet;

use anyhow::ensure;
use millrace_api::config::StorageClass;
use millrace_metadata::query::ChannelRecord;
use millrace_raft::group::Meta;
use millrace_server_base::usage::counter::Counter;

use crate::tenants::usage::Appends;

#[derive(Default)]
pub struct Usage {
    /// Channels with their epochs, since somebody appended.
    epochs: BTreeSet<(u32, u64)>,
}

impl Usage {
    pub fn check(
        &mut self,
        newest: &Meta,
        channels: &[ChannelRecord],
        appends: &Appends,
    ) -> anyhow::Result<()> {
        let (_, most) = appends.range();
        if most > 0 {
            let epochs = channels
                .iter()
                .map(|channel| (channel.channel.0, channel.epoch.0));
            self.epochs.extend(epochs);
        }
        let kept = kept(newest)?;
        ensure!(
            kept <= most,
            "A3: {kept} appends are counted, and {most} were made at most"
        );
        Ok(())
    }

    /// To be called when everything was reported. `no_life_was_lost`: no process has ended since the first append.
    pub fn check_end(&self, newest: &Meta, appends: &Appends, no_life_was_lost: bool) -> anyhow::Result<()> {
        let channels: BTreeSet<_> = self.epochs.iter().map(|(channel, _)| channel).collect();
        let (least, _) = appends.range();
        let kept = kept(newest)?;
        ensure!(
            kept >= least || !no_life_was_lost || channels.len() < self.epochs.len(),
            "A3: {kept} appends are counted, and {least} were acknowledged"
        );
        Ok(())
    }
}

fn kept(newest: &Meta) -> anyhow::Result<u64> {
    let rows = newest.state().usage(Some(&Appends::basin()), 0..u32::MAX)?;
    let classes = [StorageClass::Standard, StorageClass::Express];
    let counts = rows
        .iter()
        .flat_map(|(_, row)| classes.map(|class| row.counts.get(Counter::appends(class).number())));
    Ok(counts.sum())
}
