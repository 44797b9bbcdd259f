//! No worker votes, and no channel belongs to a node that is forgotten (W1).

use anyhow::ensure;
use millrace_metadata::query::{FRONTENDS_FROM, View};

pub fn check_voters(voters: &[u64]) -> anyhow::Result<()> {
    let worker = voters.iter().find(|voter| **voter >= FRONTENDS_FROM);
    ensure!(worker.is_none(), "W1: a worker is among the voters {voters:?}");
    Ok(())
}

pub fn check_owners(view: &View<'_>) -> anyhow::Result<()> {
    for channel in view.channels()? {
        if let Some(owner) = channel.owner {
            let (id, node) = (channel.channel, owner.node);
            ensure!(
                view.node(node)?.is_some(),
                "W1: channel {id} belongs to node {node}, which is forgotten"
            );
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariant::replica::Replica;

    #[test]
    fn a_worker_that_votes_is_found() {
        check_voters(&[1, 2, 3]).unwrap();
        assert!(check_voters(&[1, 2, FRONTENDS_FROM + 5]).is_err());
    }

    #[test]
    fn a_forgotten_owner_is_found() {
        let mut replica = Replica::new();
        replica.assign(1);
        replica.forget(2);
        check_owners(&replica.view()).unwrap();
        replica.forget(1);
        assert!(check_owners(&replica.view()).is_err());
    }
}
