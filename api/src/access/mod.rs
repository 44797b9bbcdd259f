//! What an access token may do, and on what.
//!
//! ```text
//!  Scope ─┬─ op_groups, ops                   operations
//!         └─ basins, streams, access_tokens   names on which they are allowed
//! ```
//!
//! [`permits`] is the whole rule. The JSON of these types is that of the S2 v1 API.

mod expiry;
mod operation;
#[cfg(test)]
mod tests;

use serde::{Deserialize, Deserializer, Serialize};

use crate::name::{AccessTokenId, BasinName, InvalidName, StreamName};

pub use self::expiry::Expiry;
pub use self::operation::{Group, Operation, Right};

/// A set of basin names, stream names or token IDs in a [`Scope`].
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Names {
    /// Exactly this name. The empty string matches nothing.
    Exact(String),
    /// All names with this prefix. The empty string matches everything.
    Prefix(String),
}

impl Names {
    /// Returns the set of all names.
    pub fn all() -> Self {
        Self::Prefix(String::new())
    }

    /// Returns whether the set contains `name`.
    pub fn contain(&self, name: &str) -> bool {
        match self {
            Self::Exact(only) => !only.is_empty() && only == name,
            Self::Prefix(prefix) => name.starts_with(prefix.as_str()),
        }
    }

    /// Returns whether the set contains every name in `other`.
    pub fn cover(&self, other: &Names) -> bool {
        match (self, other) {
            (_, Self::Exact(only)) => only.is_empty() || self.contain(only),
            (Self::Prefix(prefix), Self::Prefix(other)) => other.starts_with(prefix.as_str()),
            (Self::Exact(_), Self::Prefix(_)) => false,
        }
    }

    /// Prepends `prefix` to every name.
    pub fn behind(&self, prefix: &str) -> Self {
        match self {
            Self::Exact(none) if none.is_empty() => self.clone(),
            Self::Exact(only) => Self::Exact(format!("{prefix}{only}")),
            Self::Prefix(start) => Self::Prefix(format!("{prefix}{start}")),
        }
    }

    /// Removes `prefix` from every name. Returns `None` if some do not start with it.
    pub fn without(&self, prefix: &str) -> Option<Self> {
        match self {
            Self::Exact(none) if none.is_empty() => Some(self.clone()),
            Self::Exact(only) => Some(Self::Exact(only.strip_prefix(prefix)?.to_owned())),
            Self::Prefix(start) => Some(Self::Prefix(start.strip_prefix(prefix)?.to_owned())),
        }
    }
}

/// The permissions for one group of [`Operation`]s.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
pub struct Rights {
    /// Allows the group's read operations.
    #[serde(default, deserialize_with = "or_default")]
    pub read: bool,
    /// Allows the group's write operations. It does not imply `read`.
    #[serde(default, deserialize_with = "or_default")]
    pub write: bool,
}

/// Permissions for whole groups of operations. [`Operation`] lists the group of each.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
pub struct Groups {
    /// Operations such as listing and creating basins and access tokens.
    #[serde(default, deserialize_with = "or_default")]
    pub account: Rights,
    /// Operations such as listing, creating and deleting streams.
    #[serde(default, deserialize_with = "or_default")]
    pub basin: Rights,
    /// Operations such as reading, appending and trimming.
    #[serde(default, deserialize_with = "or_default")]
    pub stream: Rights,
}

impl Groups {
    /// Read and write permission for every group.
    pub const ALL: Self = {
        let all = Rights {
            read: true,
            write: true,
        };
        Self {
            account: all,
            basin: all,
            stream: all,
        }
    };

    fn grant(&self, operation: Operation) -> bool {
        let rights = match operation.group() {
            Group::Account => self.account,
            Group::Basin => self.basin,
            Group::Stream => self.stream,
        };
        match operation.right() {
            Right::Read => rights.read,
            Right::Write => rights.write,
        }
    }
}

