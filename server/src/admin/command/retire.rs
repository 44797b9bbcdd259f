//! `retire` takes a channel out of service, and `reopen` brings it back.

use anyhow::{Context, bail};
use serde_json::json;

use super::Session;
use crate::admin::pb::{self, moved_stream::Outcome};

impl Session {
    pub(super) async fn retire(&mut self, channel: u32) -> anyhow::Result<()> {
        let what = format!("retiring channel {channel}");
        self.retry(&what, pb::RetireChannelRequest { channel }).await?;
        loop {
            let known = self.channel(&what, channel).await?;
            if known.retired {
                break;
            }
            if !known.closing {
                let why = self.why_reopened(&what, channel).await?;
                bail!("channel {channel} was reopened: {why}");
            }
            let left = match known.open_streams {
                _ if !known.activated => "is waiting for an owner".to_owned(),
                0 => "has no streams left and is about to retire".to_owned(),
                1 => "still has 1 stream".to_owned(),
                left => format!("still has {left} streams"),
            };
            self.wait(&format!("channel {channel} is closing and {left}"))
                .await?;
        }
        self.progress.clear();
        let text = format!(
            "channel {channel} is retired. It is reopened when a node joins or all other channels are full, or by \
             `millrace cluster reopen {channel}`\n"
        );
        self.print(&json!({"channel": channel, "state": "retired"}), &text)
    }

    pub(super) async fn reopen(&mut self, channel: u32) -> anyhow::Result<()> {
        let what = format!("reopening channel {channel}");
        self.retry(&what, pb::ReopenChannelRequest { channel }).await?;
        loop {
            let known = self.channel(&what, channel).await?;
            if known.closing || known.retired {
                bail!("channel {channel} was closed again; see `millrace cluster moves`");
            }
            if known.activated {
                break;
            }
            self.wait(&format!("channel {channel} is open and waiting for an owner"))
                .await?;
        }
        self.progress.clear();
        let text = format!("channel {channel} is open\n");
        self.print(&json!({"channel": channel, "state": "open"}), &text)
    }

    /// The channel as the leader knows it.
    async fn channel(&mut self, what: &str, channel: u32) -> anyhow::Result<pb::Channel> {
        let listed = self.retry(what, pb::ListChannelsRequest { all: true }).await?;
        let mut channels = listed.channels.into_iter();
        channels
            .find(|known| known.channel == channel)
            .with_context(|| format!("{what}: the leader does not list it"))
    }

    async fn why_reopened(&mut self, what: &str, channel: u32) -> anyhow::Result<String> {
        let mut moves = self.retry(what, pb::ListMovesRequest {}).await?.moves.into_iter();
        let last = moves.rfind(|it| it.id.is_empty() && (it.from == channel || it.to == channel));
        let last = last.filter(|it| matches!(it.outcome, Some(Outcome::Reopened(_))));
        Ok(last.map_or_else(
            || "a node joined, or the leader changed; see the leader's log".to_owned(),
            |it| it.why,
        ))
    }
}
