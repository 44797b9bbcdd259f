//! Requests about a queue.

use millrace_api::json::{
    self, ClaimRequest, Claimed, ExpectedPosition, ListQueuedResponse, QueueStatus, ReadBatch, SeekRequest,
    SeekResponse, SeekTarget,
};
use reqwest::Method;

use crate::{Result, StreamApi, escaped};

impl StreamApi {
    /// The records' headers and bodies are in base64.
    pub async fn claim(&self, claim: ClaimRequest) -> Result<Option<(Claimed, ReadBatch)>> {
        let mut request = self.request(Method::POST, "/claim").header("s2-format", "base64");
        if let Some(key) = &self.key {
            request.builder = request.builder.header("s2-encryption-key", key);
        }
        let response = request.json(&claim).send().await?;
        if response.status() == reqwest::StatusCode::NO_CONTENT {
            return Ok(None);
        }
        let body = self.endpoint.body(response).await?;
        let parsed = json::parse(&body).and_then(|claimed| Ok((claimed, json::parse(&body)?)));
        parsed.map(Some).map_err(|error| self.endpoint.invalid(error))
    }

    /// A page of the queue's streams whose names have this prefix. A `limit` of 0 is the largest.
    pub async fn queued(
        &self,
        status: Option<QueueStatus>,
        prefix: &str,
        after: &str,
        limit: usize,
    ) -> Result<ListQueuedResponse> {
        let state = status
            .map(|it| format!("&state={}", it.as_str()))
            .unwrap_or_default();
        let query = format!(
            "/watched?prefix={}&start_after={}&limit={limit}{state}",
            escaped(prefix),
            escaped(after)
        );
        self.request(Method::GET, &query).call().await
    }

    /// With `expected`, it takes one stream, and fails with `position_changed` unless that is still as it was listed.
    pub async fn seek(
        &self,
        streams: &[SeekTarget],
        expected: Option<&ExpectedPosition>,
        force: bool,
    ) -> Result<SeekResponse> {
        let (streams, expected) = (streams.to_vec(), expected.cloned());
        self.request(Method::POST, "/seek")
            .json(&SeekRequest {
                streams,
                expected,
                force,
            })
            .call()
            .await
    }
}
