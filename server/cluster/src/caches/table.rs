//! The caches that the leader has heard in its term. It knows no clock.

use std::collections::BTreeMap;
use std::time::Duration;

use millrace_api::id::NodeId;
use millrace_server_channel::peer::pb;
use tokio::time::Instant;

/// Caches in one availability zone, and in all of them.
const PER_ZONE_MAX: usize = 64;
const CACHES_MAX: usize = 256;
/// Bytes of an address, which every answer to a heartbeat repeats.
const ADDRESS_LEN_MAX: usize = 300;

/// A cache's last announcement.
#[derive(Debug, Clone)]
pub struct Heard {
    pub cache: NodeId,
    pub said: pb::AnnounceRequest,
    /// It reads this cell's stores, so nodes are told of it.
    pub in_use: bool,
}

pub(super) struct Table {
    ttl: Duration,
    /// The latest term in which this node has led, and when it was first seen to.
    led: Option<(u64, Instant)>,
    caches: BTreeMap<NodeId, (Heard, Instant)>,
}

impl Table {
    pub(super) fn new(ttl: Duration) -> Self {
        Self {
            ttl,
            led: None,
            caches: BTreeMap::new(),
        }
    }

    /// Notes an announcement, or says why not.
    pub(super) fn note(&mut self, heard: Heard, term: u64, now: Instant) -> Result<(), String> {
        self.advance(term, now);
        let said = &heard.said;
        if said.address.is_empty() || said.address.len() > ADDRESS_LEN_MAX {
            return Err(format!(
                "the address of a cache must have 1 to {ADDRESS_LEN_MAX} bytes"
            ));
        }
        match self.caches.get(&heard.cache) {
            // An announcement that its goodbye has overtaken.
            Some((known, _)) if known.said.leaving => return Ok(()),
            Some(_) => {}
            None if said.leaving => return Ok(()),
            None => {
                // Its predecessor was killed, or has left.
                self.caches
                    .retain(|_, (known, _)| known.said.address != said.address);
                let in_zone = self
                    .caches
                    .values()
                    .filter(|(known, _)| known.said.zone == said.zone);
                if in_zone.count() >= PER_ZONE_MAX || self.caches.len() >= CACHES_MAX {
                    return Err(format!(
                        "too many caches: a cluster takes {PER_ZONE_MAX} in each availability zone and \
                         {CACHES_MAX} in all; run fewer, larger ones"
                    ));
                }
            }
        }
        self.caches.insert(heard.cache, (heard, now));
        Ok(())
    }

    /// The caches that the nodes of a zone are to use, and whether every cache has had the time to be heard.
    pub(super) fn of_zone(&mut self, zone: &str, term: u64, now: Instant) -> (Vec<pb::CacheAddress>, bool) {
        let since = self.advance(term, now);
        let heard = self.caches.values().map(|(heard, _)| heard);
        let used = heard.filter(|heard| heard.in_use && heard.said.zone == zone);
        let named = used.map(|heard| pb::CacheAddress {
            node: heard.cache.0,
            address: heard.said.address.clone(),
            express: heard.said.express,
        });
        (named.collect(), now.duration_since(since) >= self.ttl)
    }

    /// All that have not left.
    pub(super) fn all(&mut self, term: u64, now: Instant) -> Vec<Heard> {
        self.advance(term, now);
        let heard = self.caches.values().map(|(heard, _)| heard);
        heard.filter(|heard| !heard.said.leaving).cloned().collect()
    }

    /// Drops silent caches. Returns since when this node has led.
    fn advance(&mut self, term: u64, now: Instant) -> Instant {
        let ttl = self.ttl;
        self.caches.retain(|_, (_, at)| now.duration_since(*at) < ttl);
        match self.led {
            Some((known, since)) if known >= term => since,
            _ => {
                self.led = Some((term, now));
                now
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TTL: Duration = Duration::from_secs(6);

    fn heard(cache: u64, zone: &str) -> Heard {
        Heard {
            cache: NodeId(cache),
            said: pb::AnnounceRequest {
                zone: zone.into(),
                address: format!("cache-{cache}:9080"),
                ..pb::AnnounceRequest::default()
            },
            in_use: true,
        }
    }

    fn named(table: &mut Table, term: u64, now: Instant) -> (Vec<u64>, bool) {
        let (caches, complete) = table.of_zone("a", term, now);
        (caches.iter().map(|cache| cache.node).collect(), complete)
    }

    #[test]
    fn a_zone_is_told_of_its_caches_that_are_in_use_and_not_silent() {
        let (mut table, start) = (Table::new(TTL), Instant::now());
        let unused = Heard {
            in_use: false,
            ..heard(3, "a")
        };
        for heard in [heard(1, "a"), heard(2, "b"), unused] {
            table.note(heard, 1, start).unwrap();
        }
        assert_eq!(named(&mut table, 1, start), (vec![1], false));
        assert_eq!(table.all(1, start).len(), 3);
        table.note(heard(4, "a"), 1, start + TTL / 2).unwrap();
        assert_eq!(named(&mut table, 1, start + TTL), (vec![4], true));
        assert!(
            !named(&mut table, 2, start + TTL).1,
            "a new term begins incomplete"
        );
    }

    #[test]
    fn a_goodbye_is_final_and_a_restart_replaces_its_predecessor() {
        let (mut table, now) = (Table::new(TTL), Instant::now());
        let mut goodbye = heard(1, "a");
        (goodbye.said.leaving, goodbye.in_use) = (true, false);
        for heard in [heard(1, "a"), heard(2, "a"), goodbye, heard(1, "a")] {
            table.note(heard, 1, now).unwrap();
        }
        assert_eq!(named(&mut table, 1, now).0, [2]);
        let restarted = Heard {
            cache: NodeId(9),
            ..heard(2, "a")
        };
        table.note(restarted, 1, now).unwrap();
        assert_eq!(named(&mut table, 1, now).0, [9]);
        assert_eq!(table.all(1, now).len(), 1);
    }

    #[test]
    fn the_table_is_bounded() {
        let (mut table, now) = (Table::new(TTL), Instant::now());
        let mut take = |caches: std::ops::Range<u64>, zone: fn(u64) -> String| {
            let noted = caches.map(|cache| table.note(heard(cache, &zone(cache)), 1, now));
            noted.filter(Result::is_ok).count()
        };
        assert_eq!(take(0..100, |_| "a".into()), PER_ZONE_MAX);
        assert_eq!(
            take(100..1000, |cache| cache.to_string()),
            CACHES_MAX - PER_ZONE_MAX
        );
        assert_eq!(take(0..1, |_| "a".into()), 1, "a known cache stays");
    }
}
