//! The operation that a request asks for, by its route alone.

use axum::extract::MatchedPath;
use axum::http::request::Parts;
use millrace_api::access::Operation;

/// `PUT` counts as creating, and every command record as appending.
pub(super) fn of(request: &Parts) -> Option<Operation> {
    let route = request.extensions.get::<MatchedPath>()?.as_str();
    Some(match (route.strip_prefix("/v1")?, request.method.as_str()) {
        ("/streams/{stream}/records", "POST") => Operation::Append,
        ("/streams/{stream}/records" | "/streams/{stream}/read-links", _) => Operation::Read,
        ("/streams/{stream}/records/tail", _) => Operation::CheckTail,
        ("/streams", "POST") | ("/streams/{stream}", "PUT") => Operation::CreateStream,
        ("/streams", _) => Operation::ListStreams,
        ("/streams/{stream}", "PATCH") => Operation::ReconfigureStream,
        ("/streams/{stream}", "DELETE") => Operation::DeleteStream,
        ("/streams/{stream}", _) => Operation::GetStreamConfig,
        ("/basins", "POST") | ("/basins/{basin}", "PUT") => Operation::CreateBasin,
        ("/basins", _) => Operation::ListBasins,
        ("/basins/{basin}", "PATCH") => Operation::ReconfigureBasin,
        ("/basins/{basin}", "DELETE") => Operation::DeleteBasin,
        ("/basins/{basin}", _) => Operation::GetBasinConfig,
        ("/imports", _) | ("/streams/{stream}/import", "GET") => Operation::ListStreams,
        ("/streams/{stream}/import", "DELETE") => Operation::DeleteStream,
        (route, _) if route.starts_with("/streams/{stream}/import") => Operation::CreateStream,
        ("/basins/{basin}/import", "PUT") => Operation::ReconfigureBasin,
        ("/basins/{basin}/import", _) => Operation::GetBasinConfig,
        ("/access-tokens", "POST") => Operation::IssueAccessToken,
        ("/access-tokens", _) => Operation::ListAccessTokens,
        ("/access-tokens/{id}", _) => Operation::RevokeAccessToken,
        ("/metrics", _) => Operation::AccountMetrics,
        ("/metrics/{basin}", _) => Operation::BasinMetrics,
        ("/metrics/{basin}/{stream}", _) => Operation::StreamMetrics,
        ("/locations", _) => Operation::ListLocations,
        ("/locations/default", "PUT") => Operation::SetDefaultLocation,
        ("/locations/default", _) => Operation::GetDefaultLocation,
        _ => return None,
    })
}
