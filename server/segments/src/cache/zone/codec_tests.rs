//! Every field of a request to another node's cache survives its codec.

use millrace_api::id::{ChannelId, ChunkSeq, Epoch};
use millrace_testkit::codecs::{Codecs, Rules, Sample, Value};
use millrace_wal::ChunkId;

use super::asked::Asked;
use super::chunks::ChunkAsked;
use crate::cache::PAGE_BYTES;
use crate::cache::test_store::object_id;

const RULES: Rules = Rules {
    package: "millrace.cache.v1",
    valid_forms,
    never_empty: &[
        "BadCopy.page",
        "PagesRequest.count",
        "PagesRequest.first",
        "PagesRequest.object_len",
    ],
    renamed: &[("PagesRequest.count", "pages"), ("PagesRequest.first", "pages")],
};

fn valid_forms(sample: Sample) -> Vec<Sample> {
    let chunk = ChunkId::new(ChannelId(1), Epoch(2), ChunkSeq(3));
    vec![match sample.name().as_str() {
        "ChunkRequest" => sample.with("chunk", Value::String(chunk.key())),
        "PagesRequest" => sample
            .with("object", Value::String(object_id(7).to_string()))
            .with("object_len", Value::U64(3 * PAGE_BYTES + 1))
            .with("first", Value::U32(1))
            .with("count", Value::U32(3))
            .map_list("bad", |at, copy| copy.with("page", Value::U32([2, 3][at]))),
        _ => sample,
    }]
}

#[test]
fn every_field_of_a_cache_request_survives_its_codec() {
    let mut codecs = Codecs::new(env!("CARGO_MANIFEST_DIR"), RULES);
    codecs.check_message("PagesRequest", Asked::from_message, |asked| asked.to_message());
    let decode = |message| ChunkAsked::from_message(message).ok_or("invalid");
    codecs.check_message("ChunkRequest", decode, ChunkAsked::to_message);
    // It has no codec: both sides use the generated type.
    codecs.expect_every_message_except(&["PagesReply"]);
    codecs.finish(&[]);
}
