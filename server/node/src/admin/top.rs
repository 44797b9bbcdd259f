//! A node's answer to `millrace top`, in both directions.

use millrace_server_base::top::{Bounds, ByMeasure, Estimates, Kind};
use millrace_server_service::traffic::Traffic;
use tonic::Status;

use super::pb;

pub fn request(kind: Kind) -> pb::TopRequest {
    let kind = match kind {
        Kind::Streams => pb::TopKind::Streams,
        Kind::Basins => pb::TopKind::Basins,
        Kind::Tokens => pb::TopKind::Tokens,
        Kind::Clients => pb::TopKind::Clients,
    };
    pb::TopRequest { kind: kind.into() }
}

pub(super) fn answer(traffic: &Traffic, request: pb::TopRequest) -> Result<pb::TopResponse, Status> {
    let kind = match request.kind() {
        pb::TopKind::Streams => Kind::Streams,
        pb::TopKind::Basins => Kind::Basins,
        pb::TopKind::Tokens => Kind::Tokens,
        pb::TopKind::Clients => Kind::Clients,
        pb::TopKind::Unspecified => {
            let why = format!("this node does not know kind {} of top; upgrade it", request.kind);
            return Err(Status::invalid_argument(why));
        }
    };
    let report = traffic.top(kind);
    let [appended, read, requests] = report.rates.map(|rates| Some(encode(rates)));
    Ok(pb::TopResponse {
        seconds: report.span.as_secs_f64(),
        appended,
        read,
        requests,
    })
}

/// Adds the rates of one node to `sums`.
pub fn add_rates(sums: &mut ByMeasure<Estimates>, answer: pb::TopResponse) {
    for (sum, rates) in sums
        .iter_mut()
        .zip([answer.appended, answer.read, answer.requests])
    {
        sum.add(&decode(rates.unwrap_or_default()));
    }
}

fn encode(rates: Estimates) -> pb::TopRates {
    let rate = |(name, Bounds { min, max })| pb::TopRate { name, min, max };
    pb::TopRates {
        total: rates.total,
        unlisted_max: rates.unlisted_max,
        listed: rates.listed.into_iter().map(rate).collect(),
    }
}

fn decode(rates: pb::TopRates) -> Estimates {
    let rate = |pb::TopRate { name, min, max }| (name, Bounds { min, max });
    Estimates {
        total: rates.total,
        unlisted_max: rates.unlisted_max,
        listed: rates.listed.into_iter().map(rate).collect(),
    }
}
