//! What a walk over all streams and their segments finds. It uses no row of the stream index.

use millrace_api::config::RetentionPolicy;
use millrace_metadata::error::StoreError;
use millrace_metadata::query::{ChainLink, StreamRecord, View};

const PAGE: usize = 1000;

/// A stream that is not being deleted.
pub struct Walked {
    pub record: StreamRecord,
    /// The segment or manifest at its trim point.
    pub first: Option<ChainLink>,
    /// Metered bytes from there on.
    pub bytes: u64,
}

pub fn streams(view: &View<'_>) -> Result<Vec<Walked>, StoreError> {
    let (mut all, mut after) = (Vec::new(), None);
    loop {
        let page = view.streams_after(after, PAGE)?;
        let is_last = page.len() < PAGE;
        after = page.last().map(|stream| stream.id);
        for record in page.into_iter().filter(|stream| stream.deletion.is_none()) {
            all.push(Walked::read(view, record)?);
        }
        if is_last {
            return Ok(all);
        }
    }
}

impl Walked {
    fn read(view: &View<'_>, record: StreamRecord) -> Result<Self, StoreError> {
        let mut links: Vec<ChainLink> = Vec::new();
        loop {
            let from = links.last().map_or(record.trim, ChainLink::end_seq);
            let page = view.chain(record.id, from, PAGE)?;
            let is_last = page.len() < PAGE;
            links.extend(page);
            if is_last {
                break;
            }
        }
        let bytes = links.iter().map(|link| match link {
            ChainLink::Segment(segment) => segment.row.place.metered_bytes,
            ChainLink::Index(manifest) => manifest.row.metered_bytes,
        });
        Ok(Self {
            record,
            bytes: bytes.sum(),
            first: links.into_iter().next(),
        })
    }

    pub fn name(&self) -> String {
        format!("{} ({})", self.record.name, self.record.id)
    }

    /// Whether retention, delete-on-empty or expiry would have something to do at this time.
    pub fn is_due(&self, now_ms: u64) -> bool {
        let stream = &self.record;
        let before = |secs: u64| now_ms.checked_sub(secs.checked_mul(1000)?);
        let expires = match (stream.config.retention, &self.first) {
            (RetentionPolicy::Age(secs), Some(first)) => before(secs)
                .and_then(|horizon_ms| first.first_old_part(horizon_ms))
                .is_some_and(|end| end > stream.trim),
            _ => false,
        };
        let min_age = stream.config.delete_on_empty_min_age_secs;
        let is_empty_for_long = stream
            .empty_since_ms
            .zip(before(min_age))
            .is_some_and(|(since_ms, horizon_ms)| since_ms <= horizon_ms);
        expires
            || stream.expires_at_ms().is_some_and(|at_ms| at_ms <= now_ms)
            || (min_age > 0 && stream.open.is_none() && is_empty_for_long)
    }
}
