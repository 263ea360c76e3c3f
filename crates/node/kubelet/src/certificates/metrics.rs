//! The remaining lifetime of the certificates that the kubelet rotates, and failures to rotate them.

use std::sync::Arc;

use isopod_client::{Clock, SystemClock};
use isopod_metrics::{Gauge, IntCounter, Sampler, Target};
use jiff::Timestamp;
use parking_lot::Mutex;

use super::Purpose;

isopod_metrics::metrics! {
    target = Kubelet;
    CLIENT_TTL: Gauge = Alpha(
        "kubelet_certificate_manager_client_ttl_seconds",
        "Time until the client certificate expires; +Inf if there is none.",
    );
    CLIENT_ERRORS: IntCounter = Alpha(
        "kubelet_certificate_manager_client_expiration_renew_errors",
        "Failed attempts to renew the client certificate.",
    );
    SERVER_TTL: Gauge = Alpha(
        "kubelet_certificate_manager_server_ttl_seconds",
        "Time until the serving certificate expires; +Inf if there is none.",
    );
    SERVER_ERRORS: IntCounter =
        Alpha("kubelet_server_expiration_renew_errors", "Failed attempts to renew the serving certificate.");
}

/// The metrics of one certificate. As upstream, they exist only if the kubelet rotates it.
pub(super) struct RotationMetrics {
    expiry: Arc<Mutex<Option<Timestamp>>>,
    errors: &'static IntCounter,
    _sampler: Sampler,
}

impl RotationMetrics {
    pub(super) fn new(purpose: Purpose, expiry: Option<Timestamp>) -> Self {
        let (ttl, errors): (&'static Gauge, &'static IntCounter) = match purpose {
            Purpose::Client => (&CLIENT_TTL, &CLIENT_ERRORS),
            Purpose::Serving => (&SERVER_TTL, &SERVER_ERRORS),
        };
        let expiry = Arc::new(Mutex::new(expiry));
        let sampled = expiry.clone();
        let sampler = Target::Kubelet.on_scrape(move || {
            let left = sampled.lock().map(|at| at.duration_since(SystemClock.now()).as_secs_f64().trunc());
            ttl.set(left.unwrap_or(f64::INFINITY));
        });
        Self { expiry, errors, _sampler: sampler }
    }

    pub(super) fn renewed(&self, expiry: Timestamp) {
        *self.expiry.lock() = Some(expiry);
    }

    pub(super) fn failed(&self) {
        self.errors.inc();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lifetime_follows_the_certificate() {
        let ttl = || {
            Target::Kubelet.render();
            SERVER_TTL.get()
        };
        let metrics = RotationMetrics::new(Purpose::Serving, None);
        assert_eq!(ttl(), f64::INFINITY);
        metrics.renewed(Timestamp::UNIX_EPOCH);
        assert!(ttl() < 0.0);
    }
}
