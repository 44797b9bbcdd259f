//! Replaces the store of a zone with one at a URL.

use millrace_api::id::ZoneGen;
use millrace_server_stores::express::ExpressZones;
use millrace_server_stores::location::Location;
use millrace_server_stores::relocate::Relocation;
use millrace_server_stores::replace::ReplaceError;
use serde_json::json;
use tokio_util::task::AbortOnDropHandle;
use tonic::{Request, Status};

use super::{AdminService, status};
use crate::admin::pb;

impl AdminService {
    pub(super) async fn relocate(
        &self,
        request: Request<pb::RelocateZoneRequest>,
    ) -> Result<ZoneGen, Status> {
        let audited = self.audited(&request);
        let pb::RelocateZoneRequest {
            zone,
            url,
            accept_loss,
            prepare_only,
        } = request.into_inner();
        let request = relocation(zone, &url, accept_loss)?;
        let url = request.location.to_string();
        let arguments = json!({"zone": zone, "url": url, "accept_loss": accept_loss});
        if prepare_only {
            let prepared = self.on_zones(move |zones| async move { zones.prepare(&request).await });
            return audited.change("cluster-zones-prepare", arguments, prepared).await;
        }
        let relocated = self.on_zones(move |zones| async move { zones.relocate(&request).await });
        audited
            .change("cluster-zones-replace", arguments, relocated)
            .await
    }

    pub(super) async fn check_store(&self, request: pb::CheckZoneStoreRequest) -> Result<(), Status> {
        let zone_gen = u128::from_str_radix(&request.r#gen, 16).map(ZoneGen);
        let zone_gen =
            zone_gen.map_err(|_| Status::invalid_argument("the generation must be hexadecimal"))?;
        let request = relocation(request.zone, &request.url, false)?;
        self.on_zones(move |zones| async move { zones.check_store(&request, zone_gen).await })
            .await
    }

    /// Runs work that lists whole stores away from the threads that consensus needs.
    async fn on_zones<T, F>(&self, work: impl FnOnce(ExpressZones) -> F) -> Result<T, Status>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, ReplaceError>> + Send + 'static,
    {
        let node = self.node()?;
        let zones = node.express.clone().ok_or_else(no_zones)?;
        let done = AbortOnDropHandle::new(node.storage.runtime().spawn(work(zones))).await;
        done.map_err(|_| Status::unknown("the node is stopping"))?
            .map_err(refused)
    }
}

fn relocation(zone: u32, url: &str, accept_loss: bool) -> Result<Relocation, Status> {
    let location = Location::parse(url).map_err(|error| Status::invalid_argument(error.to_string()))?;
    Ok(Relocation {
        zone,
        location,
        accept_loss,
    })
}

pub(super) fn no_zones() -> Status {
    Status::failed_precondition("this node has no Express zones (--express)")
}

pub(super) fn refused(error: ReplaceError) -> Status {
    match error {
        ReplaceError::Meta(error) => status(error),
        error => Status::failed_precondition(error.to_string()),
    }
}
