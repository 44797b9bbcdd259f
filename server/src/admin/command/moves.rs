//! `move` hands a stream over to another channel, `moves` lists what has moved.

use std::time::Duration;

use serde_json::json;

use super::Session;
use crate::admin::pb;
use crate::admin::render::{self, MoveJson};

impl Session {
    pub(super) async fn moves(&mut self) -> anyhow::Result<bool> {
        let request = pb::ListMovesRequest {};
        let listed = self.retry("listing stream moves", |mut admin| async move {
            admin.list_moves(request).await
        });
        let moves: Vec<MoveJson> = listed.await?.moves.into_iter().map(MoveJson::from).collect();
        self.print(&moves, &render::moves(&moves))?;
        Ok(true)
    }

    pub(super) async fn move_stream(
        &mut self,
        basin: String,
        stream: String,
        channel: u32,
    ) -> anyhow::Result<bool> {
        let what = format!("moving stream {stream:?}");
        let request = pb::MoveStreamRequest {
            basin,
            stream: stream.clone(),
            channel,
        };
        // Asked again, it finds the stream on the other channel.
        let moved = self
            .retry(&what, |mut admin| {
                let request = request.clone();
                async move { admin.move_stream(request).await }
            })
            .await?;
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
        self.print(&json, &text)?;
        Ok(true)
    }
}
