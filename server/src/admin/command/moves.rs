//! `move` hands a stream over to another channel, `moves` lists what has moved.

use std::time::Duration;

use serde_json::json;

use super::Session;
use crate::admin::{pb, render};

impl Session {
    pub(super) async fn moves(&mut self) -> anyhow::Result<()> {
        let listed = self
            .retry("listing stream moves", pb::ListMovesRequest {})
            .await?;
        let (json, text) = render::moves(&listed.moves);
        self.print(&json, &text)
    }

    pub(super) async fn move_stream(
        &mut self,
        basin: String,
        stream: String,
        channel: u32,
    ) -> anyhow::Result<()> {
        let what = format!("moving stream {stream:?}");
        let request = pb::MoveStreamRequest {
            basin,
            stream: stream.clone(),
            channel,
        };
        // Asked again, it finds the stream on the other channel.
        let moved = self.retry(&what, request).await?;
        let pause = Duration::from_micros(moved.stood_still_us);
        let text = if moved.from == channel {
            format!("stream {stream:?} is on channel {channel}\n")
        } else {
            format!(
                "stream {stream:?} moved from channel {} to {channel}; appends were paused for {pause:?}\n",
                moved.from
            )
        };
        let json = json!({
            "stream": stream, "from": moved.from, "to": channel, "stood_still_ms": pause.as_secs_f64() * 1000.0,
        });
        self.print(&json, &text)
    }
}
