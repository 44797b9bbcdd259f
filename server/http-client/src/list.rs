//! Listings, a page at a time.

use millrace_api::json::{
    BasinInfo, ListBasinsResponse, ListImportsResponse, ListStreamsResponse, StreamImport, StreamInfo,
};
use millrace_api::name::{BasinName, StreamName};
use reqwest::Method;

use super::{Endpoint, escaped, if_found};
use crate::error::Result;

impl Endpoint {
    /// All basins that are not being deleted.
    pub async fn basins(&self) -> Result<Vec<BasinInfo>> {
        let mut basins: Vec<BasinInfo> = Vec::new();
        loop {
            let path = match basins.last() {
                None => "basins".to_owned(),
                Some(last) => format!("basins?start_after={}", last.name),
            };
            let page: ListBasinsResponse = self.account(Method::GET, &path).call().await?;
            if page.has_more && page.basins.last().map(name_of) <= basins.last().map(name_of) {
                return Err(self.invalid("the list of basins does not advance"));
            }
            basins.extend(page.basins);
            if !page.has_more {
                basins.retain(|basin| basin.deleted_at.is_none());
                return Ok(basins);
            }
        }
    }

    /// The stream of this name, also if it is being deleted. Unlike a read, this never creates it.
    pub async fn stream_info(&self, basin: &BasinName, name: &StreamName) -> Result<Option<StreamInfo>> {
        let path = format!("streams?prefix={}&limit=1", escaped(name));
        let request = self.in_basin(basin, Method::GET, &path);
        let page = request.call::<ListStreamsResponse>();
        let streams = if_found(page.await)?.map_or_else(Vec::new, |page| page.streams);
        Ok(streams.into_iter().find(|stream| stream.name == *name))
    }

    /// A page of streams, and whether there are more. A basin that does not exist has none.
    pub async fn streams(
        &self,
        basin: &BasinName,
        after: Option<&StreamName>,
    ) -> Result<(Vec<StreamInfo>, bool)> {
        let request = self.in_basin(basin, Method::GET, &page_path("streams", after));
        let page = if_found(request.call::<ListStreamsResponse>().await)?;
        Ok(page.map(|page| (page.streams, page.has_more)).unwrap_or_default())
    }

    /// Like [`Self::streams`], with the state of their imports.
    pub async fn imports(
        &self,
        basin: &BasinName,
        after: Option<&StreamName>,
    ) -> Result<(Vec<StreamImport>, bool)> {
        let request = self.in_basin(basin, Method::GET, &page_path("imports", after));
        let page = if_found(request.call::<ListImportsResponse>().await)?;
        Ok(page.map(|page| (page.streams, page.has_more)).unwrap_or_default())
    }
}

fn name_of(basin: &BasinInfo) -> &BasinName {
    &basin.name
}

fn page_path(route: &str, after: Option<&StreamName>) -> String {
    match after {
        None => route.to_owned(),
        Some(name) => format!("{route}?start_after={}", escaped(name)),
    }
}
