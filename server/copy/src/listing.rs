//! The streams of one basin on both sides, paired by name. Holds one page of each side.

use std::collections::VecDeque;

use millrace_api::json::{StreamImport, StreamInfo};
use millrace_api::name::{BasinName, StreamName};

use crate::copier::Copier;
use crate::error::{Error, Result};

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
    use super::*;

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
}
