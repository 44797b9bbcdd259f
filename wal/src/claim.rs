//! Claims: which data directory of a node has used a store last.
//!
//! A data directory must not be used any more once the node has gone on with another copy of it. So each node leaves a
//! numbered object in the store. The one with the highest number has an incarnation that only the right directory
//! knows. What follows from that is decided in the server.
//!
//! | offset | bytes | field |
//! |---|---|---|
//! | 0 | 8 | magic `MRCLAIM\0` |
//! | 8 | 2 | version: 1 |
//! | 10 | 2 | zero |
//! | 12 | 8 | node, big-endian |
//! | 20 | 8 | number, big-endian |
//! | 28 | 16 | incarnation, big-endian |
//! | 44 | 4 | CRC32C of bytes 0 to 44 |

use bytes::Bytes;
use millrace_api::id::{Incarnation, NodeId};

use crate::zone::StoreError;

pub const CLAIM_MAGIC: [u8; 8] = *b"MRCLAIM\0";
pub const CLAIMS_PREFIX: &str = "claims/";
const FENCE_NUMBER: u64 = 1 << 62;
const CLAIM_LEN: usize = 48;
const VERSION: u16 = 1;
const CRC_AT: usize = 44;

/// A node's word that its data directory is the one in use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Claim {
    pub node: NodeId,
    /// Of the claims of one node, the highest counts.
    pub number: u64,
    /// Random. The directory records it before the claim is in the store.
    pub incarnation: Incarnation,
}

impl Claim {
    /// The claim that a forced recovery makes for a lost node. It is higher than any other, and no directory knows it.
    pub fn fence(node: NodeId) -> Self {
        Self {
            node,
            number: FENCE_NUMBER,
            incarnation: Incarnation::FENCED,
        }
    }

    /// The node in the key of a claim.
    pub fn node_of(key: &str) -> Option<NodeId> {
        let (node, _) = key.strip_prefix(CLAIMS_PREFIX)?.split_once('/')?;
        u64::from_str_radix(node, 16).ok().map(NodeId)
    }

    /// The directory of a node's claims, which sort by their numbers.
    pub fn prefix(node: NodeId) -> String {
        format!("{CLAIMS_PREFIX}{:016x}/", node.0)
    }

    pub fn key(&self) -> String {
        format!("{}{:016x}", Self::prefix(self.node), self.number)
    }

    pub fn encode(&self) -> Bytes {
        let mut out = Vec::with_capacity(CLAIM_LEN);
        out.extend_from_slice(&CLAIM_MAGIC);
        out.extend_from_slice(&VERSION.to_le_bytes());
        out.extend_from_slice(&[0; 2]);
        out.extend_from_slice(&self.node.0.to_be_bytes());
        out.extend_from_slice(&self.number.to_be_bytes());
        out.extend_from_slice(&self.incarnation.to_bytes());
        let crc = crc32c::crc32c(&out);
        out.extend_from_slice(&crc.to_le_bytes());
        out.into()
    }

    /// Reads a claim. Anything but a whole one of a known version is `Corrupt`.
    pub fn decode(bytes: &[u8]) -> Result<Self, StoreError> {
        let corrupt = |why| Err(StoreError::Corrupt(format!("claim: {why}")));
        let Ok(bytes) = <&[u8; CLAIM_LEN]>::try_from(bytes) else {
            return corrupt("wrong length");
        };
        if bytes[..8] != CLAIM_MAGIC {
            return corrupt("invalid magic number");
        }
        if crc32c::crc32c(&bytes[..CRC_AT]).to_le_bytes() != bytes[CRC_AT..] {
            return corrupt("checksum mismatch");
        }
        if bytes[8..10] != VERSION.to_le_bytes() {
            return corrupt("unknown version");
        }
        let number = |at: usize| u64::from_be_bytes(bytes[at..at + 8].try_into().expect("8 bytes"));
        Ok(Self {
            node: NodeId(number(12)),
            number: number(20),
            incarnation: Incarnation::from_bytes(bytes[28..CRC_AT].try_into().expect("16 bytes")),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLAIM: Claim = Claim {
        node: NodeId(1),
        number: 0x0203,
        incarnation: Incarnation(0x0405),
    };

    /// Kept: a release that wrote or read them otherwise would find none.
    #[test]
    fn a_claim_keeps_its_key_and_its_bytes() {
        assert_eq!(CLAIM.key(), "claims/0000000000000001/0000000000000203");
        let fence = Claim::fence(NodeId(1)).key();
        assert_eq!(fence, "claims/0000000000000001/4000000000000000");
        assert_eq!(Claim::node_of(&fence), Some(NodeId(1)));
        let expected =
            "4d52434c41494d00010000000000000000000001000000000000020300000000000000000000000000000405";
        let bytes = CLAIM.encode();
        let hex: String = bytes[..CRC_AT].iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(hex, expected);
    }

    #[test]
    fn a_damaged_claim_is_corrupt() {
        let good = CLAIM.encode();
        assert_eq!(Claim::decode(&good), Ok(CLAIM));
        for i in 0..good.len() {
            let mut bad = good.to_vec();
            bad[i] ^= 0x10;
            assert!(
                matches!(Claim::decode(&bad), Err(StoreError::Corrupt(_))),
                "byte {i}"
            );
            assert!(Claim::decode(&good[..i]).is_err());
        }
    }
}