/// An access token's permissions. The default allows nothing.
///
/// A request is allowed if `op_groups` or `ops` grants its operation, and every name that it uses is in scope.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
pub struct Scope {
    /// The accessible basins. `None` matches nothing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub basins: Option<Names>,
    /// The accessible streams in those basins. `None` matches nothing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub streams: Option<Names>,
    /// The IDs of the tokens that can be issued, listed or revoked. `None` matches nothing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub access_tokens: Option<Names>,
    /// The allowed groups of operations.
    #[serde(default, deserialize_with = "or_default")]
    pub op_groups: Groups,
    /// Operations that are allowed in addition to `op_groups`, without duplicates.
    #[serde(default, deserialize_with = "each_once")]
    pub ops: Vec<Operation>,
}

impl Scope {
    /// Returns a scope that allows everything.
    pub fn all() -> Self {
        Self {
            basins: Some(Names::all()),
            streams: Some(Names::all()),
            access_tokens: Some(Names::all()),
            op_groups: Groups::ALL,
            ops: Vec::new(),
        }
    }

    /// Checks that all names and prefixes are valid.
    pub fn check(&self) -> Result<(), InvalidName> {
        macro_rules! check {
            ($names:expr, $Name:ident) => {
                match $names {
                    Some(Names::Exact(name)) if !name.is_empty() => $Name::new(name).map(drop)?,
                    Some(Names::Prefix(prefix)) => $Name::check_prefix(prefix)?,
                    Some(Names::Exact(_)) | None => {}
                }
            };
        }
        check!(&self.basins, BasinName);
        check!(&self.streams, StreamName);
        check!(&self.access_tokens, AccessTokenId);
        Ok(())
    }

    /// Returns whether the scope grants the operation, regardless of names.
    pub fn grants(&self, operation: Operation) -> bool {
        self.op_groups.grant(operation) || self.ops.contains(&operation)
    }

    /// Returns whether the scope grants no operation.
    pub fn is_idle(&self) -> bool {
        !Operation::ALL.iter().any(|operation| self.grants(*operation))
    }

    /// Returns whether this scope allows everything that `other` does.
    pub fn covers(&self, other: &Scope) -> bool {
        let mut operations = Operation::ALL.iter();
        let cover = |own: &Option<Names>, other: &Option<Names>| match (own, other) {
            (_, None) => true,
            (Some(own), Some(other)) => own.cover(other),
            (None, Some(other)) => Names::Exact(String::new()).cover(other),
        };
        operations.all(|operation| self.grants(*operation) || !other.grants(*operation))
            && cover(&self.basins, &other.basins)
            && cover(&self.streams, &other.streams)
            && cover(&self.access_tokens, &other.access_tokens)
    }
}

/// Whether a token with this scope may do this on the basin, the stream and the access token of these names. An operation
/// on something that is not named is not allowed.
pub fn permits(
    scope: &Scope,
    operation: Operation,
    basin: Option<&str>,
    stream: Option<&str>,
    access_token: Option<&str>,
) -> bool {
    let within = |names: &Option<Names>, name: Option<&str>, is_needed: bool| match (names, name) {
        (Some(names), Some(name)) => names.contain(name),
        (None, Some(_)) => false,
        (_, None) => !is_needed,
    };
    scope.grants(operation)
        && within(&scope.basins, basin, operation.is_on_basin())
        && within(&scope.streams, stream, operation.is_on_stream())
        && within(&scope.access_tokens, access_token, operation.is_on_access_token())
}

fn or_default<'de, D: Deserializer<'de>, T: Default + Deserialize<'de>>(from: D) -> Result<T, D::Error> {
    Ok(Option::deserialize(from)?.unwrap_or_default())
}

fn each_once<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<Operation>, D::Error> {
    let mut operations: Vec<Operation> = or_default(from)?;
    let mut seen = Vec::new();
    operations.retain(|operation| {
        let is_first = !seen.contains(operation);
        if is_first {
            seen.push(*operation);
        }
        is_first
    });
    Ok(operations)
}
