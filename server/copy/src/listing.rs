//! The streams of one basin on both sides, paired by name. Holds one page of each side.

use std::collections::VecDeque;

use millrace_api::json::{StreamImport, StreamInfo};
use millrace_api::name::{BasinName, StreamName};
use millrace_http_client::{Error, Result};

use crate::copier::Copier;

/// At least one side has the stream.
#[derive(Clone)]
pub struct Pair {
    pub name: StreamName,
    /// `None` also while it is being deleted.
    pub source: Option<StreamInfo>,
    /// Always `None` at a target that does not import.
    pub target: Option<StreamImport>,
}

pub struct Listing<'a> {
    copier: &'a Copier,
    basin: &'a BasinName,
    source: Cursor<StreamInfo>,
    target: Cursor<StreamImport>,
}

impl<'a> Listing<'a> {
    pub fn of_both(copier: &'a Copier, basin: &'a BasinName) -> Self {
        Self {
            copier,
            basin,
            source: Cursor::new(|stream: &StreamInfo| &stream.name, true),
            target: Cursor::new(|stream: &StreamImport| &stream.name, copier.imports),
        }
    }

    pub fn of_target(copier: &'a Copier, basin: &'a BasinName) -> Self {
        let mut listing = Self::of_both(copier, basin);
        listing.source.has_more = false;
        listing
    }

    pub async fn next_pair(&mut self) -> Result<Option<Pair>> {
        let (copier, basin) = (self.copier, self.basin);
        if self.source.needs_page() {
            let after = self.source.last.as_ref();
            let page = copier.retry(|| copier.source.streams(basin, after)).await?;
            self.source.accept(page)?;
        }
        if self.target.needs_page() {
            let after = self.target.last.as_ref();
            let page = copier.retry(|| copier.target.imports(basin, after)).await?;
            self.target.accept(page)?;
        }
        let next = self
            .source
            .front()
            .into_iter()
            .chain(self.target.front())
            .min()
            .cloned();
        Ok(next.map(|name| Pair {
            source: self
                .source
                .take(&name)
                .filter(|stream| stream.deleted_at.is_none()),
            target: self.target.take(&name),
            name,
        }))
    }
}

struct Cursor<T> {
    name: fn(&T) -> &StreamName,
    page: VecDeque<T>,
    last: Option<StreamName>,
    has_more: bool,
}

impl<T> Cursor<T> {
    fn new(name: fn(&T) -> &StreamName, has_more: bool) -> Self {
        Self {
            name,
            page: VecDeque::new(),
            last: None,
            has_more,
        }
    }

    fn needs_page(&self) -> bool {
        self.page.is_empty() && self.has_more
    }

    /// Pairing relies on the order: without it, a stream of the source could seem deleted.
    fn accept(&mut self, (page, has_more): (Vec<T>, bool)) -> Result<()> {
        let names = self.last.iter().chain(page.iter().map(self.name));
        if !names.is_sorted_by(|a, b| a < b) || (page.is_empty() && has_more) {
            return Err(Error::Permanent(
                "an endpoint does not list its streams in order of their names".to_owned(),
            ));
        }
        self.last = page.last().map(self.name).cloned();
        self.has_more = has_more;
        self.page = page.into();
        Ok(())
    }

    fn front(&self) -> Option<&StreamName> {
        self.page.front().map(self.name)
    }

    fn take(&mut self, name: &StreamName) -> Option<T> {
        if self.front() == Some(name) {
            self.page.pop_front()
        } else {
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use hyper::Uri;
    use serde_json::{Value, json};

    use super::*;
    use crate::fixture;

    fn page(names: &[&str], has_more: bool) -> (Vec<StreamName>, bool) {
        (names.iter().map(|name| name.parse().unwrap()).collect(), has_more)
    }

    #[test]
    fn pages_must_continue_in_order() {
        let accepts = |second| {
            let mut cursor = Cursor::new(|name: &StreamName| name, true);
            cursor.accept(page(&["a", "c"], true)).unwrap();
            cursor.accept(second).is_ok()
        };
        assert!(accepts(page(&["d", "e"], true)) && accepts(page(&[], false)));
        assert!(!accepts(page(&["c"], false)) && !accepts(page(&["e", "d"], false)));
        assert!(!accepts(page(&[], true)));
    }

    /// The response to any of the three lists, with two names on a page.
    fn list(names: &[&str], uri: &Uri) -> Value {
        let mut query = url::form_urlencoded::parse(uri.query().unwrap_or_default().as_bytes());
        let after = query.find(|(key, _)| key == "start_after").unwrap_or_default().1;
        let rest: Vec<_> = names
            .iter()
            .filter(|name| ***name > *after)
            .map(|name| json!({"name": name, "created_at": "2026-01-01T00:00:00Z", "deleting": false}))
            .collect();
        let page = &rest[..rest.len().min(2)];
        json!({"basins": page, "streams": page, "has_more": rest.len() > 2, "imports_enabled": true})
    }

    /// Starts an endpoint that answers only every third request for a page of streams. Returns its URL.
    async fn endpoint(names: &'static [&str]) -> String {
        let requests = AtomicUsize::new(0);
        fixture::endpoint(move |request| {
            let fails = request.headers().contains_key("s2-basin")
                && requests.fetch_add(1, Ordering::Relaxed) % 3 < 2;
            (if fails { 503 } else { 200 }, list(names, request.uri()))
        })
        .await
    }

    #[tokio::test]
    async fn names_on_every_page_of_both_endpoints_are_paired_despite_errors() {
        const SOURCE: [&str; 5] = [
            "the-name-1",
            "the-name-2",
            "the-name-3",
            "the-name-5",
            "the-name-6",
        ];
        const TARGET: [&str; 3] = ["the-name-2", "the-name-4", "the-name-6"];
        let (from, to) = (endpoint(&SOURCE).await, endpoint(&TARGET).await);
        let copier = fixture::copier(&[&from, &to]).await;
        let basins = copier.source.basins().await.unwrap();
        assert_eq!(
            basins.iter().map(|basin| basin.name.as_str()).collect::<Vec<_>>(),
            SOURCE
        );

        let mut listing = Listing::of_both(&copier, &basins[0].name);
        for name in (1..=6).map(|number| format!("the-name-{number}")) {
            let pair = listing.next_pair().await.unwrap().unwrap();
            assert_eq!(pair.name.as_str(), name);
            assert_eq!(pair.source.is_some(), SOURCE.contains(&&*name), "{name}");
            assert_eq!(pair.target.is_some(), TARGET.contains(&&*name), "{name}");
        }
        assert!(listing.next_pair().await.unwrap().is_none());
    }
}
