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

/// Names that a token may use.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Names {
    /// This one; the empty text is none at all.
    Exact(String),
    /// All that begin like this; the empty text is all.
    Prefix(String),
}

impl Names {
    pub fn all() -> Self {
        Self::Prefix(String::new())
    }

    pub fn contain(&self, name: &str) -> bool {
        match self {
            Self::Exact(only) => !only.is_empty() && only == name,
            Self::Prefix(prefix) => name.starts_with(prefix.as_str()),
        }
    }

    /// Whether each of the `other` names is among these.
    pub fn cover(&self, other: &Names) -> bool {
        match (self, other) {
            (_, Self::Exact(only)) => only.is_empty() || self.contain(only),
            (Self::Prefix(prefix), Self::Prefix(other)) => other.starts_with(prefix.as_str()),
            (Self::Exact(_), Self::Prefix(_)) => false,
        }
    }

    /// The same names behind `prefix`.
    pub fn behind(&self, prefix: &str) -> Self {
        match self {
            Self::Exact(none) if none.is_empty() => self.clone(),
            Self::Exact(only) => Self::Exact(format!("{prefix}{only}")),
            Self::Prefix(start) => Self::Prefix(format!("{prefix}{start}")),
        }
    }

    /// The other way round: `None` if some of the names do not begin with `prefix`.
    pub fn without(&self, prefix: &str) -> Option<Self> {
        match self {
            Self::Exact(none) if none.is_empty() => Some(self.clone()),
            Self::Exact(only) => Some(Self::Exact(only.strip_prefix(prefix)?.to_owned())),
            Self::Prefix(start) => Some(Self::Prefix(start.strip_prefix(prefix)?.to_owned())),
        }
    }
}

/// The rights in one group of operations.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
pub struct Rights {
    #[serde(default, deserialize_with = "or_default")]
    pub read: bool,
    #[serde(default, deserialize_with = "or_default")]
    pub write: bool,
}

/// Operations by their groups.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
pub struct Groups {
    #[serde(default, deserialize_with = "or_default")]
    pub account: Rights,
    #[serde(default, deserialize_with = "or_default")]
    pub basin: Rights,
    #[serde(default, deserialize_with = "or_default")]
    pub stream: Rights,
}

impl Groups {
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

/// What a token may do, as it was asked for. Kinds of names that are not given have none.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
pub struct Scope {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub basins: Option<Names>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub streams: Option<Names>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub access_tokens: Option<Names>,
    #[serde(default, deserialize_with = "or_default")]
    pub op_groups: Groups,
    /// Allowed besides those of the groups. Each once.
    #[serde(default, deserialize_with = "each_once")]
    pub ops: Vec<Operation>,
}

impl Scope {
    /// Everything.
    pub fn all() -> Self {
        Self {
            basins: Some(Names::all()),
            streams: Some(Names::all()),
            access_tokens: Some(Names::all()),
            op_groups: Groups::ALL,
            ops: Vec::new(),
        }
    }

    /// Refuses names that nothing can have. Clients that read the scope would stumble over them.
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

    /// Whether the operation is allowed on some name.
    pub fn grants(&self, operation: Operation) -> bool {
        self.op_groups.grant(operation) || self.ops.contains(&operation)
    }

    /// Whether no operation is allowed at all.
    pub fn is_idle(&self) -> bool {
        !Operation::ALL.iter().any(|operation| self.grants(*operation))
    }

    /// Whether this allows all that the `other` one does.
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
