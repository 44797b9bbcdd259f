//! `/v1/metrics…`: what was used by the account, a basin, or a stream.

use axum::extract::rejection::PathRejection;
use axum::extract::{Path, Query};
use axum::http::Uri;
use axum::response::Response;
use millrace_api::json::{Interval, Metric, MetricsResponse};
use millrace_api::name::{BasinName, InvalidName, StreamName};
use millrace_server_service::operations::usage::{AccountSet, Asked, BasinSet};
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::Call;
use super::stream_path::BasinPath;
use crate::web::failure::Failure;

#[derive(Debug, Deserialize)]
struct MetricsQuery<S> {
    set: S,
    start: Option<u32>,
    end: Option<u32>,
    interval: Option<Interval>,
    #[serde(default)]
    byte_hours: bool,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum OfAccount {
    ActiveBasins,
    AccountOps,
    EstimatedBillableUsage,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum OfBasin {
    Storage,
    AppendOps,
    ReadOps,
    ReadThroughput,
    AppendThroughput,
    BasinOps,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum OfStream {
    Storage,
}

pub(super) async fn account(call: Call, uri: Uri) -> Result<Response, Failure> {
    let (set, asked) = query(&uri)?;
    let set = match set {
        OfAccount::ActiveBasins => AccountSet::ActiveBasins,
        OfAccount::AccountOps => AccountSet::AccountOps,
        OfAccount::EstimatedBillableUsage => AccountSet::EstimatedBillableUsage,
    };
    answer(&call, call.access.account_usage(set, asked).await?)
}

pub(super) async fn basin(call: Call, BasinPath(basin): BasinPath, uri: Uri) -> Result<Response, Failure> {
    let (set, asked) = query(&uri)?;
    let set = match set {
        OfBasin::Storage => BasinSet::Storage,
        OfBasin::AppendOps => BasinSet::AppendOps,
        OfBasin::ReadOps => BasinSet::ReadOps,
        OfBasin::ReadThroughput => BasinSet::ReadThroughput,
        OfBasin::AppendThroughput => BasinSet::AppendThroughput,
        OfBasin::BasinOps => BasinSet::BasinOps,
    };
    answer(&call, call.access.basin_usage(&basin, set, asked).await?)
}

pub(super) async fn stream(
    call: Call,
    path: Result<Path<(String, String)>, PathRejection>,
    uri: Uri,
) -> Result<Response, Failure> {
    let bad_path = |error: InvalidName| Failure::bad_path(error.to_string());
    let Path((basin, stream)) = path.map_err(|rejection| Failure::bad_path(rejection.body_text()))?;
    let (OfStream::Storage, asked) = query(&uri)?;
    let basin = BasinName::new(basin).map_err(bad_path)?;
    let stream = StreamName::new(stream).map_err(bad_path)?;
    answer(&call, call.access.stream_usage(&basin, &stream, asked).await?)
}

fn query<S: DeserializeOwned>(uri: &Uri) -> Result<(S, Asked), Failure> {
    let query = Query::<MetricsQuery<S>>::try_from_uri(uri);
    let Query(query) = query.map_err(|rejection| Failure::bad_query(rejection.body_text()))?;
    let asked = Asked {
        start: query.start,
        end: query.end,
        interval: query.interval,
        byte_hours: query.byte_hours,
    };
    Ok((query.set, asked))
}

fn answer(call: &Call, values: Vec<Metric>) -> Result<Response, Failure> {
    call.list(&MetricsResponse { values })
}
