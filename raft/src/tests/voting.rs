//! The requests for votes that a member grants.

use std::time::Duration;

use millrace_api::id::NodeId;

use crate::codec::rpc::{self, Candidacy};
use crate::group::{Blocking, Fresh, Meta, MetaOptions};
use crate::network::Call;
use crate::types::Vote;

#[tokio::test(start_paused = true)]
async fn no_pre_vote_is_granted_while_a_candidate_may_be_winning() {
    let dir = tempfile::tempdir().unwrap();
    let options = MetaOptions {
        fresh: Fresh::Join,
        blocking: Blocking::Inline,
        ..MetaOptions::new(dir.path(), NodeId(1))
    };
    let meta = Meta::open(options).await.unwrap();
    let grants = async |call, term, node| {
        let request = rpc::encode_vote_request(&Candidacy {
            vote: Vote::new(term, node),
            last_log_id: None,
            leadership_transfer: false,
        });
        let answer = meta.serve(call, &request).await.unwrap();
        rpc::decode_vote_response(&answer).unwrap().vote_granted
    };
    assert!(grants(Call::Vote, 1, 2).await);
    assert!(!grants(Call::PreVote, 2, 3).await);
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert!(grants(Call::PreVote, 2, 3).await);
    meta.shutdown().await;
}
