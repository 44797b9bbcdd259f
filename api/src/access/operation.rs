//! The operations that a token may be allowed, in one table.

use std::fmt;

use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// Operations that are allowed together.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Group {
    Account,
    Basin,
    Stream,
}

/// The half of a group that an operation belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Right {
    Read,
    Write,
}

/// What an operation is about, and so which names have to be in a token's scope.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum On {
    /// The account as a whole.
    Account,
    Basin,
    /// A stream and its basin.
    Stream,
    AccessToken,
}

macro_rules! operations {
    ($($variant:ident $text:literal in $group:ident $right:ident, on $on:ident;)*) => {
        /// An operation that an access token can be allowed to perform.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
        pub enum Operation {
            $(
                #[doc = concat!("`", $text, "`, in the group ", stringify!($group), " (", stringify!($right), ").")]
                $variant
            ),*
        }

        impl Operation {
            /// All operations.
            pub const ALL: &'static [Operation] = &[$(Operation::$variant),*];

            /// Returns the name used in the HTTP API, such as `list-basins`.
            pub const fn as_str(self) -> &'static str {
                match self { $(Operation::$variant => $text),* }
            }

            /// Returns the operation's group.
            pub const fn group(self) -> Group {
                match self { $(Operation::$variant => Group::$group),* }
            }

            /// Returns whether the operation counts as a read or a write in its group.
            pub const fn right(self) -> Right {
                match self { $(Operation::$variant => Right::$right),* }
            }

            const fn on(self) -> On {
                match self { $(Operation::$variant => On::$on),* }
            }
        }
    };
}

operations! {
    ListBasins "list-basins" in Account Read, on Account;
    CreateBasin "create-basin" in Account Write, on Basin;
    DeleteBasin "delete-basin" in Account Write, on Basin;
    ReconfigureBasin "reconfigure-basin" in Account Write, on Basin;
    GetBasinConfig "get-basin-config" in Basin Read, on Basin;
    IssueAccessToken "issue-access-token" in Account Write, on AccessToken;
    RevokeAccessToken "revoke-access-token" in Account Write, on AccessToken;
    ListAccessTokens "list-access-tokens" in Account Read, on Account;
    ListStreams "list-streams" in Basin Read, on Basin;
    CreateStream "create-stream" in Basin Write, on Stream;
    DeleteStream "delete-stream" in Basin Write, on Stream;
    GetStreamConfig "get-stream-config" in Stream Read, on Stream;
    ReconfigureStream "reconfigure-stream" in Basin Write, on Stream;
    CheckTail "check-tail" in Stream Read, on Stream;
    Append "append" in Stream Write, on Stream;
    Read "read" in Stream Read, on Stream;
    Trim "trim" in Stream Write, on Stream;
    Fence "fence" in Stream Write, on Stream;
    AccountMetrics "account-metrics" in Account Read, on Account;
    BasinMetrics "basin-metrics" in Basin Read, on Basin;
    StreamMetrics "stream-metrics" in Stream Read, on Stream;
    ListLocations "list-locations" in Account Read, on Account;
    GetDefaultLocation "get-default-location" in Account Read, on Account;
    SetDefaultLocation "set-default-location" in Account Write, on Account;
}

impl Operation {
    /// Looks up an operation by its [name](Self::as_str).
    pub fn parse(text: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|known| known.as_str() == text)
    }

    /// Returns whether the operation needs a basin name that is in scope.
    pub fn is_on_basin(self) -> bool {
        matches!(self.on(), On::Basin | On::Stream)
    }

    /// Returns whether the operation needs a stream name that is in scope.
    pub fn is_on_stream(self) -> bool {
        self.on() == On::Stream
    }

    /// Returns whether the operation needs a token ID that is in scope.
    pub fn is_on_access_token(self) -> bool {
        self.on() == On::AccessToken
    }
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl Serialize for Operation {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.as_str())
    }
}

impl<'de> Deserialize<'de> for Operation {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        Self::parse(&text).ok_or_else(|| D::Error::custom(format!("unknown operation {text:?}")))
    }
}
