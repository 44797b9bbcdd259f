//! Pauses the tasks that rewrite objects while the store is full, so that deletions can go on.

use async_trait::async_trait;
use millrace_server_channel::claims::Claims;

use crate::runner::{BackgroundTask, Round, RoundResult};

/// Skips or cancels the task's rounds while [`Claims::store_is_full`].
pub struct Rewriting<T> {
    pub task: T,
    pub claims: Claims,
}

#[async_trait]
impl<T: BackgroundTask> BackgroundTask for Rewriting<T> {
    const NAME: &'static str = T::NAME;

    async fn wait(&mut self) {
        self.task.wait().await;
    }

    async fn run(&mut self, round: &Round) -> RoundResult {
        tokio::select! {
            biased;
            () = self.claims.store_is_full() => {
                round.fail(0, "the store is full");
                Ok(())
            }
            result = self.task.run(round) => result,
        }
    }
}
