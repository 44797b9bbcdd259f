//! What is counted, and under which number it is stored.

use millrace_api::config::StorageClass;
use millrace_metadata::command::Outcome;

macro_rules! counters {
    ($($(#[$doc:meta])* $name:ident = $number:literal, $text:literal;)*) => {
        /// Numbers are stored: one that was used once is never given to anything else. They have no gaps, because
        /// counters in memory are found by them.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum Counter { $($(#[$doc])* $name = $number),* }

        impl Counter {
            pub const ALL: &[Self] = &[$(Self::$name),*];

            /// As reports for clients call it.
            pub fn name(self) -> &'static str {
                match self { $(Self::$name => $text),* }
            }
        }
    };
}

counters! {
    /// Batches that became durable, by the class of their stream.
    AppendsStandard = 1, "standard";
    AppendsExpress = 2, "express";
    /// Metered bytes of records, as everywhere.
    AppendedBytes = 3, "append_throughput";
    /// Replies with a batch, or with none.
    ReadsUnary = 4, "unary";
    /// Batches of sessions.
    ReadsStreaming = 5, "streaming";
    ReadBytes = 6, "read_throughput";
    ListBasins = 7, "list-basins";
    CreateBasin = 8, "create-basin";
    DeleteBasin = 9, "delete-basin";
    ReconfigureBasin = 10, "reconfigure-basin";
    GetBasinConfig = 11, "get-basin-config";
    AccountMetrics = 12, "account-metrics";
    IssueAccessToken = 13, "issue-access-token";
    RevokeAccessToken = 14, "revoke-access-token";
    ListAccessTokens = 15, "list-access-tokens";
    ListLocations = 16, "list-locations";
    GetDefaultLocation = 17, "get-default-location";
    SetDefaultLocation = 18, "set-default-location";
    ListStreams = 19, "list-streams";
    CreateStream = 20, "create-stream";
    DeleteStream = 21, "delete-stream";
    ReconfigureStream = 22, "reconfigure-stream";
    GetStreamConfig = 23, "get-stream-config";
    CheckTail = 24, "check-tail";
    BasinMetrics = 25, "basin-metrics";
    StreamMetrics = 26, "stream-metrics";
}

/// Operations that are counted for the account.
pub const ACCOUNT_OPERATIONS: [Counter; 12] = [
    Counter::ListBasins,
    Counter::CreateBasin,
    Counter::DeleteBasin,
    Counter::ReconfigureBasin,
    Counter::GetBasinConfig,
    Counter::AccountMetrics,
    Counter::IssueAccessToken,
    Counter::RevokeAccessToken,
    Counter::ListAccessTokens,
    Counter::ListLocations,
    Counter::GetDefaultLocation,
    Counter::SetDefaultLocation,
];

/// Operations that are counted for their basin. Appends and reads have counters of their own.
pub const BASIN_OPERATIONS: [Counter; 8] = [
    Counter::ListStreams,
    Counter::CreateStream,
    Counter::DeleteStream,
    Counter::ReconfigureStream,
    Counter::GetStreamConfig,
    Counter::CheckTail,
    Counter::BasinMetrics,
    Counter::StreamMetrics,
];

impl Counter {
    pub fn number(self) -> u32 {
        self as u32
    }

    pub fn appends(class: StorageClass) -> Self {
        match class {
            StorageClass::Standard => Self::AppendsStandard,
            StorageClass::Express => Self::AppendsExpress,
        }
    }

    /// A request to create or change a basin.
    pub fn basin_provisioned(outcome: Outcome) -> Self {
        match outcome {
            Outcome::Created | Outcome::Noop => Self::CreateBasin,
            Outcome::Updated => Self::ReconfigureBasin,
        }
    }

    /// A request to create or change a stream.
    pub fn stream_provisioned(outcome: Outcome) -> Self {
        match outcome {
            Outcome::Created | Outcome::Noop => Self::CreateStream,
            Outcome::Updated => Self::ReconfigureStream,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_have_no_gaps_and_every_operation_belongs_somewhere() {
        let numbers = Counter::ALL.iter().map(|counter| counter.number());
        assert!(numbers.eq(1..=Counter::ALL.len() as u32));
        let operations = ACCOUNT_OPERATIONS.iter().chain(&BASIN_OPERATIONS);
        assert!(operations.eq(&Counter::ALL[6..]));
    }
}
