//! The cluster version at a start: raises it to the minimum, and refuses to run beside a release that is too old.

use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use millrace_metadata::command::SetVersion;
use millrace_metadata::version::VERSION_MIN;
use millrace_raft::error::MetaError;
use millrace_raft::group::{Meta, StartStep};
use tokio::time::sleep;

use super::{NodeError, waiting};

const PAUSE: Duration = Duration::from_millis(200);

/// Resolves to the message for the operator if a member runs a release that is too old, and otherwise never.
pub(super) type OldMember = Shared<BoxFuture<'static, String>>;

/// Asks the members once. A silent one takes seconds, so the start does not wait for this.
pub(super) fn old_member(meta: Meta) -> OldMember {
    let found = async move {
        // Metadata that cannot be read ends the node in any case.
        if let Ok(StartStep::Exit(why)) = meta.upgrade().await.map(|it| it.start_step()) {
            return why;
        }
        drop(meta);
        std::future::pending().await
    };
    found.boxed().shared()
}

/// Returns when this replica is at [`VERSION_MIN`] or later. Nothing that depends on the version may run before.
pub(super) async fn raise_to_minimum(meta: &Meta) -> Result<(), NodeError> {
    let raised = async {
        while meta.version()? < VERSION_MIN {
            match meta.upgrade().await?.start_step() {
                StartStep::Continue => {}
                StartStep::Exit(why) => return Err(NodeError::OldMember(why)),
                StartStep::Wait => sleep(PAUSE).await,
                StartStep::Raise => match raise(meta).await {
                    Err(error) if error.retryable() => sleep(PAUSE).await,
                    raised => raised?,
                },
            }
        }
        Ok(())
    };
    let what = "waiting for a majority of the voters to raise the cluster version";
    waiting::logged(what, Vec::new, raised).await
}

async fn raise(meta: &Meta) -> Result<(), MetaError> {
    let is_new = meta.state().zones()?.is_empty();
    meta.propose(SetVersion { version: VERSION_MIN }).await?;
    if !is_new {
        tracing::warn!(
            version = %VERSION_MIN,
            "raised the cluster version to the minimum; nodes can no longer be rolled back to a release before d33562c"
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use millrace_api::id::NodeId;
    use millrace_raft::group::MetaOptions;

    use super::*;

    #[tokio::test]
    async fn a_proposal_that_times_out_does_not_end_the_start() {
        let dir = tempfile::tempdir().unwrap();
        let meta = Meta::open(MetaOptions::new(dir.path(), NodeId(1))).await.unwrap();
        assert!(meta.version().unwrap() < VERSION_MIN);
        // The clock now jumps to each timeout while the disk writes.
        tokio::time::pause();
        raise_to_minimum(&meta).await.unwrap();
        assert_eq!(meta.version().unwrap(), VERSION_MIN);
    }
}
