//! Extended service account token expiration, for clients that never reload their token.
//!
//! The ServiceAccount admission plugin requests pod tokens with a distinctive lifetime. Such a token is valid for a
//! year and records when it should have been replaced. Later use is counted and annotated in the audit log. Matches
//! upstream's `--service-account-extend-token-expiration`.

use isopod_api::Value;
use isopod_api::identity::UserInfo;
use jiff::Timestamp;

/// The requested lifetime, in seconds, that marks a token for extension.
pub(super) const MARK_SECONDS: i64 = 60 * 60 + 7;
/// The lifetime of an extended token in seconds: one year.
pub(super) const EXTENDED_SECONDS: i64 = 365 * 24 * 60 * 60;
/// Claim that says when the token should be replaced.
pub(super) const WARN_AFTER: &str = "warnafter";
/// Annotation in the audit log.
const STALE_TOKEN: &str = "authentication.k8s.io/stale-token";

isopod_metrics::metrics! {
    target = ApiServer;
    STALE: IntCounter = Alpha("serviceaccount_stale_tokens_total", "Uses of projected tokens that are overdue.");
    VALID: IntCounter = Alpha("serviceaccount_valid_tokens_total", "Uses of projected tokens that are current.");
}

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
