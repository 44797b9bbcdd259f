//! The commands that change nothing: nodes, channels, streams.

use anyhow::{anyhow, bail};
use millrace_server_base::prefixes;

use super::Session;
use crate::admin::client::Failure;
use crate::admin::pb;
use crate::admin::render;
use crate::admin::status::ClusterStatus;

/// Streams of one answer.
const PAGE: u32 = 1000;

impl Session {
    /// Also answers without a leader, with a note about that.
    pub(super) async fn look(&mut self) -> anyhow::Result<ClusterStatus> {
        let status = self.client.status().await?;
        if !status.has_leader() {
            let verdict = status.verdict();
            let node = status.best().node;
            self.progress
                .note(&format!("{verdict}. Showing the local view of node {node}:"));
        }
        Ok(status)
    }

    pub(super) async fn nodes(&mut self, all: bool) -> anyhow::Result<()> {
        let status = self.look().await?;
        let best = status.best();
        let nodes = Vec::from_iter(best.nodes.iter().filter(|node| all || node.is_listed()));
        let (json, text) = render::nodes(&nodes, best.leader);
        self.print(&json, &text)
    }

    pub(super) async fn channels(&mut self, all: bool) -> anyhow::Result<()> {
        let status = self.look().await?;
        let request = pb::ListChannelsRequest { all };
        let listed = self.client.ask(status.address(), request).await;
        let listed = listed.map_err(|error| anyhow!("{}: {error}", status.address()))?;
        let (json, text) = render::channels(&listed.channels);
        self.print(&json, &text)
    }

    pub(super) async fn streams(&mut self, basin: &str, prefix: &str, limit: u64) -> anyhow::Result<()> {
        let path = basin.strip_prefix("s2://").unwrap_or(basin);
        let (basin, prefix) = match path.split_once('/') {
            Some(both) if prefix.is_empty() => both,
            Some(_) => bail!("give the prefix only once: as BASIN/PREFIX or with --prefix"),
            None => (path, prefix),
        };
        let status = self.look().await?;
        let mut streams = Vec::new();
        let mut start_after = String::new();
        let mut more = true;
        while more && (limit == 0 || (streams.len() as u64) < limit) {
            let left = match limit {
                0 => PAGE,
                limit => u32::try_from(limit - streams.len() as u64)
                    .unwrap_or(u32::MAX)
                    .min(PAGE),
            };
            let request = pb::ListStreamsRequest {
                basin: basin.to_owned(),
                prefix: prefix.to_owned(),
                start_after: start_after.clone(),
                limit: left,
            };
            let page = match self.client.ask(status.address(), request).await {
                Ok(page) => page,
                Err(error) if error.kind == Failure::NotFound => bail!("basin {basin:?} not found"),
                Err(error) => bail!("{}: {error}", status.address()),
            };
            more = page.has_more && !page.streams.is_empty();
            if let Some(last) = page.streams.last() {
                start_after.clone_from(&last.name);
            }
            streams.extend(page.streams);
        }
        let (json, text) = render::streams(&streams);
        self.print(&json, &text)?;
        if let Some(mistake) = prefixes::mistake(prefix, Some(basin)).filter(|_| streams.is_empty()) {
            self.progress.note(&format!("millrace: warning: {mistake}"));
        }
        if more {
            self.progress.note(&format!(
                "showing only the first {limit} streams; narrow the list with --prefix or raise --limit"
            ));
        }
        Ok(())
    }
}
