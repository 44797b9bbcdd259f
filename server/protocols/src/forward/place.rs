//! Decides which cluster of an account serves a request.
//!
//! A request for one of this cluster's basins is routed by the node's own metadata, without a call to the home. That
//! metadata may be behind, so `basin_not_found` for such a request is sent only after the home has confirmed it.

use axum::http::request::Parts;
use axum::response::Response;
use millrace_api::error::ErrorCode;
use millrace_api::name::BasinName;
use millrace_server_base::error::ServiceError;
use millrace_server_service::access::{Access, Entrance};
use millrace_server_service::clusters::{Located, Peer};
use millrace_server_service::traffic::Code;

use super::{Envelope, not_applied};
use crate::web::failure::code_of;

/// Where a request belongs.
#[derive(Clone)]
pub(crate) enum Target {
    /// Also a malformed request, which its handler refuses.
    Anywhere,
    Home,
    Basin(BasinName),
}

pub(crate) enum Place {
    Local(Local),
    Remote(Peer),
}

/// A request that this cluster serves.
#[must_use = "the response must be confirmed"]
pub(crate) enum Local {
    /// Every response is final.
    Certain,
    /// The basin may have been deleted here, and another location may have taken its name.
    Assumed(BasinName),
}

impl Local {
    /// Fails with a retryable error if the response denies a basin that may exist elsewhere.
    pub async fn confirm(self, entrance: &Entrance, response: Response) -> Result<Response, ServiceError> {
        if let Self::Assumed(basin) = self
            && code_of(&response) == Code::Api(ErrorCode::BasinNotFound)
            && let Located::At(peer) = Box::pin(locate(entrance, &basin, true)).await?
        {
            return Err(moved_to(&peer));
        }
        Ok(response)
    }
}

/// `Some` if this node can serve the request without a call to another. `target` is `None` outside the API.
pub(crate) fn local(
    entrance: &Entrance,
    target: impl FnOnce() -> Option<Target>,
) -> Result<Option<Local>, ServiceError> {
    let clusters = entrance.clusters();
    let Some(account) = clusters.account()? else {
        return Ok(Some(Local::Certain));
    };
    Ok(match target() {
        None => Some(Local::Certain),
        // Authentication refuses it, and the gateway tells an `EventSource` in its own way.
        _ if !clusters.membership_of(Some(&account)).serves() => None,
        Some(Target::Anywhere) => Some(Local::Certain),
        Some(Target::Home) => account.is_home().then_some(Local::Certain),
        Some(Target::Basin(basin)) => clusters.owns(&basin)?.then_some(Local::Assumed(basin)),
    })
}

/// The cluster for a request that is not known to be [`local`].
pub(crate) async fn find(
    entrance: &Entrance,
    access: &Access,
    target: &Target,
    parts: &Parts,
) -> Result<Place, ServiceError> {
    let was_forwarded = parts.extensions.get::<Envelope>().is_some();
    let place = match (target, entrance.clusters().account()?) {
        (Target::Basin(basin), _) if access.is_in_scope(basin) => {
            match locate(entrance, basin, was_forwarded).await? {
                Located::Here => Place::Local(Local::Assumed(basin.clone())),
                Located::At(peer) => Place::Remote(peer),
                Located::Nowhere => Place::Local(Local::Certain),
            }
        }
        (Target::Home, Some(account)) if !account.is_home() => Place::Remote(Peer::home(&account)?),
        _ => Place::Local(Local::Certain),
    };
    match place {
        Place::Remote(peer) if was_forwarded => Err(moved_to(&peer)),
        place => Ok(place),
    }
}

async fn locate(entrance: &Entrance, basin: &BasinName, must_confirm: bool) -> Result<Located, ServiceError> {
    let located = entrance.clusters().locate(basin, must_confirm).await;
    located.map_err(|error| not_applied(format!("failed to locate basin {basin:?} ({error})")))
}

fn moved_to(peer: &Peer) -> ServiceError {
    not_applied(format!("the request now belongs to location {}", peer.location))
}
