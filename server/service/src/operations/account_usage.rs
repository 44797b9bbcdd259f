//! The usage of an account, summed over its clusters.

use std::collections::BTreeMap;

use futures::future::try_join_all;
use millrace_api::access::Names;
use millrace_api::error::ErrorCode;
use millrace_api::json::Metric;
use millrace_api::name::{BasinName, LocationName};
use millrace_server_base::error::ServiceError;
use millrace_server_base::usage::counter::Counter;

use crate::clusters::{PeerCall, storage};
use crate::context::RequestContext;
use crate::operations::Frontend;
use crate::operations::usage::{AccountSet, Asked, BasinSet};

impl Frontend {
    /// Fails if a cluster does not answer, since a partial sum would look complete.
    pub async fn account_usage(
        &self,
        ctx: &RequestContext,
        set: AccountSet,
        asked: Asked,
        basins: &Names,
        totals: bool,
    ) -> Result<Vec<Metric>, ServiceError> {
        let mut sums = self.cluster_usage(set, asked, basins, totals).await?;
        self.add_others(&mut sums, None, || PeerCall::Usage {
            set,
            asked,
            basins: basins.clone(),
            totals,
            authority: ctx.authority(),
        })
        .await?;
        self.usage.account_did(Counter::AccountMetrics);
        Ok(sums)
    }

    /// Covers all basins that had the name in the period, wherever they were.
    pub async fn basin_usage(
        &self,
        ctx: &RequestContext,
        basin: &BasinName,
        set: BasinSet,
        asked: Asked,
    ) -> Result<Vec<Metric>, ServiceError> {
        let mut sums = self.cluster_basin_usage(basin, set, asked).await?;
        if self.clusters.account()?.is_some() {
            let start_ms = u64::from(self.period(asked).await?.minutes().start) * 60_000;
            let entry = self.meta.state().directory_entry(basin).map_err(storage)?;
            let only = entry
                .filter(|it| it.created_at_ms.is_some_and(|at| at < start_ms))
                .map(|it| it.location);
            self.add_others(&mut sums, only, || PeerCall::BasinUsage {
                basin: basin.clone(),
                set,
                asked,
                authority: ctx.authority(),
            })
            .await?;
        }
        self.usage.basin_did(basin, Counter::BasinMetrics);
        Ok(sums)
    }

    async fn add_others(
        &self,
        sums: &mut [Metric],
        only: Option<LocationName>,
        call: impl Fn() -> PeerCall,
    ) -> Result<(), ServiceError> {
        let Some(account) = self.clusters.account()? else {
            return Ok(());
        };
        let locations = account.roster.clusters.iter().map(|it| &it.location);
        let others = Vec::from_iter(
            locations.filter(|it| **it != account.location && only.as_ref().is_none_or(|only| only == *it)),
        );
        let parts: Vec<Vec<Metric>> =
            try_join_all(others.into_iter().map(|it| self.accounts.ask(it, call()))).await?;
        for part in parts.iter().flatten() {
            sums.iter_mut().try_for_each(|sum| add(sum, part))?;
        }
        Ok(())
    }
}

fn add(sum: &mut Metric, part: &Metric) -> Result<(), ServiceError> {
    match (sum, part) {
        (Metric::Label(sum), Metric::Label(part)) if sum.name == part.name => {
            sum.values.extend_from_slice(&part.values);
            sum.values.sort();
            sum.values.dedup();
        }
        (Metric::Accumulation(sum), Metric::Accumulation(part)) if sum.name == part.name => {
            add_points(&mut sum.values, &part.values);
        }
        (Metric::Gauge(sum), Metric::Gauge(part)) if sum.name == part.name => {
            add_points(&mut sum.values, &part.values);
        }
        (Metric::Accumulation(_), Metric::Gauge(_)) => {
            let why = "another location runs a release that does not report byte-hours; upgrade it";
            return Err(ServiceError::new(ErrorCode::NotImplemented, why));
        }
        _ => {}
    }
    Ok(())
}

fn add_points(sum: &mut Vec<(u32, u64)>, part: &[(u32, u64)]) {
    let mut points = BTreeMap::<u32, u64>::new();
    for (at, value) in sum.iter().chain(part) {
        *points.entry(*at).or_default() += value;
    }
    *sum = points.into_iter().collect();
}
