//! The node's side of `millrace cluster check`.

use millrace_raft::error::MetaError;
use millrace_raft::group::Meta;
use millrace_raft::store::sums::Sum;

use crate::admin::pb;

pub(super) async fn compare(meta: &Meta) -> Result<pb::CompareStateResponse, MetaError> {
    let computed = meta.compare_snapshots().await?;
    Ok(pb::CompareStateResponse {
        index: computed.index,
        checksum: computed.checksum,
        // The state contains the comparison by now.
        compared_at: meta.applied_index(),
        in_background: true,
    })
}

pub(super) fn sums(meta: &Meta) -> Vec<pb::StateSum> {
    let described = |(index, sum): (u64, Sum)| {
        let (checksum, error) = match sum {
            Sum::Running => (None, String::new()),
            Sum::Done(checksum) => (Some(checksum), String::new()),
            Sum::Failed(error) => (None, error.to_string()),
        };
        pb::StateSum {
            index,
            checksum,
            error,
        }
    };
    meta.state_sums().into_iter().map(described).collect()
}
