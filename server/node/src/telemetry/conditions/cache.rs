//! Dedicated caches: what one sees of itself, and what a node sees of them.

use millrace_server_base::env::Env;
use millrace_server_base::lifecycle::Lifecycle;
use millrace_server_base::lifecycle::condition::{CACHE_STORE_UNUSABLE, CACHE_UNUSED};
use millrace_server_cluster::caches::dedicated::CacheState;
use tokio::time::{Instant, sleep};

use super::machine::see_certificate;
use super::tracker::{Sighting, Tracker};
use super::{INTERVAL, Watch, tell};
use crate::node::certificates::Certificates;

impl Watch {
    pub(super) fn see_caches(&self) -> Vec<Sighting> {
        let distrusted = self.of.pages.distrusted().into_iter();
        let seen = distrusted.map(|(cache, why)| {
            let why = format!("cache {cache} is not used: {why}; check its store and express settings");
            Sighting::new(&CACHE_STORE_UNUSABLE, why).of(cache.0)
        });
        seen.collect()
    }
}

/// Watches over a dedicated cache until it stops.
pub(crate) async fn watch(cache: CacheState, lifecycle: Lifecycle, certificates: Certificates, env: Env) {
    let mut tracker = Tracker::new(false);
    while !lifecycle.is_draining() {
        let mut seen = Vec::new();
        if let Some(why) = cache.unused() {
            let why = format!("the cluster does not use this cache: {why}");
            seen.push(Sighting::new(&CACHE_UNUSED, why));
        }
        for (store, why) in cache.troubles() {
            seen.push(Sighting::new(&CACHE_STORE_UNUSABLE, why).of(u64::from(store)));
        }
        for (at, certificate) in (0..).zip(certificates.in_use()) {
            seen.extend(see_certificate(at, &certificate, env.now_ms()));
        }
        for change in tracker.observe(Instant::now(), seen) {
            tell(&change);
        }
        lifecycle.set_found(tracker.conditions());
        lifecycle.runs();
        sleep(INTERVAL).await;
    }
}
