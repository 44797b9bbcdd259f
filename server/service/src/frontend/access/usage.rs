//! What was used. Who sees a part of the account is told of that part.

use millrace_api::access::{Names, Operation};
use millrace_api::error::ErrorCode;
use millrace_api::json::Metric;
use millrace_api::name::{BasinName, StreamName};

use super::Access;
use crate::error::ServiceError;
use crate::frontend::audit::Subject;
use crate::frontend::service::usage::{AccountSet, Asked, BasinSet};

impl Access {
    pub fn keeps_usage(&self) -> Result<(), ServiceError> {
        self.frontend.keeps_usage()
    }

    /// Tells of no basins but those within the caller's scope.
    pub async fn account_usage(&self, set: AccountSet, asked: Asked) -> Result<Vec<Metric>, ServiceError> {
        self.may(Operation::AccountMetrics, None, None, None)?;
        let names = self.caller.listed(|scope| &scope.basins);
        let mut metrics = self.frontend.account_usage(set, asked, &names).await?;
        for metric in &mut metrics {
            if let Metric::Label(basins) = metric {
                basins.values.retain(|basin| !self.is_hidden(basin));
            }
        }
        Ok(metrics)
    }

    /// Refused unless all streams are in the caller's scope: traffic is not counted by stream.
    pub async fn basin_usage(
        &self,
        basin: &BasinName,
        set: BasinSet,
        asked: Asked,
    ) -> Result<Vec<Metric>, ServiceError> {
        self.may(Operation::BasinMetrics, Some(basin), None, None)?;
        if self.caller.listed(|scope| &scope.streams) != Names::all() {
            let why = "basin metrics cover all streams of the basin, but the access token does not; use \
                       stream metrics, or a token with an empty stream prefix";
            return Err(self.too_narrow(Operation::BasinMetrics, Subject::basin(basin), why));
        }
        self.frontend.basin_usage(basin, set, asked).await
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

    /// Refuses a caller who may not see how the node is. A token for some basins is a tenant's, and one for none a scraper's.
    pub fn see_metrics(&self) -> Result<(), ServiceError> {
        self.may(Operation::AccountMetrics, None, None, None)?;
        match self.caller.listed(|scope| &scope.basins) {
            Names::Exact(name) | Names::Prefix(name) if name.is_empty() => Ok(()),
            _ => {
                let why = "/metrics covers all basins, but the access token is scoped to some; use a token \
                           with an empty basin prefix, or without basins";
                Err(self.too_narrow(Operation::AccountMetrics, Subject::default(), why))
            }
        }
    }

    fn too_narrow(&self, operation: Operation, subject: Subject, why: &str) -> ServiceError {
        let error = ServiceError::new(ErrorCode::PermissionDenied, why);
        let audit = self.frontend.audit();
        audit.refused(&self.actor(), Some(operation), || subject, &error);
        error
    }
}
