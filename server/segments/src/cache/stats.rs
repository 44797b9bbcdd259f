//! Counters of the page cache.

use millrace_server_base::metrics::{Counter, Registry};

/// Totals since the node started.
#[derive(Debug, Default)]
pub struct CacheStats {
    /// Pages that were there when a reader asked.
    pub hits: Counter,
    /// Bytes of these pages.
    pub hit_bytes: Counter,
    /// Pages that a reader waited for, whoever fetched them. Counts again each time the reader asks.
    pub misses: Counter,
    /// Downloads from the store that succeeded, each of pages or of one small range.
    pub downloads: Counter,
    pub downloaded_bytes: Counter,
    /// Requests that the store did not answer. A request that was sent twice counts once.
    pub failures: Counter,
    /// Slow requests that were sent a second time.
    pub hedges: Counter,
    pub breaker_opens: Counter,
    /// Pages that were dropped because a frame in them failed its check.
    pub forgotten: Counter,
    /// Pages that another node of the availability zone gave to this one.
    pub zone_hits: Counter,
    /// Bytes of these pages.
    pub zone_hit_bytes: Counter,
    /// Pages that were to come from another node, and that this one read from the store itself.
    pub zone_misses: Counter,
    /// Nodes that look after a page and were not asked, because they were busy or do not answer.
    pub zone_passed_over: Counter,
    /// Pages that this node gave to others of the availability zone.
    pub zone_served: Counter,
    /// Bytes of these pages.
    pub zone_served_bytes: Counter,
    /// Requests of other nodes that were refused because too many were under way.
    pub zone_refused: Counter,
    /// Times that a dedicated cache was found to read the wrong store.
    pub zone_distrusted: Counter,
}

impl CacheStats {
    pub(super) fn register(&self, registry: &mut Registry) {
        registry.counter("cache_hits", "Page cache hits", &self.hits);
        let help = "Bytes served from the page cache";
        registry.counter("cache_hit_bytes", help, &self.hit_bytes);
        let help = "Page cache misses: pages and ranges that a reader had to wait for";
        registry.counter("cache_misses", help, &self.misses);
        let help = "Successful page cache downloads from the store, each of pages or of one small range";
        registry.counter("cache_downloads", help, &self.downloads);
        let help = "Bytes downloaded from the store into the page cache";
        registry.counter("cache_downloaded_bytes", help, &self.downloaded_bytes);
        let help = "Failed page requests to the store";
        registry.counter("cache_failures", help, &self.failures);
        let help = "Hedged page requests: slow requests that were sent a second time";
        registry.counter("cache_hedges", help, &self.hedges);
        let help = "Times the page cache's circuit breaker opened and paused requests to the store";
        registry.counter("cache_breaker_opens", help, &self.breaker_opens);
        let help = "Pages dropped from the page cache because a frame failed verification";
        registry.counter("cache_forgotten", help, &self.forgotten);
        let help = "Pages received from other nodes in the same availability zone";
        registry.counter("cache_zone_hits", help, &self.zone_hits);
        let help = "Bytes of pages received from other nodes in the same availability zone";
        registry.counter("cache_zone_hit_bytes", help, &self.zone_hit_bytes);
        let help = "Pages assigned to another node in the availability zone that this node read from the store instead";
        registry.counter("cache_zone_misses", help, &self.zone_misses);
        let help = "Times a node responsible for a page was skipped because it was busy or unresponsive";
        registry.counter("cache_zone_passed_over", help, &self.zone_passed_over);
        let help = "Pages served to other nodes in the same availability zone";
        registry.counter("cache_zone_served", help, &self.zone_served);
        let help = "Bytes of pages served to other nodes in the same availability zone";
        registry.counter("cache_zone_served_bytes", help, &self.zone_served_bytes);
        let help = "Page and chunk requests from other nodes rejected because too many were in flight";
        registry.counter("cache_zone_refused", help, &self.zone_refused);
        let help = "Times this node stopped using a dedicated cache because that cache reads the wrong store";
        registry.counter("cache_zone_distrusted", help, &self.zone_distrusted);
    }
}
