//! The evidence for TTLs, to and from its form in heartbeats.

use millrace_metadata::command::RenewStream;
use millrace_metadata::record::Period;
use millrace_server_base::rpc::messages::Malformed;
use millrace_server_base::ttl::{FailingStores, Periods, Report};
use millrace_server_channel::peer::codec::stream_id;
use millrace_server_channel::peer::pb;

pub fn encode_period(Period { since_ms, until_ms }: Period) -> pb::Period {
    pb::Period { since_ms, until_ms }
}

fn decode_period(pb::Period { since_ms, until_ms }: pb::Period) -> Period {
    Period { since_ms, until_ms }
}

pub fn decode_periods(granted: &pb::Granted) -> Periods {
    Periods {
        full: granted.uptime.map(decode_period),
        standard: granted.standard_uptime.map(decode_period),
        express: granted.express_uptime.map(decode_period),
    }
}

pub fn encode_availability(report: Report) -> pb::Availability {
    pb::Availability {
        is_serving: report.is_serving,
        has_backlog: report.has_backlog,
        standard_fails: report.failing.standard,
        express_fails: report.failing.express,
    }
}

pub fn decode_report(
    period: Option<pb::Period>,
    availability: Option<pb::Availability>,
    now_ms: u64,
) -> Report {
    let period = period.map(decode_period);
    availability.map_or(Report::of_period(period, now_ms), |it| Report {
        period,
        is_serving: it.is_serving,
        has_backlog: it.has_backlog,
        failing: FailingStores {
            standard: it.standard_fails,
            express: it.express_fails,
        },
    })
}

pub fn encode_renewal(renewal: &RenewStream) -> pb::Renewal {
    pb::Renewal {
        stream: renewal.stream.to_bytes().to_vec().into(),
        used_ms: renewal.now_ms,
    }
}

pub fn decode_renewal(renewal: &pb::Renewal) -> Result<RenewStream, Malformed> {
    Ok(RenewStream {
        stream: stream_id(&renewal.stream)?,
        now_ms: renewal.used_ms,
    })
}
