//! Streams with all the state of the Durable Streams protocol, for tests of what must keep it.

use reqwest::{Method, RequestBuilder, Response};

use super::Api;

/// The JSON stream `chat` with a TTL, a producer and a `Stream-Seq`, and its closed fork `branch`.
pub struct Chat {
    after_first: String,
    branch_end: String,
    after_lost: Option<String>,
}

impl Chat {
    pub async fn write(api: &Api) -> Self {
        let create = api.json_stream(Method::PUT, "chat").header("stream-ttl", 3600);
        let after_first = next_offset(&expect(create.body("1"), 201).await);
        expect(produce(api, 0).header("stream-seq", "b").body("2"), 200).await;
        expect(fork(api), 201).await;
        let close = api
            .json_stream(Method::POST, "branch")
            .header("stream-closed", "true");
        let branch_end = next_offset(&expect(close.body("3"), 204).await);
        Self {
            after_first,
            branch_end,
            after_lost: None,
        }
    }

    /// Appends a message that the test is going to lose.
    pub async fn append_lost(&mut self, api: &Api) {
        let append = api.json_stream(Method::POST, "chat").header("stream-seq", "x");
        self.after_lost = Some(next_offset(&expect(append.body("\"record-x\""), 204).await));
    }

    /// Everything is as it was written, except that the producer is forgotten. Appends to `chat`.
    pub async fn assert_kept(&self, api: &Api) {
        for (name, rest) in [("chat", "[2]"), ("branch", "[2,3]")] {
            let head = expect(api.json_stream(Method::HEAD, name), 200).await;
            assert_eq!(head.headers()["stream-ttl"], "3600");
            let read = api.json_stream(Method::GET, &format!("{name}?offset={}", self.after_first));
            assert_eq!(expect(read, 200).await.text().await.unwrap(), rest);
        }
        let repeated = expect(fork(api).header("stream-closed", "true"), 200).await;
        assert_eq!(next_offset(&repeated), self.branch_end);
        expect(api.json_stream(Method::POST, "branch").body("4"), 409).await;
        expect(
            api.json_stream(Method::POST, "chat")
                .header("stream-seq", "b")
                .body("4"),
            409,
        )
        .await;
        expect(produce(api, 9).header("stream-seq", "c").body("4"), 200).await;
        if let Some(offset) = &self.after_lost {
            expect(
                api.json_stream(Method::GET, &format!("chat?offset={offset}")),
                410,
            )
            .await;
        }
    }
}

fn produce(api: &Api, seq: u64) -> RequestBuilder {
    api.json_stream(Method::POST, "chat")
        .header("producer-id", "model")
        .header("producer-epoch", 0)
        .header("producer-seq", seq)
}

fn fork(api: &Api) -> RequestBuilder {
    api.json_stream(Method::PUT, "branch")
        .header("stream-forked-from", "/v1/stream/chat")
}

async fn expect(request: RequestBuilder, status: u16) -> Response {
    let response = request.send().await.unwrap();
    let (got, url) = (response.status(), response.url().clone());
    assert_eq!(got, status, "{url}: {:?}", response.text().await);
    response
}

fn next_offset(response: &Response) -> String {
    response.headers()["stream-next-offset"]
        .to_str()
        .unwrap()
        .to_owned()
}
