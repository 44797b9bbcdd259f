//! Who a watch belongs to, and how tenants share the limits on watches and their events.

use millrace_api::id::BasinId;
use millrace_api::name::AccessTokenId;
use sha2::{Digest, Sha256};

use super::prefix_tree::Tree;

/// The token that created a watch. The default is an operator's.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Creator {
    /// The length of the token's stream prefix, with which the watch's prefix starts.
    pub scope_len: u32,
    /// Identifies the token or, if it has one, its highest issuer below the root token. 0 for an operator.
    pub family: u64,
    /// The number of its issuers below the root token.
    pub depth: u32,
}

/// A limit on the watches that cover one name. Its tree has the watches that count toward it.
pub struct Pool {
    pub tree: Tree,
    pub most: u32,
    /// Completes "watches of".
    pub owners: &'static str,
}

impl Creator {
    pub fn family_of(token: &AccessTokenId) -> u64 {
        hash(&[token.as_bytes()])
    }

    /// Tokens with different prefixes have separate pools, so a tenant cannot use up its backend's. A tenant that can
    /// issue tokens could nest any number of prefixes, so each generation of a family has a second limit. The
    /// tenant's tokens are then in a later generation than its backend.
    pub fn pools(self, basin: BasinId) -> Vec<Pool> {
        let pool = |number, most, owners| Pool {
            tree: Tree { number, basin },
            most,
            owners,
        };
        match self.scope_len {
            // A copy creates the watches of all tenants with an operator's token.
            0 if self.family == 0 => vec![pool(1, 64, "operators")],
            0 => vec![pool(2, 16, "tokens for the whole basin")],
            len => {
                let scope = pool(2 + u64::from(len), 8, "tokens with this stream prefix");
                let family = pool(
                    (self.family ^ u64::from(self.depth.min(3))) | 1 << 63,
                    16,
                    "tokens from this issuer",
                );
                Vec::from_iter([scope].into_iter().chain((self.depth > 0).then_some(family)))
            }
        }
    }

    /// For a watch with this prefix.
    pub fn shares(self, basin: BasinId, prefix: &str) -> Shares {
        let (basin, prefix) = (basin.to_bytes(), prefix.as_bytes());
        let scope = prefix.get(..self.scope_len as usize).unwrap_or(prefix);
        let (family, scope_kind) = match self.family {
            0 => (hash(&[b"operators", &basin]), b"o"),
            family => (family, b"t"),
        };
        [family, hash(&[b"b", &basin]), hash(&[scope_kind, &basin, scope])]
    }
}

/// The groups whose use of a budget counts against a watch: its creator's family, its basin, and its creator's scope.
pub type Shares = [u64; 3];

/// How much more of a budget a watch may take, given how much all watches, its [`Shares`] and it itself hold.
///
/// A watch gets at most an eighth, a scope a fifth, and a family or a basin half. Each gets less as the budget fills, so
/// the largest users are stopped first and the others still find room.
pub fn fair_room(budget: u64, total: u64, [family, basin, scope]: [u64; 3], own: u64) -> u64 {
    budget.saturating_sub(total + family + basin + 2 * scope + 3 * own) / 8
}

/// The results are stored, so this must never change.
fn hash(parts: &[&[u8]]) -> u64 {
    let digest = Sha256::digest(parts.concat());
    u64::from_be_bytes(std::array::from_fn(|at| digest[at]))
}
