//! Whether clients can use their streams. Time in which they cannot does not count toward a TTL.

use millrace_api::config::StorageClass;
use millrace_metadata::query::ChannelRecord;
use millrace_raft::group::Meta;
use millrace_server_base::ttl::{Availability, FailingStores};
use millrace_server_channel::peer::channels::Channels;
use millrace_server_channel::wals::Wals;

/// A check that is cheap enough to repeat often. A full disk or bucket passes it, because expiry is what frees space.
pub fn check(meta: Meta, channels: Channels, wals: Wals) -> impl Fn() -> Availability {
    move || {
        let is_down = |class| wals.of_class(class).is_some_and(|wal| wal.is_down());
        let failing = FailingStores {
            standard: is_down(StorageClass::Standard),
            express: is_down(StorageClass::Express),
        };
        let owned = channels.owned();
        let is_usable = |channel: &ChannelRecord| {
            let is_stuck = failing.contains(channel.class) && owned.contains_key(&channel.channel);
            !is_stuck && !channel.is_unserved()
        };
        let all = meta.state().cached_channels();
        Availability {
            is_serving: channels.may_answer(),
            has_all_channels: all.is_ok_and(|all| all.iter().all(is_usable)),
            failing,
        }
    }
}
