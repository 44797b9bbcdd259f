//! Imports. An importer needs the right to create the stream, in addition to the rights for its appends and reads.

use millrace_api::access::Operation;
use millrace_api::error::ErrorCode;
use millrace_api::id::StreamId;
use millrace_api::json::{
    BasinImport, BeginImportRequest, EndImportRequest, IMPORT_HEADER, ImportId, ImportSupport,
    RetentionPolicy, StreamExport, StreamImport,
};
use millrace_api::name::{BasinName, StreamName};
use millrace_api::position::{SeqNum, StreamPosition};
use millrace_server_base::error::ServiceError;

use super::Access;
use crate::operations::types::{ListRequest, Page, Provisioned};
use crate::operations::{ImportOf, Lookup};

impl Access {
    /// The same caller, whose request names this import, or none.
    pub fn importing(mut self, import: Option<ImportId>) -> Self {
        self.ctx.import = import.map(|id| id.0);
        self
    }

    /// The stream's whole name and the import, for a step that must name one.
    fn enter_import(
        &self,
        basin: &BasinName,
        stream: &StreamName,
    ) -> Result<(StreamName, StreamId), ServiceError> {
        let whole = self.enter(Operation::CreateStream, basin, stream)?;
        let id = self.ctx.import.ok_or_else(|| {
            let why = format!("the {IMPORT_HEADER} header is required and must contain the import's ID");
            ServiceError::new(ErrorCode::BadHeader, why)
        })?;
        Ok((whole, id))
    }

    /// The result of a step, under the caller's name for the stream.
    fn import_shown_as(
        &self,
        name: StreamName,
        done: Result<StreamImport, ServiceError>,
    ) -> Result<StreamImport, ServiceError> {
        let stream = done.map_err(|error| self.redact_error(error))?;
        Ok(StreamImport { name, ..stream })
    }

    pub async fn import_support(&self) -> Result<ImportSupport, ServiceError> {
        self.frontend.import_support().await
    }

    pub async fn export(
        &self,
        basin: &BasinName,
        name: &StreamName,
        with_stream_seq: bool,
    ) -> Result<StreamExport, ServiceError> {
        let whole = self.enter(Operation::Read, basin, name)?;
        let lookup = Lookup::existing(&self.ctx, basin, &whole);
        let export = self.frontend.export(lookup, with_stream_seq).await;
        export.map_err(|error| self.redact_error(error))
    }

    pub async fn basin_import(&self, name: &BasinName) -> Result<BasinImport, ServiceError> {
        self.may(Operation::GetBasinConfig, Some(name), None, None)?;
        self.frontend.basin_import(name).await
    }

    pub async fn set_basin_import(
        &self,
        name: &BasinName,
        wanted: BasinImport,
    ) -> Result<BasinImport, ServiceError> {
        self.may(Operation::ReconfigureBasin, Some(name), None, None)?;
        self.frontend.set_basin_import(&self.ctx, name, wanted).await
    }

    /// Shows the same streams as [`Access::list_streams`].
    pub async fn list_imports(
        &self,
        basin: &BasinName,
        request: ListRequest,
    ) -> Result<Page<StreamImport>, ServiceError> {
        let (names, whole) = self.listed_streams(basin, request)?;
        let Some(whole) = whole else {
            self.frontend.require_basin(basin).await?;
            return Ok(Page::empty());
        };
        let page = self.frontend.list_imports(basin, whole).await?;
        let page = page.within(&names, |stream| &stream.name);
        let shown = |stream: StreamImport| {
            let name = self.ctx.caller.shown(&stream.name)?;
            Some(StreamImport { name, ..stream })
        };
        Ok(Page {
            items: page.items.into_iter().filter_map(shown).collect(),
            has_more: page.has_more,
        })
    }

    pub async fn stream_import(
        &self,
        basin: &BasinName,
        name: StreamName,
    ) -> Result<StreamImport, ServiceError> {
        let whole = self.enter(Operation::ListStreams, basin, &name)?;
        let found = self.frontend.stream_import(basin, &whole).await;
        self.import_shown_as(name, found)
    }

