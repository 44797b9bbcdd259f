//! The few HTTP requests that most tests need.

use anyhow::{Result, ensure};
use millrace_testkit::http_client;
use millrace_testkit::wait::{PATIENCE, eventually};
use reqwest::{Method, RequestBuilder};
use serde_json::{Value, json};

pub const BASIN: &str = "test-basin";

/// A client of one node. It sends each request once.
#[derive(Debug, Clone)]
pub struct Api {
    client: reqwest::Client,
    pub url: String,
    basin: String,
    token: Option<String>,
}

impl Api {
    pub fn new(url: &str) -> Self {
        Self {
            client: http_client::builder().timeout(PATIENCE).build().unwrap(),
            url: url.to_owned(),
            basin: BASIN.to_owned(),
            token: None,
        }
    }

    pub fn in_basin(mut self, basin: &str) -> Self {
        basin.clone_into(&mut self.basin);
        self
    }

    pub fn with_token(mut self, token: &str) -> Self {
        self.token = Some(token.trim().to_owned());
        self
    }

    /// `path` follows `/v1/`.
    pub fn request(&self, method: Method, path: &str) -> RequestBuilder {
        let request = self.client.request(method, format!("{}/v1/{path}", self.url));
        let request = request.header("s2-basin", &self.basin);
        self.token.iter().fold(request, RequestBuilder::bearer_auth)
    }

    /// A request of the Durable Streams protocol about a JSON stream.
    pub fn json_stream(&self, method: Method, name: &str) -> RequestBuilder {
        let url = format!("{}/b/{}/v1/stream/{name}", self.url, self.basin);
        let request = self
            .client
            .request(method, url)
            .header("content-type", "application/json");
        self.token.iter().fold(request, RequestBuilder::bearer_auth)
    }

    /// The status and body of a path such as `/health`, or `None` without a response.
    pub async fn get(&self, path: &str) -> Option<(u16, String)> {
        let response = self.client.get(format!("{}{path}", self.url)).send().await.ok()?;
        Some((response.status().as_u16(), response.text().await.ok()?))
    }

    pub async fn is_ok(&self, path: &str) -> bool {
        self.get(path).await.is_some_and(|(status, _)| status == 200)
    }

    /// The first sample whose name begins with `millrace_` and then `name`.
    pub async fn metric(&self, name: &str) -> Option<f64> {
        let (name, (_, metrics)) = (format!("millrace_{name}"), self.get("/metrics").await?);
        let line = metrics.lines().find(|line| line.starts_with(&name))?;
        line.rsplit(' ').next()?.parse().ok()
    }

    /// Ensures the basin, which creates streams on append.
    pub async fn create_basin(&self) -> Result<()> {
        let request = self.request(Method::PUT, &format!("basins/{}", self.basin));
        let config = json!({"config": {"create_stream_on_append": true}});
        request.json(&config).send().await?.error_for_status()?;
        Ok(())
    }

    /// Appends one record, and returns its sequence number. `None` means that the node could not be reached, or failed in
    /// a way that a fault explains.
    pub async fn try_append(&self, stream: &str, body: &str) -> Option<u64> {
        let request = self.request(Method::POST, &format!("streams/{stream}/records"));
        let response = request.json(&json!({"records": [{"body": body}]})).send();
        let response = response.await.ok()?;
        let (status, ack) = (response.status().as_u16(), response.json::<Value>().await.ok()?);
        assert!(matches!(status, 200 | 500 | 502 | 503), "{status}: {ack}");
        ack["start"]["seq_num"].as_u64()
    }

    /// Appends one record, and returns its sequence number.
    pub async fn append(&self, stream: &str, body: &str) -> Result<u64> {
        let request = self.request(Method::POST, &format!("streams/{stream}/records"));
        let response = request.json(&json!({"records": [{"body": body}]})).send().await?;
        let (status, ack) = (response.status(), response.json::<Value>().await?);
        ensure!(status == 200, "append to {stream}: {status} {ack}");
        Ok(ack["start"]["seq_num"].as_u64().expect("a number"))
    }

    /// Ensures the basin, appends one record to the stream `s`, and returns its sequence number.
    pub async fn write(&self, body: &str) -> Result<u64> {
        self.create_basin().await?;
        self.append("s", body).await
    }

    /// The bodies of all records, which must be numbered from 0 without a gap.
    pub async fn bodies(&self, stream: &str) -> Result<Vec<String>> {
        let mut bodies = Vec::new();
        loop {
            let path = format!("streams/{stream}/records?seq_num={}", bodies.len());
            let response = self.request(Method::GET, &path).send().await?;
            let (status, batch) = (response.status(), response.json::<Value>().await?);
            ensure!(status == 200 || status == 416, "{path}: {status} {batch}");
            let Some(records) = batch["records"].as_array().filter(|it| !it.is_empty()) else {
                return Ok(bodies);
            };
            for record in records {
                ensure!(record["seq_num"] == bodies.len(), "{path}: {record}");
                bodies.push(record["body"].as_str().expect("a body").to_owned());
            }
        }
    }

    /// Waits for an event that contains `text` in the audit stream of the basin.
    pub async fn audit_event(&self, text: &str) -> Value {
        eventually("the event is audited", async || {
            let bodies = self.bodies("events").await.ok()?;
            serde_json::from_str::<Value>(bodies.iter().find(|body| body.contains(text))?).ok()
        })
        .await
    }
}
