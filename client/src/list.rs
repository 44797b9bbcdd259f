//! Lists that ask for their pages as they are read.

use futures::{Stream, StreamExt, TryStreamExt, stream};

use crate::error::Error;

/// Filters and paging for lists of basins, streams and access tokens. The default lists everything.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ListOptions {
    pub(crate) prefix: String,
    pub(crate) start_after: String,
    pub(crate) page_size: u32,
}

impl ListOptions {
    /// Lists only names that start with `prefix`.
    #[must_use]
    pub fn prefix(mut self, prefix: impl Into<String>) -> Self {
        self.prefix = prefix.into();
        self
    }

    /// Lists only names that sort after `name`, which need not exist.
    #[must_use]
    pub fn start_after(mut self, name: impl Into<String>) -> Self {
        self.start_after = name.into();
        self
    }

    /// Sets the number of items per request. The default and maximum is 1,000, and 0 selects the default. To limit the
    /// whole list, use [`StreamExt::take`].
    #[must_use]
    pub fn page_size(mut self, names: u32) -> Self {
        self.page_size = names;
        self
    }
}

/// One page of a list, with at most [`ListOptions::page_size`] items.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Page<T> {
    /// The items, in byte order of their names.
    pub items: Vec<T>,
    /// Whether there is another page. To get it, pass the last name to [`ListOptions::start_after`].
    pub has_more: bool,
}

impl<T> Page<T> {
    pub(crate) fn new(items: impl Iterator<Item = Result<T, Error>>, has_more: bool) -> Result<Self, Error> {
        let items = items.collect::<Result<_, _>>()?;
        Ok(Self { items, has_more })
    }
}

/// An item of a list, which is ordered by names.
pub(crate) trait Named {
    fn name(&self) -> &str;
}

/// Holds one page at a time. Ends if the server announces more and then returns nothing new.
pub(crate) fn pages<T, F>(
    options: ListOptions,
    fetch: impl Fn(ListOptions) -> F + Send + 'static,
) -> impl Stream<Item = Result<T, Error>> + Send
where
    T: Named + Send + 'static,
    F: Future<Output = Result<Page<T>, Error>> + Send + 'static,
{
    let state = Some((options, fetch));
    stream::try_unfold(state, async |state| {
        let Some((mut options, fetch)) = state else {
            return Ok::<_, Error>(None);
        };
        let page = fetch(options.clone()).await?;
        let last = page.items.last().map(|item| item.name().to_owned());
        let next = match last {
            Some(last) if page.has_more => {
                if last <= options.start_after {
                    return Err(Error::corrupt(
                        "a list page does not advance past the previous page",
                    ));
                }
                options.start_after = last;
                Some((options, fetch))
            }
            _ => None,
        };
        Ok(Some((stream::iter(page.items.into_iter().map(Ok)), next)))
    })
    .try_flatten()
    .boxed()
}

#[cfg(test)]
mod tests {
    use super::*;

    impl Named for String {
        fn name(&self) -> &str {
            self
        }
    }

    fn names(count: u32) -> Vec<String> {
        (0..count).map(|i| format!("n{i:03}")).collect()
    }

    async fn page(all: Vec<String>, request: ListOptions) -> Result<Page<String>, Error> {
        let mut items: Vec<_> = all.into_iter().filter(|n| *n > request.start_after).collect();
        let has_more = items.len() > request.page_size as usize;
        items.truncate(request.page_size as usize);
        Ok(Page { items, has_more })
    }

    #[tokio::test]
    async fn all_pages_are_given_once_and_in_order() {
        for size in [1, 3, 10, 11] {
            let options = ListOptions::default().page_size(size);
            let listed: Vec<_> = pages(options, |request| page(names(10), request))
                .try_collect()
                .await
                .unwrap();
            assert_eq!(listed, names(10), "{size}");
        }
    }

    #[tokio::test]
    async fn a_server_that_repeats_a_page_is_found_out() {
        let repeat = async |_| {
            Ok(Page {
                items: names(2),
                has_more: true,
            })
        };
        let listed: Vec<_> = pages(ListOptions::default(), repeat).take(10).collect().await;
        assert!(matches!(listed.last(), Some(Err(Error::Corrupt(_)))));
        assert_eq!(listed.len(), 3);
    }
}
