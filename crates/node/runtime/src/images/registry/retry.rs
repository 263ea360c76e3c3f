//! Retry and backoff policy for registry requests.

use std::time::Duration;

use http::StatusCode;
use isopod_backoff::Exponential;
use isopod_http_connection::client::{self, Error, ErrorKind};
use jiff::Timestamp;

/// Attempts per request, as in containerd.
const ATTEMPTS_MAX: u32 = 5;
/// The longest `Retry-After` that is honoured. Beyond it the pull fails, and the kubelet retries later.
const PAUSE_MAX: Duration = Duration::from_secs(60);
/// The delay after a closed connection, as in containerd.
const RECONNECT_PAUSE: Duration = Duration::from_millis(50);
/// The delays between attempts, unless the registry sends `Retry-After`.
const BACKOFF: Exponential = Exponential::new(Duration::from_millis(500), PAUSE_MAX);

/// The delay after an attempt, counted from 1; `None` after the last.
pub(super) fn back_off(attempt: u32) -> Option<Duration> {
    (attempt < ATTEMPTS_MAX).then(|| BACKOFF.delay(attempt.saturating_sub(1)))
}

/// The delay before a retry, if the connection was closed without a response, as an idle one may be at any moment.
pub(super) fn after_error(attempt: u32, error: &Error) -> Option<Duration> {
    (error.kind == ErrorKind::Exchange && attempt < ATTEMPTS_MAX).then_some(RECONNECT_PAUSE)
}

/// The delay before a retry, if the response is retryable. Server errors are retried only on the last host.
pub(super) fn pause(
    attempt: u32,
    status: StatusCode,
    retry_after: Option<&str>,
    is_last_host: bool,
    now: Timestamp,
) -> Option<Duration> {
    let is_worth_it = match status {
        StatusCode::REQUEST_TIMEOUT | StatusCode::TOO_MANY_REQUESTS => true,
        StatusCode::NOT_IMPLEMENTED => false,
        status => status.is_server_error() && is_last_host,
    };
    let own = back_off(attempt).filter(|_| is_worth_it)?;
    match retry_after.and_then(|text| client::retry_after(text, now)) {
        Some(delay) => (delay <= PAUSE_MAX).then_some(delay),
        None => Some(own),
    }
}

/// Whether a request with a range may succeed without it. Hosts that lack ranges do not agree on a status: some behind
/// `registry.k8s.io` return 400. The excepted ones have another meaning; 416 puts the downloaded bytes in doubt.
pub(super) fn may_refuse_range(status: StatusCode) -> bool {
    match status.as_u16() {
        401 | 404 | 408 | 416 | 429 => false,
        code => matches!(code, 400..=499 | 501),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transient_statuses_are_retried_with_backoff_or_retry_after() {
        let seconds = |attempt, status, retry_after, is_last| {
            let now = "2015-10-21T07:27:30Z".parse().unwrap();
            let status = StatusCode::from_u16(status).unwrap();
            pause(attempt, status, retry_after, is_last, now).map(|pause| pause.as_secs_f32())
        };
        assert_eq!(
            [1, 2, 3, 4, 5].map(|n| seconds(n, 429, None, false)),
            [Some(0.5), Some(1.0), Some(2.0), Some(4.0), None]
        );
        for (status, retry_after, is_last, pause) in [
            (408, None, false, Some(0.5)),
            (429, Some("7"), false, Some(7.0)),
            (429, Some("0"), false, Some(0.0)),
            (429, Some("61"), false, None),
            (429, Some("nonsense"), false, Some(0.5)),
            (503, Some("Wed, 21 Oct 2015 07:28:00 GMT"), true, Some(30.0)),
            (503, Some("Wed, 21 Oct 2015 07:00:00 GMT"), true, Some(0.0)),
            (502, None, true, Some(0.5)),
            (502, None, false, None),
            (501, None, true, None),
            (404, None, true, None),
            (401, Some("1"), true, None),
        ] {
            assert_eq!(seconds(1, status, retry_after, is_last), pause, "{status} {retry_after:?}");
        }
    }
}
