//! Watches. Their creator must be able to see all that they report, and their readers need only `read`.

use std::time::Duration;

use millrace_api::access::{Names, Operation};
use millrace_api::durable::{InheritedTag, Tags};
use millrace_api::error::ErrorCode;
use millrace_api::id::StreamId;
use millrace_api::json::{ListWatchedResponse, WatchSpec};
use millrace_api::name::{BasinName, StreamName};
use millrace_metadata::record::tenant::Creator;
use millrace_metadata::record::watch::Watch;
use millrace_server_base::error::ServiceError;
use millrace_server_base::limits::rules::ROOT;

use super::Access;
use crate::audit::{Detail, Subject};
use crate::operations::page_limit;
use crate::operations::types::ListRequest;
use crate::watches::{LISTED_BYTES, Watches};

/// An estimate of the memory for a listed stream while the page waits for owners.
const ITEM_BYTES: usize = 1024;
/// A page waits this long for its rate, because a consumer that is refused may start its list again.
const RATE_PATIENCE: Duration = Duration::from_secs(10);

impl Access {
    pub(super) fn watches(&self) -> Watches<'_> {
        Watches::of(&self.frontend)
    }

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
        let spec = WatchSpec { prefix, strip_prefix };
        if !scope.cover(&Names::Prefix(spec.prefix.clone())) {
            let why = "the access token does not allow list-streams and check-tail on every stream with the watch's prefix";
            let error = ServiceError::new(ErrorCode::PermissionDenied, why);
            let subject = || Subject::stream(basin, name).with(Detail::Watch { watch: spec });
            self.audit_refusal(Operation::CreateStream, subject, &error);
            return Err(error);
        }
        Ok(Watch {
            spec,
            creator: Some(self.creator()),
            is_scoped: scope != Names::all(),
            ..Watch::default()
        })
    }

    fn creator(&self) -> Creator {
        let caller = &self.ctx.caller;
        let scope_len = match caller.listed(|scope| &scope.streams) {
            Names::Prefix(prefix) => prefix.len(),
            Names::Exact(name) => name.len() + 1,
        };
        let below_root = || caller.lineage().filter(|id| id.as_str() != ROOT);
        let family = below_root()
            .last()
            .filter(|_| scope_len > 0 || !caller.is_operator());
        Creator {
            scope_len: scope_len as u32,
            family: family.map_or(0, Creator::family_of),
            depth: family.map_or(0, |_| below_root().count() as u32 - 1),
        }
    }

    /// An imported tag may be that of a deleted stream, and then costs its watches their epoch. A tenant must not be able
    /// to do that to others, so under their watches its stream gets the tag of its own ID. Its offsets stay the same.
    pub(super) async fn protect_wider_watches(
        &self,
        basin: &BasinName,
        (name, id): (&StreamName, StreamId),
        tags: &mut Tags,
    ) -> Result<(), ServiceError> {
        let scope_len = self.creator().scope_len as usize;
        if scope_len > 0 && self.watches().has_wider(basin, name, scope_len).await? {
            let tag = Tags::of(id).own;
            tags.inherited.insert(0, InheritedTag { through: 0, tag });
        }
        Ok(())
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
        let limited = self.limited(basin, &whole);
        if let Some(limited) = &limited {
            limited.read_within(LISTED_BYTES, RATE_PATIENCE).await?;
        }
        let _memory = self
            .responses()
            .lease_now(page_limit(request.limit) * ITEM_BYTES)?;
        let page = self
            .watches()
            .list(&self.ctx, basin, &whole, request, limited.as_ref())
            .await;
        page.map_err(|error| self.redact_error(error))
    }
}
