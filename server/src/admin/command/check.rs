//! `check`: compares the metadata of all replicas.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::json;
use tokio::time::Instant;

use super::{PAUSE, Session};
use crate::admin::pb;

/// A member that does not answer so many times is not waited for.
const ATTEMPTS_MAX: u32 = 6;

impl Session {
    pub(super) async fn check(&mut self) -> anyhow::Result<bool> {
        self.progress
            .say("computing the metadata checksum on every replica");
        let compared = self.retry("comparing replicas", pb::CompareStateRequest { reads_sums: true });
        let compared = compared.await?;
        let (index, checksum) = (compared.index, compared.checksum);
        let status = self.led().await?;
        // Frontends and workers may be about to go.
        let members = status.members().filter(|node| !node.is_transient());
        let members: BTreeMap<u64, String> = members
            .map(|node| (node.node, node.cluster_address.clone()))
            .collect();
        let (agree, silent) = self.wait_compared(&members, &compared).await;
        let checksum = format!("{checksum:08x}");
        let mut text = format!(
            "{} of {} replicas agree: checksum {checksum} at entry {index}\n",
            agree.len(),
            members.len()
        );
        for (node, why) in &silent {
            text += &format!("node {node} has not verified the checksum: {why}\n");
        }
        if !silent.is_empty() {
            text += "a replica that finds a mismatch, now or later, logs an error and stops\n";
        }
        let json = json!({
            "index": index, "checksum": checksum, "agree": agree,
            "not_compared": silent.keys().collect::<Vec<_>>(),
        });
        self.print(&json, &text)?;
        Ok(silent.is_empty())
    }

    /// Members that have the same checksum, and why others are not known to.
    async fn wait_compared(
        &mut self,
        members: &BTreeMap<u64, String>,
        compared: &pb::CompareStateResponse,
    ) -> (BTreeSet<u64>, BTreeMap<u64, String>) {
        let mut agree = BTreeSet::new();
        let mut attempts: BTreeMap<u64, u32> = BTreeMap::new();
        loop {
            let mut silent = BTreeMap::new();
            let mut hope = false;
            for (node, address) in members.iter().filter(|(node, _)| !agree.contains(*node)) {
                match self.client.describe(address).await {
                    Ok(answer) if answer.node == *node => match verdict(&answer, compared) {
                        Verdict::Agrees => {}
                        Verdict::Pending(why) => {
                            hope = true;
                            silent.insert(*node, why);
                        }
                        Verdict::Never(why) => {
                            silent.insert(*node, why);
                        }
                    },
                    Ok(answer) => {
                        silent.insert(*node, format!("its address is in use by node {}", answer.node));
                    }
                    Err(error) => {
                        let failed = attempts.entry(*node).or_insert(0);
                        *failed += 1;
                        hope |= *failed < ATTEMPTS_MAX;
                        silent.insert(*node, error.to_string());
                    }
                }
            }
            agree = members
                .keys()
                .copied()
                .filter(|node| !silent.contains_key(node))
                .collect();
            if silent.is_empty() || !hope || Instant::now() + PAUSE >= self.client.deadline {
                return (agree, silent);
            }
            let list: Vec<String> = silent.keys().map(|node| format!("node {node}")).collect();
            self.progress.say(&format!("waiting for {}", list.join(", ")));
            tokio::time::sleep(PAUSE).await;
        }
    }
}

#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    Agrees,
    Pending(String),
    Never(String),
}

fn verdict(replica: &pb::DescribeResponse, compared: &pb::CompareStateResponse) -> Verdict {
    let own = replica.state_sums.iter().find(|sum| sum.index == compared.index);
    let has_applied = replica.applied_index >= compared.compared_at;
    match own.map(|own| (own.checksum, own.error.as_str())) {
        Some((Some(own), _)) if own == compared.checksum => Verdict::Agrees,
        Some((Some(own), _)) => Verdict::Never(format!("its metadata differ, with checksum {own:08x}")),
        Some((None, "")) => Verdict::Pending("it is still computing its own".into()),
        Some((None, error)) => Verdict::Never(error.escape_debug().to_string()),
        None if !has_applied => Verdict::Pending(format!(
            "it has only applied up to entry {}",
            replica.applied_index
        )),
        None if compared.in_background => {
            Verdict::Never("it has restarted or received a snapshot since; run the check again".into())
        }
        // With another checksum it would not have applied the comparison.
        None => Verdict::Agrees,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replica_agrees_with_a_background_sum_only_by_showing_the_same_checksum() {
        let of = |in_background, applied_index, sum: Option<(u64, Option<u32>)>| {
            let sum = sum.map(|(index, checksum)| pb::StateSum {
                index,
                checksum,
                error: String::new(),
            });
            let replica = pb::DescribeResponse {
                applied_index,
                state_sums: sum.into_iter().collect(),
                ..pb::DescribeResponse::default()
            };
            let compared = pb::CompareStateResponse {
                index: 5,
                checksum: 7,
                compared_at: 9,
                in_background,
            };
            verdict(&replica, &compared)
        };
        assert_eq!(of(true, 9, Some((5, Some(7)))), Verdict::Agrees);
        assert!(matches!(of(true, 9, Some((5, Some(8)))), Verdict::Never(_)));
        assert!(matches!(of(true, 9, Some((5, None))), Verdict::Pending(_)));
        assert!(matches!(of(true, 9, Some((4, Some(7)))), Verdict::Never(_)));
        assert!(matches!(of(true, 4, None), Verdict::Pending(_)));
        assert!(matches!(of(false, 8, None), Verdict::Pending(_)));
        assert_eq!(of(false, 9, None), Verdict::Agrees);
    }
}
