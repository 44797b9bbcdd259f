//! The query string of a read.

use reqwest::Method;

use crate::http::support::{Api, Reply};

#[tokio::test]
async fn unparsable_and_contradictory_queries_are_told_apart() {
    let api = Api::new().await;
    let path = api.stream().await;
    let unparsable = [
        "seq_num=-1",
        "seq_num=x",
        "count=",
        "clamp=maybe",
        "wait=1.5",
        "seq_num=0&seq_num=1",
    ];
    let two_starts = [
        "seq_num=0&timestamp=0",
        "seq_num=0&tail_offset=0",
        "timestamp=1&tail_offset=1",
    ];
    for (queries, status, code) in [(&unparsable[..], 400, "bad_query"), (&two_starts, 422, "invalid")] {
        for query in queries {
            for content_type in ["application/json", "s2s/proto"] {
                let request = api.request(Method::GET, &format!("{path}?{query}"));
                let reply = Reply::of(request.header("content-type", content_type)).await;
                reply.expect_error(status, code);
            }
        }
    }
}