    /// Another cipher than the basin's takes the right to reconfigure the basin.
    pub async fn begin_import(
        &self,
        basin: &BasinName,
        name: StreamName,
        request: BeginImportRequest,
    ) -> Result<Provisioned<StreamImport>, ServiceError> {
        let whole = self.enter(Operation::CreateStream, basin, &name)?;
        let may_override = self
            .ctx
            .caller
            .may(Operation::ReconfigureBasin, Some(basin), None, None);
        if may_override.is_err() && request.cipher != self.frontend.basin_cipher(basin).await? {
            let allowed = self.may(Operation::ReconfigureBasin, Some(basin), None, None);
            allowed.map_err(|error| {
                let why = format!("cipher differs from the basin's: {error}");
                ServiceError::new(ErrorCode::PermissionDenied, why)
            })?;
        }
        let done = self
            .frontend
            .begin_import(&self.ctx, basin, &whole, request)
            .await;
        let Provisioned { outcome, item } = done.map_err(|error| self.redact_error(error))?;
        Ok(Provisioned {
            outcome,
            item: StreamImport { name, ..item },
        })
    }

    pub async fn skip_import(
        &self,
        basin: &BasinName,
        name: StreamName,
        to: StreamPosition,
    ) -> Result<StreamImport, ServiceError> {
        let (ref stream, id) = self.enter_import(basin, &name)?;
        self.may(Operation::Trim, Some(basin), Some(stream), None)?;
        let step = self
            .frontend
            .skip_import(&self.ctx, ImportOf { basin, stream, id }, to);
        self.import_shown_as(name, step.await)
    }

    pub async fn note_import_verified(
        &self,
        basin: &BasinName,
        name: StreamName,
        verified: SeqNum,
    ) -> Result<StreamImport, ServiceError> {
        let (ref stream, id) = self.enter_import(basin, &name)?;
        let import = ImportOf { basin, stream, id };
        self.import_shown_as(
            name,
            self.frontend
                .note_import_verified(&self.ctx, import, verified)
                .await,
        )
    }

    pub async fn end_import(
        &self,
        basin: &BasinName,
        name: StreamName,
        mut request: EndImportRequest,
    ) -> Result<StreamImport, ServiceError> {
        let (ref stream, id) = self.enter_import(basin, &name)?;
        if let Some(fork) = request.durable.as_mut().and_then(|it| it.fork.as_mut()) {
            fork.source = self.ctx.caller.whole(&fork.source)?;
        }
        let closes = request.durable.as_ref().is_some_and(|it| it.closed_at.is_some());
        if closes || !request.fencing_token.is_empty() {
            self.may(Operation::Fence, Some(basin), Some(stream), None)?;
        }
        self.limit_deletions(basin, stream, &mut request)?;
        if let Some(durable) = &mut request.durable {
            self.protect_wider_watches(basin, (stream, id), &mut durable.tags)
                .await?;
        }
        let step = self
            .frontend
            .end_import(&self.ctx, ImportOf { basin, stream, id }, request);
        self.import_shown_as(name, step.await)
    }

    /// The records may be another token's, so settings that delete them take a right that could do so later. Without
    /// such a right, an omitted retention stays infinite, as it is during the import.
    fn limit_deletions(
        &self,
        basin: &BasinName,
        stream: &StreamName,
        request: &mut EndImportRequest,
    ) -> Result<(), ServiceError> {
        let require = |operation| self.may(operation, Some(basin), Some(stream), None);
        if request.durable.as_ref().is_some_and(|it| it.expiry.is_some()) {
            require(Operation::DeleteStream)?;
        }
        if self
            .ctx
            .caller
            .may(Operation::ReconfigureStream, Some(basin), Some(stream), None)
            .is_ok()
        {
            return Ok(());
        }
        let (config, infinite) = (&mut request.config, RetentionPolicy::Infinite {});
        if *config.retention_policy.get_or_insert(infinite) != infinite
            || config.delete_on_empty.is_some_and(|it| it.min_age_secs > 0)
        {
            require(Operation::ReconfigureStream)?;
        }
        Ok(())
    }

    pub async fn abandon_import(&self, basin: &BasinName, name: &StreamName) -> Result<(), ServiceError> {
        self.enter(Operation::DeleteStream, basin, name)?;
        let (ref stream, id) = self.enter_import(basin, name)?;
        let step = self
            .frontend
            .abandon_import(&self.ctx, ImportOf { basin, stream, id });
        step.await.map_err(|error| self.redact_error(error))
    }
}
