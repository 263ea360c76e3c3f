//! W3C Trace Context: the `traceparent`, `tracestate` and `baggage` headers, and the sampling decision.

use http::{HeaderMap, HeaderName, HeaderValue};

use crate::traces::config::MILLION;

const TRACEPARENT: HeaderName = HeaderName::from_static("traceparent");
const TRACESTATE: HeaderName = HeaderName::from_static("tracestate");
const BAGGAGE: HeaderName = HeaderName::from_static("baggage");
/// The size up to which the W3C Baggage specification requires propagation.
const CARRIED_BYTES_MAX: usize = 8192;

/// What identifies a span to other processes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SpanContext {
    pub(crate) trace_id: u128,
    pub(crate) span_id: u64,
    pub(crate) sampled: bool,
    /// `tracestate`, which is passed on unread.
    pub(crate) state: Option<HeaderValue>,
    /// `baggage`, which is passed on unread.
    pub(crate) baggage: Option<HeaderValue>,
}

impl SpanContext {
    /// Starts a trace, which is sampled as OpenTelemetry's `TraceIdRatioBased` decides.
    pub(crate) fn root(trace_id: u128, span_id: u64, rate_per_million: u32) -> SpanContext {
        let drawn = (trace_id & u128::from(u64::MAX)) >> 1;
        let sampled = drawn * u128::from(MILLION) < (u128::from(rate_per_million) << 63);
        SpanContext { trace_id, span_id, sampled, state: None, baggage: None }
    }

    /// The caller's span; `None` if the request has no valid `traceparent`.
    pub(crate) fn extract(headers: &HeaderMap) -> Option<SpanContext> {
        let mut fields = headers.get(TRACEPARENT)?.to_str().ok()?.split('-');
        let mut next = |digits| hex(fields.next()?, digits);
        let (version, trace_id, span_id, flags) = (next(2)?, next(32)?, next(16)?, next(2)?);
        // Later versions may append fields.
        if version == 0xff || (version == 0 && fields.next().is_some()) || trace_id == 0 || span_id == 0 {
            return None;
        }
        let carried =
            |name| headers.get::<HeaderName>(name).filter(|v| v.len() <= CARRIED_BYTES_MAX).cloned();
        Some(SpanContext {
            trace_id,
            span_id: span_id.try_into().ok()?,
            sampled: flags & 1 == 1,
            state: carried(TRACESTATE),
            baggage: carried(BAGGAGE),
        })
    }

    /// Makes this span the parent of the receiver's, in place of any other.
    pub(crate) fn inject(&self, headers: &mut HeaderMap) {
        let text = format!("00-{:032x}-{:016x}-{:02x}", self.trace_id, self.span_id, u8::from(self.sampled));
        headers.insert(TRACEPARENT, text.try_into().expect("digits and dashes are valid in a header"));
        headers.remove(TRACESTATE);
        for (name, value) in [(TRACESTATE, &self.state), (BAGGAGE, &self.baggage)] {
            if let Some(value) = value {
                headers.insert(name, value.clone());
            }
        }
    }
}

fn hex(text: &str, digits: usize) -> Option<u128> {
    let is_valid = text.len() == digits && text.bytes().all(|c| matches!(c, b'0'..=b'9' | b'a'..=b'f'));
    u128::from_str_radix(text, 16).ok().filter(|_| is_valid)
}

#[cfg(test)]
mod tests {
    use super::*;

    const IDS: &str = "0af7651916cd43dd8448eb211c80319c-00f067aa0ba902b7";

    fn headers(traceparent: &str) -> HeaderMap {
        HeaderMap::from_iter([(TRACEPARENT, traceparent.parse().unwrap())])
    }

    #[test]
    fn only_a_valid_traceparent_is_read() {
        for (text, sampled) in [
            (format!("00-{IDS}-01"), Some(true)),
            (format!("00-{IDS}-02"), Some(false)),
            (format!("01-{IDS}-03-more"), Some(true)),
            (format!("00-{IDS}-01-more"), None),
            (format!("ff-{IDS}-01"), None),
            (format!("00-{IDS}-+1"), None),
            (format!("00-{IDS}"), None),
            (format!("00-{}-01", IDS.to_uppercase()), None),
            (format!("00-{:032}-{:016}-01", 0, 1), None),
            (format!("00-{:032}-{:016}-01", 1, 0), None),
        ] {
            assert_eq!(SpanContext::extract(&headers(&text)).map(|c| c.sampled), sampled, "{text}");
        }
    }

    #[test]
    fn trace_context_is_propagated_unchanged() {
        let mut received = headers(&format!("00-{IDS}-01"));
        received.insert(TRACESTATE, HeaderValue::from_static("vendor=1"));
        received.insert(BAGGAGE, HeaderValue::from_static("team=a"));
        let mut sent = HeaderMap::new();
        SpanContext::extract(&received).unwrap().inject(&mut sent);
        assert_eq!(sent, received);
        SpanContext::root(1, 1, 0).inject(&mut sent);
        assert!(!sent.contains_key(TRACESTATE), "the state belongs to the other trace");
    }

    #[test]
    fn sampling_is_decided_by_trace_id_ratio() {
        let sampled = |id, rate| SpanContext::root(id, 1, rate).sampled;
        assert!(!sampled(1, 0) && sampled(1, 1) && sampled(u128::MAX, MILLION));
        assert!(sampled((1 << 62) - 1, MILLION / 4) && !sampled(1 << 62, MILLION / 4));
    }
}
