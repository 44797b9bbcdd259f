//! Whether clients can use their streams. Time in which they cannot does not count toward a TTL.

use millrace_api::config::StorageClass;
use millrace_metadata::query::ChannelRecord;
use millrace_raft::group::Meta;
use millrace_server_channel::peer::channels::Channels;
use millrace_server_channel::wals::Wals;

/// A check that is cheap enough to repeat often. A nearly full disk passes it, because expiry is what frees space.
pub fn check(meta: Meta, channels: Channels, wals: Wals) -> impl FnMut() -> bool {
    let (changes, mut served_at) = (meta.channels_changed(), None);
    move || {
        let version = *changes.borrow();
        if served_at != Some(version) {
            let is_served = meta
                .state()
                .channels()
                .is_ok_and(|all| !all.iter().any(ChannelRecord::is_unserved));
            served_at = is_served.then_some(version);
        }
        let is_unwritable = |class: StorageClass| {
            let refusals = wals.of_class(class).map(|wal| wal.refusals()).unwrap_or_default();
            2 * refusals.iter().flatten().count() > refusals.len()
                && channels
                    .owned_epochs()
                    .iter()
                    .any(|(channel, _)| wals.class(*channel).is_ok_and(|it| it == class))
        };
        served_at.is_some()
            && channels.may_answer()
            && !is_unwritable(StorageClass::Standard)
            && !is_unwritable(StorageClass::Express)
    }
}
