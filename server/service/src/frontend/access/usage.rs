//! What was used. Who sees a part of the account is told of that part.

use millrace_api::access::Operation;
use millrace_api::json::Metric;
use millrace_api::name::{BasinName, StreamName};

use super::Access;
use crate::error::ServiceError;
use crate::frontend::service::usage::{AccountSet, Asked, BasinSet};

impl Access {
    pub fn keeps_usage(&self) -> Result<(), ServiceError> {
        self.frontend.keeps_usage()
    }

    /// Names no basins but those within the caller's scope.
    pub async fn account_usage(&self, set: AccountSet, asked: Asked) -> Result<Vec<Metric>, ServiceError> {
        self.may(Operation::AccountMetrics, None, None, None)?;
        let names = self.caller.listed(|scope| &scope.basins);
        let mut metrics = self.frontend.account_usage(set, asked).await?;
        for metric in &mut metrics {
            if let Metric::Label(basins) = metric {
                basins
                    .values
                    .retain(|basin| names.contain(basin) && !self.is_hidden(basin));
            }
        }
        Ok(metrics)
    }

    pub async fn basin_usage(
        &self,
        basin: &BasinName,
        set: BasinSet,
        asked: Asked,
    ) -> Result<Vec<Metric>, ServiceError> {
        self.may(Operation::BasinMetrics, Some(basin), None, None)?;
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
}
