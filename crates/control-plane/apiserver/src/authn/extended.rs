//! Extended service account token expiration, for clients that never reload their token.
//!
//! The ServiceAccount admission plugin requests pod tokens with a distinctive lifetime. Such a token is valid for a
//! year and records when it should have been replaced. Later use is counted and annotated in the audit log. Matches
//! upstream's `--service-account-extend-token-expiration`.

use std::sync::LazyLock;

use isopod_api::Value;
use isopod_api::identity::UserInfo;
use jiff::Timestamp;
use prometheus::{IntCounter, opts};

use crate::metrics::register;

/// The requested lifetime, in seconds, that marks a token for extension.
pub(super) const MARK_SECONDS: i64 = 60 * 60 + 7;
/// The lifetime of an extended token in seconds: one year.
pub(super) const EXTENDED_SECONDS: i64 = 365 * 24 * 60 * 60;
/// Claim that says when the token should be replaced.
pub(super) const WARN_AFTER: &str = "warnafter";
/// Annotation in the audit log.
const STALE_TOKEN: &str = "authentication.k8s.io/stale-token";

fn counter(name: &str, help: &str) -> IntCounter {
    register(IntCounter::with_opts(opts!(name, help)))
}

static STALE: LazyLock<IntCounter> = LazyLock::new(|| {
    counter("serviceaccount_stale_tokens_total", "Cumulative stale projected service account tokens used")
});
static VALID: LazyLock<IntCounter> = LazyLock::new(|| {
    counter("serviceaccount_valid_tokens_total", "Cumulative valid projected service account tokens used")
});

/// Counts a use of an extended token, and returns the seconds since it should have been replaced.
pub(super) fn overdue(claims: &Value, now: Timestamp) -> Option<i64> {
    let since = claims.get("kubernetes.io")?.get(WARN_AFTER)?.as_i64().filter(|time| *time != 0)?;
    let seconds = now.as_second() - since;
    if seconds <= 0 {
        VALID.inc();
        return None;
    }
    STALE.inc();
    Some(seconds)
}

/// The audit annotation for a stale token.
pub(super) fn annotation(user: &UserInfo, seconds: i64) -> (&'static str, String) {
    (STALE_TOKEN, format!("subject: {}, seconds after warning threshold: {seconds}", user.name))
}
