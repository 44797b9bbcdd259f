//! The trace that a client's request belongs to, as it says in the header `traceparent`.
//!
//! `opentelemetry_sdk` reads that header, too, but takes ids of any length.

use axum::http::HeaderMap;
use opentelemetry::trace::{SpanId, TraceId};

const TRACEPARENT: &str = "traceparent";
/// The flag that says that the caller records the trace.
const SAMPLED: u8 = 1;

/// The span that a request was made in.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TraceParent {
    pub trace: TraceId,
    pub span: SpanId,
    pub sampled: bool,
}

impl TraceParent {
    /// `None` if the request names none, several, or one that is not as [W3C](https://www.w3.org/TR/trace-context/) has
    /// it.
    pub fn of(headers: &HeaderMap) -> Option<Self> {
        let mut named = headers.get_all(TRACEPARENT).iter();
        let (only, None) = (named.next()?, named.next()) else {
            return None;
        };
        Self::parse(only.to_str().ok()?.trim())
    }

    /// `VERSION-TRACE-SPAN-FLAGS`. Later versions may have more behind that.
    fn parse(text: &str) -> Option<Self> {
        let mut parts = text.split('-');
        let mut next = |len| hex(parts.next()?, len);
        let (version, trace, span, flags) = (next(2)?, next(32)?, next(16)?, next(2)?);
        let known = match version {
            0 => parts.next().is_none(),
            version => version != 0xff,
        };
        let caller = Self {
            trace: TraceId::from(trace),
            span: SpanId::from(span as u64),
            sampled: flags as u8 & SAMPLED != 0,
        };
        (known && caller.trace != TraceId::INVALID && caller.span != SpanId::INVALID).then_some(caller)
    }
}

/// A number of `len` hexadecimal digits, in lower case.
fn hex(text: &str, len: usize) -> Option<u128> {
    let is_digit = |b: u8| matches!(b, b'0'..=b'9' | b'a'..=b'f');
    let is_hex = text.len() == len && text.bytes().all(is_digit);
    is_hex.then(|| u128::from_str_radix(text, 16).ok()).flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    const TRACE: &str = "0af7651916cd43dd8448eb211c80319c";
    const SPAN: &str = "b7ad6b7169203331";

    fn of(values: &[&str]) -> Option<TraceParent> {
        let mut headers = HeaderMap::new();
        for value in values {
            headers.append(TRACEPARENT, value.parse().unwrap());
        }
        TraceParent::of(&headers)
    }

    #[test]
    fn a_caller_names_its_trace_and_whether_it_is_recorded() {
        let caller = TraceParent {
            trace: TraceId::from(0x0af7_6519_16cd_43dd_8448_eb21_1c80_319c),
            span: SpanId::from(0xb7ad_6b71_6920_3331),
            sampled: true,
        };
        assert_eq!(of(&[&format!("00-{TRACE}-{SPAN}-01")]), Some(caller));
        // Further flags, and what later versions add.
        assert_eq!(of(&[&format!("00-{TRACE}-{SPAN}-03")]), Some(caller));
        assert_eq!(of(&[&format!("01-{TRACE}-{SPAN}-01-more")]), Some(caller));
        let unrecorded = TraceParent {
            sampled: false,
            ..caller
        };
        assert_eq!(of(&[&format!("00-{TRACE}-{SPAN}-02")]), Some(unrecorded));
    }

    #[test]
    fn what_is_no_trace_context_is_passed_over() {
        assert_eq!(of(&[]), None);
        let good = format!("00-{TRACE}-{SPAN}-01");
        assert_eq!(of(&[&good, &good]), None, "one of two");
        let zeros = "0".repeat(32);
        for bad in [
            String::new(),
            "-".into(),
            format!("00-{TRACE}-{SPAN}"),
            format!("00-{TRACE}-{SPAN}-"),
            format!("00-{TRACE}-{SPAN}-1"),
            format!("00-{TRACE}-{SPAN}-01-more"),
            format!("ff-{TRACE}-{SPAN}-01"),
            format!("00-{zeros}-{SPAN}-01"),
            format!("00-{TRACE}-{}-01", &zeros[..16]),
            format!("00-{}-{SPAN}-01", &TRACE[1..]),
            format!("00-+{}-{SPAN}-01", &TRACE[1..]),
            format!("00-{TRACE}0-{SPAN}-01"),
            format!("00-{}-{SPAN}-01", TRACE.to_uppercase()),
            format!("00-{TRACE}-g{}-01", &SPAN[1..]),
            format!("00_{TRACE}_{SPAN}_01"),
        ] {
            assert_eq!(of(&[&bad]), None, "{bad:?}");
        }
    }
}
