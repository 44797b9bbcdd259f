//! The stores, and the records that wait for them.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytesize::ByteSize;
use millrace_api::config::StorageClass;
use millrace_server_base::lifecycle::condition::{
    STORE_LOST, STORE_REFUSES, UNFLUSHED, ZONE_FOREIGN, ZONE_LACKS, ZONE_REFUSES,
};
use millrace_server_stores::express::{ZoneState, ZoneView};
use millrace_wal::read_marker;
use tokio::time::sleep;

use super::Watch;
use super::tracker::Sighting;

/// Time between two reads of the standard store's marker.
const MARKER_INTERVAL: Duration = Duration::from_secs(30);

impl Watch {
    /// An emptied store takes writes like any other, so only a read shows it. Replica stores are watched where they are used.
    pub(super) async fn watch_marker(&self) {
        let Some(wal) = self.of.wals.of_class(StorageClass::Standard) else {
            return;
        };
        let (store, expected) = (wal.stores().remove(0), wal.gens()[0]);
        loop {
            sleep(MARKER_INTERVAL).await;
            if let Ok(marker) = store.once().run(read_marker).await {
                self.is_store_lost
                    .store(marker.is_none_or(|marker| marker.zone_gen != expected), Relaxed);
            }
        }
    }

    pub(super) fn see_stores(&self) -> Vec<Sighting> {
        let refusals = |class| {
            let wal = self.of.wals.of_class(class);
            wal.map(|wal| wal.refusals()).unwrap_or_default()
        };
        let standard = refusals(StorageClass::Standard).into_iter().flatten();
        let standard = standard
            .map(|why| Sighting::new(&STORE_REFUSES, format!("writes to the store are failing: {why}")));
        let mut seen: Vec<_> = standard.collect();
        if self.is_store_lost.load(Relaxed) {
            let why = "the store no longer has this cell's marker (the object `zone`): it was emptied or replaced, \
                       records may be lost, and no node can start on it";
            seen.push(Sighting::new(&STORE_LOST, why.to_owned()));
        }
        if let Some(express) = &self.of.express {
            let mut refusals = refusals(StorageClass::Express).into_iter();
            let accept = match self.of.control {
                Some(_) => "`millrace cluster zones replace",
                None => "start once with `--express-replace",
            };
            let zones = express.views().into_iter();
            seen.extend(zones.filter_map(|zone| see_zone(&zone, refusals.next().flatten(), accept)));
        }
        seen.extend(self.see_unflushed());
        seen
    }

    fn see_unflushed(&self) -> Vec<Sighting> {
        let owned = self.of.channels.owned();
        let waiting = owned.iter().map(|(channel, owned)| {
            let bytes = owned.stats.unflushed_bytes.load(Relaxed);
            (*channel, bytes)
        });
        let much = waiting.filter(|(_, bytes)| *bytes > self.unflushed_bytes_max / 2);
        let sightings = much.map(|(channel, bytes)| {
            let (bytes, max) = (ByteSize::b(bytes), ByteSize::b(self.unflushed_bytes_max));
            let why = format!(
                "channel {channel} has {bytes} of unflushed records and rejects appends at {max}; check \
                 that the store is not slow and that the cluster has a leader"
            );
            Sighting::new(&UNFLUSHED, why).of(channel.0.into())
        });
        sightings.collect()
    }
}

/// `refusal`: what the last creates in the zone failed with. `accept`: how another store is put in its place, up to the
/// number.
fn see_zone(zone: &ZoneView, refusal: Option<String>, accept: &str) -> Option<Sighting> {
    let number = zone.number;
    let (rule, why) = match (&zone.state, refusal) {
        (ZoneState::Unknown, _) => return None,
        (ZoneState::Blank, _) => {
            let remedy = format!("restore the previous store, or accept this one: {accept} {number}`");
            (&ZONE_FOREIGN, format!("is blank and is not in use; {remedy}"))
        }
        (ZoneState::Foreign(why), _) => {
            let remedy = format!("restore the previous store, or accept an empty one: {accept} {number}`");
            (&ZONE_FOREIGN, format!("is not in use ({why}); {remedy}"))
        }
        (ZoneState::Dark(why), _) => (&ZONE_REFUSES, format!("is unreachable: {why}")),
        (ZoneState::Ok, Some(why)) => (&ZONE_REFUSES, format!("is failing writes: {why}")),
        (ZoneState::Ok, None) if zone.backlog > 0 => (
            &ZONE_LACKS,
            match zone.backlog {
                1 => "is missing 1 object that the others have".to_owned(),
                backlog => format!("is missing {backlog} objects that the others have"),
            },
        ),
        (ZoneState::Ok, None) => return None,
    };
    Some(Sighting {
        of: number.into(),
        amount: zone.backlog,
        ..Sighting::new(rule, format!("replica store {number} {why}"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seen(state: ZoneState, refusal: Option<&str>, backlog: u64) -> Option<(&'static str, u64, String)> {
        let zone = ZoneView {
            number: 2,
            store: String::new(),
            zone_gen: None,
            state,
            lagging_bytes: 0,
            backlog,
            repaired: 0,
        };
        let seen = see_zone(&zone, refusal.map(str::to_owned), "`replace")?;
        Some((seen.rule.name, seen.of, seen.why))
    }

    #[test]
    fn a_zone_is_as_it_should_be_only_if_it_takes_objects_and_has_all() {
        assert_eq!(seen(ZoneState::Ok, None, 0), None);
        assert_eq!(seen(ZoneState::Unknown, None, 0), None, "nobody has looked yet");
        let lacks = (
            "zone_lacks",
            2,
            "replica store 2 is missing 5 objects that the others have".to_owned(),
        );
        assert_eq!(seen(ZoneState::Ok, None, 5), Some(lacks));
        let full = (
            "zone_refuses",
            2,
            "replica store 2 is failing writes: no room".to_owned(),
        );
        assert_eq!(seen(ZoneState::Ok, Some("no room"), 5), Some(full));
        let dark = (
            "zone_refuses",
            2,
            "replica store 2 is unreachable: refused".to_owned(),
        );
        assert_eq!(
            seen(ZoneState::Dark("refused".into()), Some("no room"), 0),
            Some(dark)
        );
        for other in [ZoneState::Blank, ZoneState::Foreign("another cell's".into())] {
            let (rule, _, why) = seen(other, Some("not verified"), 0).expect("a condition");
            assert_eq!(rule, "zone_foreign");
            assert!(why.ends_with("`replace 2`"), "{why}");
        }
    }
}
