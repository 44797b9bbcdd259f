//! The usage of an account, summed over its clusters.

use std::collections::BTreeMap;

use futures::future::try_join_all;
use millrace_api::access::Names;
use millrace_api::json::Metric;
use millrace_server_base::error::ServiceError;
use millrace_server_base::usage::counter::Counter;

use crate::clusters::PeerCall;
use crate::operations::Frontend;
use crate::operations::usage::{AccountSet, Asked};

impl Frontend {
    /// Fails if a cluster does not answer, since a partial sum would look complete.
    pub async fn account_usage(
        &self,
        set: AccountSet,
        asked: Asked,
        basins: &Names,
        totals: bool,
    ) -> Result<Vec<Metric>, ServiceError> {
        let mut sums = self.cluster_usage(set, asked, basins, totals).await?;
        if let Some(account) = self.clusters.account()? {
            let others = account
                .roster
                .clusters
                .iter()
                .filter(|it| it.location != account.location);
            let call = || PeerCall::Usage {
                set,
                asked,
                basins: basins.clone(),
                totals,
            };
            let parts: Vec<Vec<Metric>> =
                try_join_all(others.map(|it| self.ask(&it.location, call()))).await?;
            for part in parts.iter().flatten() {
                sums.iter_mut().for_each(|sum| add(sum, part));
            }
        }
        self.usage.account_did(Counter::AccountMetrics);
        Ok(sums)
    }
}

fn add(sum: &mut Metric, part: &Metric) {
    match (sum, part) {
        (Metric::Label(sum), Metric::Label(part)) if sum.name == part.name => {
            sum.values.extend_from_slice(&part.values);
            sum.values.sort();
            sum.values.dedup();
        }
        (Metric::Accumulation(sum), Metric::Accumulation(part)) if sum.name == part.name => {
            let mut points = BTreeMap::<u32, u64>::new();
            for (at, value) in sum.values.iter().chain(&part.values) {
                *points.entry(*at).or_default() += value;
            }
            sum.values = points.into_iter().collect();
        }
        _ => {}
    }
}
