//! What was used. Who sees a part of the account is told of that part.

use millrace_api::access::{Names, Operation};
use millrace_api::error::ErrorCode;
use millrace_api::json::Metric;
use millrace_api::name::{BasinName, StreamName};
use millrace_server_base::error::ServiceError;

use super::Access;
use crate::audit::Subject;
use crate::operations::usage::{AccountSet, Asked, BasinSet};

impl Access {
    /// Tells of no basins but those within the caller's scope.
    pub async fn account_usage(&self, set: AccountSet, asked: Asked) -> Result<Vec<Metric>, ServiceError> {
        self.may(Operation::AccountMetrics, None, None, None)?;
        let names = self.ctx.caller.listed(|scope| &scope.basins);
        let totals = self.ctx.caller.sees_totals(Operation::AccountMetrics);
        let mut metrics = self
            .frontend
            .account_usage(&self.ctx, set, asked, &names, totals)
            .await?;
        for metric in &mut metrics {
            if let Metric::Label(basins) = metric {
                basins.values.retain(|basin| !self.is_hidden(basin));
            }
        }
        Ok(metrics)
    }

    /// Refused for a token that is scoped to some streams: traffic is not counted by stream.
    pub async fn basin_usage(
        &self,
        basin: &BasinName,
        set: BasinSet,
        asked: Asked,
    ) -> Result<Vec<Metric>, ServiceError> {
        self.may(Operation::BasinMetrics, Some(basin), None, None)?;
        if !self.ctx.caller.sees_totals(Operation::BasinMetrics) {
            let why = "basin metrics cover all streams of the basin, but the access token is scoped to some; \
                       use stream metrics, or a token for all streams or for none";
            return Err(self.too_narrow(Operation::BasinMetrics, Subject::basin(basin), why));
        }
        self.frontend.basin_usage(&self.ctx, basin, set, asked).await
    }

    pub async fn stream_usage(
        &self,
        basin: &BasinName,
        stream: &StreamName,
        asked: Asked,
    ) -> Result<Vec<Metric>, ServiceError> {
        let stream = self.enter(Operation::StreamMetrics, basin, stream)?;
        self.frontend.stream_usage(basin, &stream, asked).await
    }

    /// Refuses a caller who may not see how the node is.
    pub fn see_metrics(&self) -> Result<(), ServiceError> {
        self.may(Operation::AccountMetrics, None, None, None)?;
        if !self.ctx.caller.sees_totals(Operation::AccountMetrics) {
            let why = "/metrics covers the whole account, but the access token is scoped to a part of it; use a \
                       token for all basins or for none, without an automatic stream prefix";
            return Err(self.too_narrow(Operation::AccountMetrics, Subject::default(), why));
        }
        Ok(())
    }

    /// Refuses a caller who may not see the cell's overview, which names streams of all tenants.
    pub fn see_cell(&self) -> Result<(), ServiceError> {
        self.may(Operation::AccountMetrics, None, None, None)?;
        if !self.ctx.caller.is_operator() || self.ctx.caller.listed(|scope| &scope.streams) != Names::all() {
            let why =
                "the cell overview needs an operator token: one for all basins, streams and access tokens";
            return Err(self.too_narrow(Operation::AccountMetrics, Subject::default(), why));
        }
        Ok(())
    }

    fn too_narrow(&self, operation: Operation, subject: Subject, why: &str) -> ServiceError {
        let error = ServiceError::new(ErrorCode::PermissionDenied, why);
        self.audit_refusal(operation, || subject, &error);
        error
    }
}
