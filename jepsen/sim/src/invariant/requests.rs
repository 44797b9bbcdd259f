//! What nodes may ask of the stores.
//!
//! - No name of a segment object is used for two contents: whoever finds it taken counts on the bytes being its own (I8).
//! - A worker deletes a chunk only after a majority of the voters has claimed the store anew. Otherwise old copies of
//!   their directories would start, and miss the chunk (W2).

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::ensure;
use millrace_api::segment::SEGMENT_PREFIX;
use millrace_wal::claim::CLAIMS_PREFIX;

use crate::store::{Asked, Request, WAL_PREFIX};

#[derive(Default)]
pub struct Requests {
    /// By segment object: the hash of its bytes.
    contents: BTreeMap<String, u64>,
    /// By chunk: when it was first sent.
    written: BTreeMap<String, Duration>,
    /// By member: when it last sent a claim.
    claimed: BTreeMap<u64, Duration>,
}

impl Requests {
    /// Takes the requests to all stores in the order of time. The machines after `members` are guests.
    pub fn check(&mut self, members: u64, request: Request) -> anyhow::Result<()> {
        let Request { at, node, key, asked } = request;
        match asked {
            Asked::Create(hash) if key.starts_with(SEGMENT_PREFIX) => {
                let first = *self.contents.entry(key.clone()).or_insert(hash);
                ensure!(first == hash, "I8: {key} was written with two different contents");
            }
            Asked::Create(_) if key.starts_with(WAL_PREFIX) => {
                self.written.entry(key).or_insert(at);
            }
            Asked::Create(_) if key.starts_with(CLAIMS_PREFIX) && node <= members => {
                self.claimed.insert(node, at);
            }
            Asked::Delete if node > members => {
                let Some(written) = self.written.get(&key) else {
                    return Ok(());
                };
                let claims = self.claimed.values().filter(|at| *at >= written).count() as u64;
                // One member at a time may lack its vote.
                ensure!(
                    2 * claims >= members,
                    "W2: the worker on node {node} deletes {key}, after which {claims} members have claimed the store"
                );
            }
            _ => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(seconds: u64, node: u64, asked: Asked, key: &str) -> Request {
        Request {
            at: Duration::from_secs(seconds),
            node,
            key: key.into(),
            asked,
        }
    }

    #[test]
    fn a_name_with_two_contents_is_found() {
        let mut requests = Requests::default();
        for (hash, is_sound) in [(7, true), (7, true), (8, false)] {
            let create = request(1, 1, Asked::Create(hash), SEGMENT_PREFIX);
            assert_eq!(requests.check(3, create).is_ok(), is_sound);
        }
    }

    #[test]
    fn a_worker_that_deletes_before_a_majority_has_claimed_is_found() {
        let mut requests = Requests::default();
        let mut check = |seconds, node, asked, key| requests.check(3, request(seconds, node, asked, key));
        check(1, 1, Asked::Create(0), CLAIMS_PREFIX).unwrap();
        check(2, 4, Asked::Create(0), WAL_PREFIX).unwrap();
        check(3, 2, Asked::Create(0), CLAIMS_PREFIX).unwrap();
        assert!(check(4, 4, Asked::Delete, WAL_PREFIX).is_err());
        check(5, 3, Asked::Create(0), CLAIMS_PREFIX).unwrap();
        check(6, 4, Asked::Delete, WAL_PREFIX).unwrap();
    }
}
