//! The operation that a call asks for, by its path alone.

use millrace_api::access::Operation;

/// Ensuring counts as creating, and every command record as appending.
pub(crate) fn of(path: &str) -> Option<Operation> {
    Some(match path.rsplit_once('/')?.1 {
        "Append" | "AppendSession" => Operation::Append,
        "Read" | "ReadSession" | "CreateReadLink" => Operation::Read,
        "CheckTail" => Operation::CheckTail,
        "CreateStream" | "EnsureStream" => Operation::CreateStream,
        "ListStreams" => Operation::ListStreams,
        "GetStreamConfig" => Operation::GetStreamConfig,
        "ReconfigureStream" => Operation::ReconfigureStream,
        "DeleteStream" => Operation::DeleteStream,
        "CreateBasin" | "EnsureBasin" => Operation::CreateBasin,
        "ListBasins" => Operation::ListBasins,
        "GetBasinConfig" => Operation::GetBasinConfig,
        "ReconfigureBasin" => Operation::ReconfigureBasin,
        "DeleteBasin" => Operation::DeleteBasin,
        "IssueAccessToken" => Operation::IssueAccessToken,
        "ListAccessTokens" => Operation::ListAccessTokens,
        "RevokeAccessToken" => Operation::RevokeAccessToken,
        "ListLocations" => Operation::ListLocations,
        "GetDefaultLocation" => Operation::GetDefaultLocation,
        "SetDefaultLocation" => Operation::SetDefaultLocation,
        "GetAccountUsage" => Operation::AccountMetrics,
        "GetBasinUsage" => Operation::BasinMetrics,
        "GetStreamUsage" => Operation::StreamMetrics,
        _ => return None,
    })
}
