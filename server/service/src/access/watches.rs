//! Watches. Their creator must be able to see all that they report, and their readers need only `read`.

use millrace_api::access::{Names, Operation};
use millrace_api::error::ErrorCode;
use millrace_api::json::{ListWatchedResponse, WatchSpec};
use millrace_api::name::{BasinName, StreamName};
use millrace_metadata::record::watch::Watch;
use millrace_server_base::error::ServiceError;

use super::Access;
use crate::audit::Subject;
use crate::operations::page_limit;
use crate::operations::types::ListRequest;

/// An estimate of the memory for a listed stream while the page waits for owners.
const ITEM_BYTES: usize = 1024;

impl Access {
    /// Returns the watch with the caller's automatic prefix, which `name` has already.
    pub(super) fn authorize_watch(
        &self,
        basin: &BasinName,
        name: &StreamName,
        spec: WatchSpec,
    ) -> Result<Watch, ServiceError> {
        self.may(Operation::ListStreams, Some(basin), None, None)?;
        self.may(Operation::CheckTail, Some(basin), Some(name), None)?;
        let caller = &self.ctx.caller;
        let [prefix, strip_prefix] =
            [spec.prefix, spec.strip_prefix].map(|text| format!("{}{text}", caller.stream_prefix()));
        let scope = caller.listed(|scope| &scope.streams);
        if !scope.cover(&Names::Prefix(prefix.clone())) {
            let why = "the access token does not allow list-streams and check-tail on every stream with the watch's prefix";
            let error = ServiceError::new(ErrorCode::PermissionDenied, why);
            self.audit_refusal(Operation::CreateStream, || Subject::stream(basin, name), &error);
            return Err(error);
        }
        Ok(Watch {
            spec: WatchSpec { prefix, strip_prefix },
            is_scoped: scope != Names::all(),
            ..Watch::default()
        })
    }

    /// Removes the caller's automatic prefix. A watch outside the caller's scope shows only what its events do.
    pub(super) fn shown_watch(&self, WatchSpec { prefix, strip_prefix }: &WatchSpec) -> WatchSpec {
        let caller = &self.ctx.caller;
        let is_in_scope = caller
            .listed(|scope| &scope.streams)
            .cover(&Names::Prefix(prefix.clone()));
        let hidden = if is_in_scope {
            caller.stream_prefix()
        } else {
            strip_prefix
        };
        let [prefix, strip_prefix] =
            [prefix, strip_prefix].map(|text| text.strip_prefix(hidden).unwrap_or_default().to_owned());
        WatchSpec { prefix, strip_prefix }
    }

    pub async fn list_watched(
        &self,
        basin: &BasinName,
        name: &StreamName,
        request: ListRequest,
    ) -> Result<ListWatchedResponse, ServiceError> {
        let whole = self.enter(Operation::Read, basin, name)?;
        let _memory = self
            .responses()
            .lease_now(page_limit(request.limit) * ITEM_BYTES)?;
        let page = self
            .frontend
            .list_watched(&self.ctx, basin, &whole, request)
            .await;
        page.map_err(|error| self.redact_error(error))
    }
}
