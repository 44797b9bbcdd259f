//! Watches, and the creation of queues. Their creator must be able to see all that they report, and their readers need only `read`.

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
use millrace_server_base::limits::Limited;
use millrace_server_base::limits::rules::ROOT;
use millrace_server_base::memory::Lease;

use super::Access;
use crate::audit::Subject;
use crate::operations::page_limit;
use crate::operations::types::ListRequest;
use crate::watches::{LISTED_BYTES, Watches, detail};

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
        mut watch: Watch,
    ) -> Result<Watch, ServiceError> {
        self.may(Operation::ListStreams, Some(basin), None, None)?;
        self.may(Operation::CheckTail, Some(basin), Some(name), None)?;
        let caller = &self.ctx.caller;
        watch.spec.prefix.insert_str(0, caller.stream_prefix());
        // A queue shows each worker the names that its token sees.
        if !watch.is_queue() {
            watch.spec.strip_prefix.insert_str(0, caller.stream_prefix());
        }
        if !self.sees_all(&watch.spec.prefix) {
            let kind = watch.kind();
            let why = format!(
                "the access token does not allow list-streams and check-tail on every stream with the {kind}'s prefix"
            );
            let error = ServiceError::new(ErrorCode::PermissionDenied, why);
            let subject = || Subject::stream(basin, name).with(detail(&watch));
            self.audit_refusal(Operation::CreateStream, subject, &error);
            return Err(error);
        }
        Ok(Watch {
            creator: Some(self.creator()),
            is_scoped: !self.sees_all(""),
            ..watch
        })
    }

    /// Whether the caller's scope has every stream with this whole prefix.
    pub(super) fn sees_all(&self, prefix: &str) -> bool {
        let scope = self.ctx.caller.listed(|scope| &scope.streams);
        scope.cover(&Names::Prefix(prefix.to_owned()))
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
        let hidden = if self.sees_all(prefix) {
            caller.stream_prefix()
        } else {
            strip_prefix
        };
        let [prefix, strip_prefix] =
            [prefix, strip_prefix].map(|text| text.strip_prefix(hidden).unwrap_or_default().to_owned());
        WatchSpec { prefix, strip_prefix }
    }

    /// Waits for the read rate of a page of a watch or queue, and reserves its memory.
    pub(super) async fn admit_list(
        &self,
        basin: &BasinName,
        whole: &StreamName,
        request: &ListRequest,
    ) -> Result<(Option<Limited>, Lease), ServiceError> {
        let limited = self.limited(basin, whole);
        if let Some(limited) = &limited {
            limited.read_within(LISTED_BYTES, RATE_PATIENCE).await?;
        }
        Ok((
            limited,
            self.responses()
                .lease_now(page_limit(request.limit) * ITEM_BYTES)?,
        ))
    }

    pub async fn list_watched(
        &self,
        basin: &BasinName,
        name: &StreamName,
        request: ListRequest,
    ) -> Result<ListWatchedResponse, ServiceError> {
        let whole = self.enter(Operation::Read, basin, name)?;
        let (limited, _memory) = self.admit_list(basin, &whole, &request).await?;
        let page = self
            .watches()
            .list(&self.ctx, basin, &whole, request, limited.as_ref())
            .await;
        page.map_err(|error| self.redact_error(error))
    }
}
